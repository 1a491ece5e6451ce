"""The data that 0.10.0 added to an endpoint: a pin of one type alone, and `min_in_flight`.

`fill_database()` runs on the release, and `resume()` runs after the upgrade.
"""

from typing import Any

import webhooks_app

PINNED_TYPE = "parcel.sent"


def fill_database(project: Any) -> str:
    """Store an endpoint that has both, and return its ID."""
    webhooks_app.event_type(PINNED_TYPE, version=2)
    public_id = project.create("single-pin", {"events": [PINNED_TYPE]})["id"]
    webhooks_app.endpoints.update(public_id, min_in_flight=30)
    webhooks_app.endpoints.pin(public_id, PINNED_TYPE, 2, only=True)
    return public_id


def resume(api: Any, public_id: str) -> dict[str, Any]:
    """Return what the REST API shows after the type has got another version."""
    webhooks_app.event_type(PINNED_TYPE, version=3)
    shown = api("GET", f"webhooks/{public_id}")
    return {name: shown[name] for name in ("api_version", "event_versions", "min_in_flight")}
