"""The kinds of data that 0.4.0 added: pulls, delays, debouncing, broadcasts, removals and missed events.

`fill_database()` and `fill_outbox()` run on the release, and `resume()` runs after the upgrade. As a script,
this module pulls the remaining events. Each event has a `name` in its data.
"""

import json
import sys
from datetime import timedelta
from typing import Any

import django
from django.conf import settings
from django.db import transaction
from django.test import override_settings
from django.utils import timezone
from standardwebhooks import Webhook

import webhooks_app

from .client import Api

ENDPOINTS = {
    "delayed": {},
    "debounced": {"debounce": {"quiet_seconds": 60}},
    "first-listener": {"events": ["terms.updated"]},
    "second-listener": {"events": ["terms.updated"]},
    "removed": {},
    "missed": {},
    "dismissed": {},
}


def emit(tenant: str, name: str, **options: Any) -> None:
    with transaction.atomic():
        webhooks_app.emit("order.paid", {"name": name}, tenant=tenant, event_id=f"{tenant}-{name}", **options)


def broadcast(name: str) -> bool:
    with transaction.atomic():
        return webhooks_app.broadcast("terms.updated", {"name": name}, event_id=name).created


def emit_delayed_events(place: str) -> None:
    """Emit two events that are due after the upgrade, and a later one that `resume()` cancels."""
    soon = timezone.now() + timedelta(minutes=5)
    emit("delayed", f"due-{place}", deliver_at=soon)
    emit("delayed", f"later-{place}", deliver_at=soon + timedelta(days=1))
    emit("delayed", f"canceled-{place}", deliver_at=soon)


def fill_pull_endpoint(project: Any) -> dict[str, str]:
    with override_settings(WEBHOOKS=settings.WEBHOOKS | {"PULL_ENDPOINTS": True}):
        created = project.api("POST", "webhooks", {"pull": True, "events": ["order.*"], "tenant_id": "pull"})
    for name in ("acknowledged", "offered", "abandoned", "stored"):
        emit("pull", name)
    project.deliver()
    acknowledged, *_ = webhooks_app.endpoints.pull(created["id"], limit=3)
    assert webhooks_app.endpoints.ack(created["id"], [acknowledged.id])
    return {"id": created["id"], "token": created["pull_token"], "secret": created["secret"]}


def fill_database(project: Any) -> dict[str, Any]:
    """Store the work that has been fanned out, and return what the project needs to continue it."""
    from webhooks_app.models import DeferredEmail, DeferredPoll
    from webhooks_app.worker import inline

    ids = {name: project.create(name, options)["id"] for name, options in ENDPOINTS.items()}
    broadcast("finished")
    inline.run_jobs()
    for name in ("missed", "dismissed"):
        project.api("PATCH", f"webhooks/{ids[name]}", {"enabled": False})
        emit(name, "while-disabled")
        project.deliver()
        project.api("PATCH", f"webhooks/{ids[name]}", {"enabled": True})
    webhooks_app.endpoints.dismiss_missed(ids["dismissed"])
    emit_delayed_events("stored")
    for name, subject in (("older", "1"), ("newer", "1"), ("only", "2")):
        emit("debounced", name, subject=subject)
    project.deliver()
    webhooks_app.cancel_event("delayed-canceled-stored", tenant="delayed")
    # Only a locked row and a mail server's partial rejection cause these two rows.
    now = timezone.now()
    DeferredPoll.objects.create(endpoint_id=webhooks_app.endpoints.get(ids["delayed"]).pk, due_at=now)
    DeferredEmail.objects.create(
        audience="the operators",
        recipients=["ops@example.com"],
        content={"subject": "An alert", "body": "Text", "headers": {}, "alternatives": []},
        created_at=now,
        due_at=now + timedelta(hours=2),
    )
    return {"ids": ids, "pull": fill_pull_endpoint(project)}


def fill_outbox() -> None:
    """Store the work that no worker has seen."""
    emit("pull", "outbox")
    emit_delayed_events("outbox")
    webhooks_app.cancel_event("delayed-canceled-outbox", tenant="delayed")
    broadcast("queued")
    emit("removed", "outbox")
    webhooks_app.remove_tenant("removed")


def resume(api: Api, waiting: dict[str, Any]) -> dict[str, Any]:
    pull = waiting["pull"]
    # A delivery's ID contains its creation time, which is shifted when the dump is restored.
    [offered] = api("GET", "deliveries?event_id=pull-offered")["data"]
    acknowledged = Api(pull["token"])("POST", f"webhooks/{pull['id']}/ack", {"ids": [offered["id"]]})
    return {
        "acknowledged": len(acknowledged["acknowledged"]),
        "canceled": [
            webhooks_app.cancel_event(f"delayed-later-{place}", tenant="delayed")
            for place in ("stored", "outbox")
        ],
        "broadcasts created": [broadcast(name) for name in ("finished", "queued")],
        "missed": {
            name: api("GET", f"webhooks/{waiting['ids'][name]}/health")["undelivered"]["missed"]
            for name in ("missed", "dismissed")
        },
    }


def pull_remaining(pull: dict[str, str]) -> list[str]:
    """Return the names of the events that the old token can pull and the old secret can verify."""
    consumer = Api(pull["token"])
    names = []
    while messages := consumer("POST", f"webhooks/{pull['id']}/pull", {})["data"]:
        for message in messages:
            names.append(Webhook(pull["secret"]).verify(message["body"], message["headers"])["data"]["name"])
    return names


if __name__ == "__main__":
    django.setup()
    print(json.dumps(pull_remaining(json.loads(sys.argv[1]))))
