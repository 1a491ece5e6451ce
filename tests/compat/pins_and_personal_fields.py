"""The data that 0.9.0 added: an event's personal fields, pins to a chosen version, and a tenant's own rate.

`fill_database()` and `fill_outbox()` run on the release, and `resume()` runs after the upgrade. The worker
that runs after the upgrade has no event types, so only the stored events say which fields are personal.
"""

from typing import Any

from django.conf import settings
from django.db import transaction
from django.test import override_settings

import webhooks_app

PERSONAL_TYPE = "contact.changed"
PINNED_TYPE = "invoice.sent"
OPT_IN = {"payload_mode": "fat", "acknowledged_fields": [f"{PERSONAL_TYPE}:email"]}


def keep_data(event_type: str, data: Any, source: object, target: object) -> Any:
    return data


def emit_contacts(name: str) -> None:
    with transaction.atomic():
        for tenant in ("withheld", "opted-in"):
            webhooks_app.emit(PERSONAL_TYPE, {"name": name, "email": "ann@example.com"}, tenant=tenant)


def fill_database(project: Any) -> dict[str, str]:
    """Store the pins, the rate and the events to fan out. Return the IDs of the pinned endpoints."""
    from webhooks_app.models import Tenant

    webhooks_app.event_type(PERSONAL_TYPE, personal=["email"])
    project.create("withheld", {"events": [PERSONAL_TYPE]})
    opted_in = project.create("opted-in", {"events": [PERSONAL_TYPE]})
    webhooks_app.endpoints.update(opted_in["id"], **OPT_IN)
    emit_contacts("stored")
    Tenant.objects.update_or_create(id="withheld", defaults={"rate_per_second": 2.5, "rate_burst": 10})

    webhooks_app.event_type(PINNED_TYPE, version=2)
    ids = {name: project.create(name, {"events": [PINNED_TYPE]})["id"] for name in ("own-pin", "bulk-pin")}
    webhooks_app.endpoints.pin(ids["own-pin"], PINNED_TYPE, 2)
    webhooks_app.endpoints.pin_subscribers(PINNED_TYPE, 2)
    return ids


def fill_outbox() -> None:
    emit_contacts("outbox")


def resume(ids: dict[str, str]) -> dict[str, dict[str, list[str]]]:
    """Return the endpoints that pinning all subscribers would change, leave and skip, by version."""
    names = {public_id: name for name, public_id in ids.items()}
    webhooks_app.event_type(PINNED_TYPE, version=3)
    results = {}
    with override_settings(WEBHOOKS=settings.WEBHOOKS | {"PAYLOAD_CONVERTER": f"{__name__}.keep_data"}):
        for version in (1, 2):
            result = webhooks_app.endpoints.pin_subscribers(PINNED_TYPE, version, dry_run=True)
            results[str(version)] = {
                group: [names[public_id] for public_id in members]
                for group, members in result._asdict().items()
            }
    return results
