"""The data that 0.14.0 added: inbound events that fail or lack a handler, and a stalled subscription.

It also has a portal link of each kind of creator. `fill_database()` and `fill_outbox()` run on the release,
and `resume()` runs after the upgrade. As a script, this module creates links, or uses those in its argument.
"""

import json
import sys
from typing import Any

import django
from django.test import Client

import webhooks_app

from .client import create_key

TENANT = "linked"


def create_links(creator: str, key: str) -> list[str]:
    """Return the paths of two new links."""
    from django.contrib.auth.models import User

    if creator in ("python", "personal"):
        options = {"user": "kim"} if creator == "personal" else {}
        return [webhooks_app.create_portal_link(TENANT, **options).url for _ in range(2)]
    client = Client(headers={"Authorization": f"Bearer {key}"} if creator == "key" else {})
    if creator == "staff":
        client.force_login(User.objects.get_or_create(username="staff", is_staff=True, is_superuser=True)[0])
    arguments = "/webhooks/v1/portal-links", {"tenant_id": TENANT}, "application/json"
    return [client.post(*arguments).json()["link"] for _ in range(2)]


def fill_database() -> dict[str, Any]:
    """Store an unused link and an open session of each kind of creator, and return their credentials."""
    key = create_key(f"tenant:{TENANT}")
    links = {}
    for creator in ("key", "staff", "python", "personal"):
        unused, opened = create_links(creator, key)
        links[creator] = {"unused": unused, "cookie": Client().get(opened).cookies["webhooks_portal"].value}
    return {"key_id": key[:30], "links": links}


def fill_outbox() -> None:
    """Store the work that the next worker finds."""
    from webhooks_app.inbound import processing, webhook_handler
    from webhooks_app.models import TopicSubscription
    from webhooks_app.topics.stalls import track_stall

    from .host import post_from_github

    assert post_from_github("failing", "release") == 200
    processing.process_due()
    # The worker that runs after the upgrade lacks this handler.
    webhook_handler("github", "issues")(lambda webhook: None)
    assert post_from_github("without-handler", "issues") == 200
    # A real stall would take minutes.
    track_stall("default", TopicSubscription.objects.get())
    TopicSubscription.objects.update(error="stalled")


def list_open_sessions(links: dict[str, dict[str, str]]) -> list[str]:
    def is_open(cookie: str) -> bool:
        return Client(headers={"Cookie": f"webhooks_portal={cookie}"}).get("/portal/").status_code == 200

    return [creator for creator, link in links.items() if is_open(link["cookie"])]


def resume(stored: dict[str, Any]) -> dict[str, Any]:
    """Use the links, and then withdraw the access of each creator that can lose it."""
    from django.contrib.auth.models import User

    from webhooks_app.actions.access.api_keys import revoke_api_key
    from webhooks_app.actions.python_caller import SYSTEM_ACTOR

    links = stored["links"]
    opened = [name for name in links if Client().get(links[name]["unused"], follow=True).status_code == 200]
    sessions = list_open_sessions(links)
    revoke_api_key(SYSTEM_ACTOR, stored["key_id"])
    User.objects.filter(username="staff").update(is_active=False)
    webhooks_app.revoke_portal_links(user="kim")
    return {"opened": opened, "sessions": sessions, "remaining": list_open_sessions(links)}


if __name__ == "__main__":
    django.setup()
    print(json.dumps(resume(json.loads(sys.argv[1])) if sys.argv[1:] else fill_database()))
