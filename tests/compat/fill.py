"""Fill a database with a release's own code, and print what must happen after an upgrade.

Each scenario has one endpoint. Its tenant and its URL path are named after the scenario.
"""

import json
import os
import time
from datetime import timedelta
from importlib import import_module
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
    waiting_work,
)
from .client import Api, create_key, emit_order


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
SINCE_0_3 = {
    "filter": {"filter": {"data.customer": {"$startsWith": "Zo"}}},
    "channels": {"channels": ["eu"]},
    "metadata": {"external_id": "old-7", "metadata": {"team": "blue"}},
    "pinned": {"api_version": "latest"},
}
SCENARIOS = {"0.1.0": COMMON | FIRST_RELEASE, "0.2.0": COMMON | LATER_RELEASES}
VERSION = os.environ["COMPAT_VERSION"]
# Inbound events, topics and the options of SINCE_0_3 are in the dumps of the other releases.
IS_COMPLETE = VERSION not in SCENARIOS
HAS_WAITING_WORK = IS_COMPLETE and VERSION != "0.3.0"
HAS_EVENT_ORIGINS = HAS_WAITING_WORK and VERSION != "0.4.0"
HAS_REPAIRS = HAS_EVENT_ORIGINS and VERSION != "0.5.0"
HAS_EMISSION_TIMES = HAS_REPAIRS and VERSION != "0.6.0"
HAS_MARKED_TESTS = HAS_EMISSION_TIMES and VERSION != "0.7.0"
HAS_PINS = HAS_MARKED_TESTS and VERSION != "0.8.0"
HAS_SINGLE_PINS = HAS_PINS and VERSION != "0.9.0"


def get_inline() -> Any:
    return import_module("webhooks_app.worker.inline" if IS_COMPLETE else "webhooks_app.pipeline.inline")


class Project:
    def __init__(self) -> None:
        self.key = create_key()
        self.api = Api(self.key)
        scenarios = SCENARIOS.get(VERSION, COMMON | LATER_RELEASES | SINCE_0_3)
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
            event = emit_order(name, **options)
            self.endpoints[name]["sequence"] = event.sequence
            if pending:
                self.endpoints[name]["pending"].append(event.id)

    def deliver(self) -> None:
        from webhooks_app.models import Endpoint

        get_inline().fan_out()
        get_inline().deliver(list(Endpoint.objects.values_list("pk", flat=True)))


def fill_sources(api: Api) -> None:
    """Store an inbound event in each of three states, and read the first three records of a topic."""
    from webhooks_app.models import TopicSubscription
    from webhooks_app.topics import claims, reading

    from . import host

    assert host.post_from_github("handled") == host.post_from_github("ignored", "ping") == 200
    get_inline().run_jobs()
    assert host.post_from_github("waiting") == 200
    login = {"login": {"username": "app", "password": host.TOPIC_PASSWORD}}
    fields = {"url": host.TOPIC_URL, "from": "earliest", "event_type": "number.read", "tenant_id": "topic"}
    api("POST", "subscriptions", {**fields, "authentication": login})
    os.environ["COMPAT_RECORDS"] = "3"
    has_read = TopicSubscription.objects.filter(events=2).exists
    reading.read_topic("default", claims.claim_subscription("default"), stopping=has_read, sleep=time.sleep)
    assert has_read()


def fill_outbox() -> None:
    """Store the work of later releases that no worker has seen."""
    if IS_COMPLETE:
        # The filter and the channel must exclude these events.
        with transaction.atomic():
            for tenant in ("filter", "channels"):
                webhooks_app.emit("order.paid", {"customer": "Ann"}, tenant=tenant)
    if HAS_WAITING_WORK:
        waiting_work.fill_outbox()
    if HAS_EVENT_ORIGINS:
        event_origins.fill_outbox()
    if HAS_REPAIRS:
        batches_and_repairs.fill_outbox()
    if HAS_EMISSION_TIMES:
        emission_times.fill_outbox()
    if HAS_PINS:
        pins_and_personal_fields.fill_outbox()


def fill(receiver: Any) -> dict[str, Any]:
    from webhooks_app.models import Delivery

    project = Project()
    # These events are delivered, and must not arrive again.
    project.emit(*project.endpoints, pending=False)
    project.emit("standard", pending=False, event_id="order-1001")
    event = {"type": "order.paid", "data": {}, "tenant_id": "standard"}
    posts = [{"body": {**event, "event_id": "e4"}}, {"body": event, "headers": {"Idempotency-Key": "first"}}]
    posted = [[post, project.api("POST", "events", **post)["id"]] for post in posts]
    project.deliver()
    assert set(Delivery.objects.values_list("state", flat=True)) == {"delivered"}

    if IS_COMPLETE:
        fill_sources(project.api)
    if HAS_WAITING_WORK:
        waiting = waiting_work.fill_database(project)
    if HAS_EVENT_ORIGINS:
        origins = event_origins.fill_database(project)
    if HAS_REPAIRS:
        repairs = batches_and_repairs.fill_database(project, receiver)
    if HAS_MARKED_TESTS:
        project.api("POST", f"webhooks/{project.create('tested', {})['id']}/test", {})
    receiver.status = 500
    if HAS_EMISSION_TIMES:
        emissions = emission_times.fill_database(project)
    if HAS_PINS:
        pins = pins_and_personal_fields.fill_database(project)
    if HAS_SINGLE_PINS:
        single_pin = single_pins.fill_database(project)
    project.act("paused", "pause")
    project.emit("retrying", "recovering", "fifo", "paused")
    project.deliver()
    assert Delivery.objects.filter(state="exhausted", endpoint__tenant_id__in=project.endpoints).count() == 1
    project.act("recovering", "recover", since=(timezone.now() - timedelta(hours=1)).isoformat())
    project.endpoints["rotated"]["keys"].append(project.act("rotated", "rotate-secret")["secret"])
    # Each endpoint gets a delivery that was never attempted, and an event that is still in the outbox.
    project.emit(*project.endpoints)
    get_inline().fan_out()
    project.emit(*project.endpoints)
    fill_outbox()
    return {
        "filled_at": timezone.now().isoformat(),
        "key": project.key,
        "posted": posted,
        "endpoints": project.endpoints,
        **({"waiting": waiting} if HAS_WAITING_WORK else {}),
        **({"origins": origins} if HAS_EVENT_ORIGINS else {}),
        **({"repairs": repairs} if HAS_REPAIRS else {}),
        **({"emissions": emissions} if HAS_EMISSION_TIMES else {}),
        **({"pins": pins} if HAS_PINS else {}),
        **({"single_pin": single_pin} if HAS_SINGLE_PINS else {}),
    }


if __name__ == "__main__":
    with Receiver(status=204, keep_alive=False) as server:
        os.environ["COMPAT_PORT"] = str(server.port)
        django.setup()
        call_command("migrate", verbosity=0)
        print(json.dumps(fill(server), indent=1))
