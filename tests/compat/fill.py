"""Fill a database with a release's own code, and print what must happen after an upgrade.

Each scenario has one endpoint. Its tenant and its URL path are named after the scenario.
"""

import io
import json
import os
from datetime import timedelta
from typing import Any

import django
from django.core.management import call_command
from django.db import transaction
from django.utils import timezone

import webhooks_app

from .client import Api
from .receiver import receiving


def headers(**values: str) -> dict[str, Any]:
    return {"headers": [{"name": name, "value": value} for name, value in values.items()]}


COMMON = {
    "standard": {},
    "strict": {"policy": "strict"},
    "quick": {"policy": "quick"},
    "exponential": {"policy": "exponential"},
    "fifo": {"ordering": "fifo"},
    "subject": {"ordering": "subject"},
    "secret-header": {"headers": [{"name": "Authorization", "value": "Bearer abc", "secret": True}]},
    "rotated": {},
    "paused": {},
    "retrying": {},
    "recovering": {"policy_overrides": {"waits": []}},
}
FIRST_RELEASE = {
    "reserved-headers": {"policy": "exponential", **headers(Webhook_Token="abc", baggage="team=blue")},
    "unencrypted-header": headers(Authorization="Bearer abc"),
    "wide-bounds": {
        "policy": "strict",
        "policy_overrides": {"waits": [1, 2], "reply_bytes": 16_384, "breaker": {"open_seconds": 5}},
    },
}
LATER_RELEASES = {
    "cloudevents-binary": {"format": "cloudevents-binary"},
    "raw": {"format": "raw"},
    "message-signatures": {"signing": ["rfc9421"]},
}


class Project:
    def __init__(self, *, is_first_release: bool) -> None:
        output = io.StringIO()
        call_command("webhooks_apikey", "create", "--scope", "platform", stdout=output)
        self.key = output.getvalue().strip()
        self.api = Api(self.key)
        scenarios = COMMON | (FIRST_RELEASE if is_first_release else LATER_RELEASES)
        self.endpoints = {name: self.create(name, options) for name, options in scenarios.items()}

    def create(self, name: str, options: dict[str, Any]) -> dict[str, Any]:
        url = f"http://hooks.customer.com:{os.environ['COMPAT_PORT']}/{name}"
        created = self.api(
            "POST", "webhooks", {"url": url, "events": ["order.*"], "tenant_id": name, **options}
        )
        return {
            "id": created["id"],
            "keys": created.get("public_keys") or [created["secret"]],
            "signing": created.get("signing", ["v1"]),
            "format": created.get("format", "envelope"),
            "headers": options.get("headers", []),
            "pending": [],
        }

    def act(self, name: str, action: str, **body: object) -> Any:
        return self.api("POST", f"webhooks/{self.endpoints[name]['id']}/{action}", body)

    def emit(self, *names: str, pending: bool = True, **options: Any) -> None:
        for name in names:
            with transaction.atomic():
                data = {"customer": "Zoë", "tenant": name}
                event = webhooks_app.emit("order.paid", data, tenant=name, owner=("order", "1"), **options)
            self.endpoints[name]["sequence"] = event.sequence
            if pending:
                self.endpoints[name]["pending"].append(event.id)

    def deliver(self) -> None:
        from webhooks_app.models import Endpoint
        from webhooks_app.pipeline import inline

        inline.fan_out()
        inline.deliver(list(Endpoint.objects.values_list("pk", flat=True)))


def fill(receiver: Any) -> dict[str, Any]:
    from webhooks_app.models import Delivery
    from webhooks_app.pipeline import inline

    project = Project(is_first_release=os.environ["COMPAT_VERSION"] == "0.1.0")
    # These events are delivered, and must not arrive again.
    project.emit(*project.endpoints, pending=False)
    project.emit("standard", pending=False, event_id="order-1001")
    event = {"type": "order.paid", "data": {}, "tenant_id": "standard"}
    posts = [{"body": {**event, "event_id": "e4"}}, {"body": event, "headers": {"Idempotency-Key": "first"}}]
    posted = [[post, project.api("POST", "events", **post)["id"]] for post in posts]
    project.deliver()
    assert set(Delivery.objects.values_list("state", flat=True)) == {"delivered"}

    receiver.status = 500
    project.act("paused", "pause")
    project.emit("retrying", "recovering", "fifo", "paused")
    project.deliver()
    assert Delivery.objects.filter(state="exhausted").count() == 1
    project.act("recovering", "recover", since=(timezone.now() - timedelta(hours=1)).isoformat())
    project.endpoints["rotated"]["keys"].append(project.act("rotated", "rotate-secret")["secret"])
    # Each endpoint gets a delivery that was never attempted, and an event that is still in the outbox.
    project.emit(*project.endpoints)
    inline.fan_out()
    project.emit(*project.endpoints)
    return {
        "filled_at": timezone.now().isoformat(),
        "key": project.key,
        "posted": posted,
        "endpoints": project.endpoints,
    }


if __name__ == "__main__":
    with receiving() as server:
        os.environ["COMPAT_PORT"] = str(server.server_port)
        django.setup()
        call_command("migrate", verbosity=0)
        print(json.dumps(fill(server), indent=1))
