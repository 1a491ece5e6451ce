"""Fill a database with the newest release's own code, and print what must happen after an upgrade.

Each scenario has one endpoint. Its tenant and its URL path are named after the scenario.
"""

import json
import os
import time
from datetime import timedelta
from typing import Any

import django
from django.core.management import call_command
from django.db import transaction
from django.utils import timezone

import webhooks_app
from tests.support.net.receiver import Receiver

from . import (
    batches_and_repairs,
    emission_times,
    event_origins,
    pins_and_personal_fields,
    single_pins,
    stalls_and_links,
    waiting_work,
)
from .client import Api, create_key, emit_order

SCENARIOS = {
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
    "cloudevents-binary": {"format": "cloudevents-binary"},
    "raw": {"format": "raw"},
    "message-signatures": {"signing": ["rfc9421"]},
    "filter": {"filter": {"data.customer": {"$startsWith": "Zo"}}},
    "channels": {"channels": ["eu"]},
    "metadata": {"external_id": "old-7", "metadata": {"team": "blue"}},
    "pinned": {"api_version": "latest"},
}


class Project:
    def __init__(self) -> None:
        self.key = create_key()
        self.api = Api(self.key)
        self.endpoints = {name: self.create(name, options) for name, options in SCENARIOS.items()}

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
            event = emit_order(name, **options)
            self.endpoints[name]["sequence"] = event.sequence
            if pending:
                self.endpoints[name]["pending"].append(event.id)

    def deliver(self) -> None:
        from webhooks_app.models import Endpoint
        from webhooks_app.worker import inline

        inline.fan_out()
        inline.deliver(list(Endpoint.objects.values_list("pk", flat=True)))


def fill_sources(api: Api) -> None:
    """Store an inbound event in each of three states, and read the first three records of a topic."""
    from webhooks_app.models import TopicSubscription
    from webhooks_app.topics import claims, reading
    from webhooks_app.worker import inline

    from . import host

    assert host.post_from_github("handled") == host.post_from_github("ignored", "ping") == 200
    inline.run_jobs()
    assert host.post_from_github("waiting") == 200
    login = {"login": {"username": "app", "password": host.TOPIC_PASSWORD}}
    fields = {"url": host.TOPIC_URL, "from": "earliest", "event_type": "number.read", "tenant_id": "topic"}
    api("POST", "subscriptions", {**fields, "authentication": login})
    os.environ["COMPAT_RECORDS"] = "3"
    has_read = TopicSubscription.objects.filter(events=2).exists
    reading.read_topic("default", claims.claim_subscription("default"), stopping=has_read, sleep=time.sleep)
    assert has_read()


def fill_listener_calls() -> None:
    """Store a call that no worker has made. Only fan-out does that, so the outbox must be empty."""
    from webhooks_app.models import ListenerCall
    from webhooks_app.pipeline.fan_out.batch import fan_out_batch

    with transaction.atomic():
        webhooks_app.emit("call.waiting", {"name": "stored"}, tenant="listened")
    fan_out_batch("default", "default")
    assert ListenerCall.objects.count() == 1


def fill_outbox() -> None:
    """Store the work that no worker has seen."""
    # The filter and the channel must exclude these events.
    with transaction.atomic():
        for tenant in ("filter", "channels"):
            webhooks_app.emit("order.paid", {"customer": "Ann"}, tenant=tenant)
    waiting_work.fill_outbox()
    event_origins.fill_outbox()
    batches_and_repairs.fill_outbox()
    emission_times.fill_outbox()
    pins_and_personal_fields.fill_outbox()
    stalls_and_links.fill_outbox()


def fill(receiver: Any) -> dict[str, Any]:
    from webhooks_app.models import Delivery
    from webhooks_app.worker import inline

    project = Project()
    # These events are delivered, and must not arrive again.
    project.emit(*project.endpoints, pending=False)
    project.emit("standard", pending=False, event_id="order-1001")
    event = {"type": "order.paid", "data": {}, "tenant_id": "standard"}
    posts = [{"body": {**event, "event_id": "e4"}}, {"body": event, "headers": {"Idempotency-Key": "first"}}]
    posted = [[post, project.api("POST", "events", **post)["id"]] for post in posts]
    project.deliver()
    assert set(Delivery.objects.values_list("state", flat=True)) == {"delivered"}

    fill_sources(project.api)
    waiting = waiting_work.fill_database(project)
    origins = event_origins.fill_database(project)
    repairs = batches_and_repairs.fill_database(project, receiver)
    project.api("POST", f"webhooks/{project.create('tested', {})['id']}/test", {})
    receiver.status = 500
    emissions = emission_times.fill_database(project)
    pins = pins_and_personal_fields.fill_database(project)
    single_pin = single_pins.fill_database(project)
    portal = stalls_and_links.fill_database()
    project.act("paused", "pause")
    project.emit("retrying", "recovering", "fifo", "paused")
    project.deliver()
    assert Delivery.objects.filter(state="exhausted", endpoint__tenant_id__in=project.endpoints).count() == 1
    project.act("recovering", "recover", since=(timezone.now() - timedelta(hours=1)).isoformat())
    project.endpoints["rotated"]["keys"].append(project.act("rotated", "rotate-secret")["secret"])
    # Each endpoint gets a delivery that was never attempted, and an event that is still in the outbox.
    project.emit(*project.endpoints)
    inline.fan_out()
    fill_listener_calls()
    project.emit(*project.endpoints)
    fill_outbox()
    return {
        "filled_at": timezone.now().isoformat(),
        "key": project.key,
        "posted": posted,
        "endpoints": project.endpoints,
        "waiting": waiting,
        "origins": origins,
        "repairs": repairs,
        "emissions": emissions,
        "pins": pins,
        "single_pin": single_pin,
        "portal": portal,
    }


if __name__ == "__main__":
    with Receiver(status=204, keep_alive=False) as server:
        os.environ["COMPAT_PORT"] = str(server.port)
        django.setup()
        call_command("migrate", verbosity=0)
        print(json.dumps(fill(server), indent=1))
