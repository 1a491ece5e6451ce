"""Every reader gets the envelope of a compressed body, and a body that cannot be decoded waits."""

import html
import json
import re
from datetime import timedelta

import pytest
from django.db import connections, transaction
from django.urls import reverse

from tests.conformance.driving import emit_event, now
from tests.support.actions.builders import OPERATOR
from tests.support.api.client import Api
from tests.support.pipeline.driving import tick
from webhooks_app import broadcast, endpoints, on_event
from webhooks_app.actions.access.api_keys import create_api_key
from webhooks_app.core.compression import compress_body, compress_headers, is_plain
from webhooks_app.core.errors.causes import FixedBy, explain_failure
from webhooks_app.core.states import AttemptResult
from webhooks_app.exceptions import ActionError
from webhooks_app.models import Attempt, Delivery, EndpointState, Event, OutboxEntry
from webhooks_app.ops.doctor.flow import check_quarantine
from webhooks_app.ops.undelivered.stalls import find_stalls
from webhooks_app.worker import inline

pytestmark = pytest.mark.django_db(databases=["default", "second"])

DATA = {"sequence": None, "total": 12, "note": "Zoë's order " * 100}
READER = ["events:read", "webhooks:read"]
KINDS = {
    "single": {},
    "fifo": {"ordering": "fifo"},
    "raw": {"format": "raw"},
    "batch": {"batch": {"max_events": 10, "max_seconds": 1}},
    "filter": {"filter": {"data.total": 12}},
    "pull": {},
}


@pytest.fixture(autouse=True)
def _outboxes(product):
    product(PULL_ENDPOINTS=True, OUTBOX_DATABASES=["default", "second"])


def emit_in(alias, data=DATA, **options):
    with transaction.atomic(using=alias):
        return emit_event(data, using=alias, **options)


def store(event_id, body, alias="default"):
    assert OutboxEntry.objects.using(alias).filter(event_id=event_id).update(body=body) == 1


def compress(event_id, alias="default"):
    """Store an event's body compressed, and return the stored bytes."""
    entry = OutboxEntry.objects.using(alias).get(event_id=event_id)
    number = json.dumps(entry.sequence).encode()
    before, _, after = bytes(entry.body).partition(b'"sequence":' + number)
    stored = number.join(compress_body((before + b'"sequence":', after)))
    assert not is_plain(stored)
    store(event_id, stored, alias)
    return stored


class Customer:
    """An endpoint of some kind, and the events that it has received."""

    def __init__(self, kind, consumer, clock):
        self.kind = kind
        self.consumer = consumer
        self.clock = clock
        self.pulled = []
        if kind == "pull":
            self.endpoint = endpoints.create_pull(["order.*"], "acme")[0]
        else:
            self.endpoint = endpoints.create(consumer.url, ["order.*"], "acme", **KINDS[kind])[0]
        clock.advance(seconds=1)

    def receive(self, rounds=2):
        for _ in range(rounds):
            self.clock.advance(minutes=31)
            tick()
            if self.kind == "pull" and (messages := endpoints.pull(self.endpoint)):
                self.pulled += [message.body for message in messages]
                endpoints.ack(self.endpoint, [message.id for message in messages])
        bodies = map(json.loads, self.pulled or [request.body for request in self.consumer.requests])
        if self.kind == "raw":
            return [{"data": body} for body in bodies]
        return [event for body in bodies for event in (body if self.kind == "batch" else [body])]


@pytest.mark.parametrize("alias", ["default", "second"])
@pytest.mark.parametrize("options", [{}, {"owner": ("order", "1")}, {"subject": "orders/1"}], ids=str)
def test_receiver_gets_the_same_bytes(consumer, clock, alias, options):
    customer = Customer("single", consumer, clock)
    event_id = emit_in(alias, **options)
    expected = bytes(OutboxEntry.objects.using(alias).get().body)
    size = len(expected)
    if "subject" in options:  # Fan-out sets this number, with SQL.
        expected = expected.replace(b'"sequence":null', b'"sequence":1', 1)
    compress(event_id, alias)
    customer.receive()
    [request] = consumer.requests
    assert re.subn(rb'"sequence_id":"\w+",', b"", request.body) == (expected, bool(options))
    assert OutboxEntry.objects.using(alias).get().body == expected
    if connections[alias].vendor == "postgresql":  # Memory and batches are limited by this size.
        assert Event.objects.get().body_bytes == size


@pytest.mark.parametrize("kind", KINDS)
def test_every_kind_of_endpoint_gets_the_event_and_its_replay(consumer, clock, kind):
    customer = Customer(kind, consumer, clock)
    event_id = emit_in("default")
    compress(event_id)
    if kind == "filter":
        compress(emit_in("default", {**DATA, "total": 13}))
    customer.receive()
    endpoints.replay(customer.endpoint, [event_id], webhook_id="new")
    assert [event["data"] for event in customer.receive()] == [DATA, DATA]


def test_listeners_pages_and_the_api_get_the_data(consumer, clock, admin_client):
    customer = Customer("single", consumer, clock)
    heard = []
    on_event("order.*")(lambda event: heard.append(event.data()))
    event_id = emit_in("default")
    compress(event_id)
    api = Api(create_api_key(OPERATOR, scope="platform", permissions=READER).key)
    assert api.get(f"/events/{event_id}").json()["data"] == DATA
    customer.receive()
    assert heard == [DATA]
    assert api.get(f"/events/{event_id}").json()["data"] == DATA

    headers = [["Server", "nginx"], ["X-Note", "compressed " * 20]]
    stored_headers = json.loads(compress_headers(json.dumps(headers)))
    assert isinstance(stored_headers, str)
    Attempt.objects.update(reply_headers=stored_headers)
    attempt = Attempt.objects.get()
    reply = api.get(f"/attempts/{attempt.public_id}").json()["reply"]
    assert [[header["name"], header["value"]] for header in reply["headers"]] == headers
    for row in (OutboxEntry.objects.get(), Event.objects.get(), Delivery.objects.get(), attempt):
        url = reverse(f"admin:webhooks_app_{row._meta.model_name}_change", args=[row.pk])
        expected = headers[1][1] if row is attempt else DATA["note"]
        assert expected in html.unescape(admin_client.get(url).content.decode()), url


def test_event_is_renamed_after_a_collision_between_outboxes(consumer, clock):
    customer = Customer("single", consumer, clock)
    emit_in("default", event_id="1001", tenant="other")
    compress(emit_in("second", event_id="1001"), "second")
    [event] = customer.receive()
    assert event["data"] == DATA
    assert event["id"] == consumer.requests[0].headers["webhook-id"] != "1001"


@pytest.mark.parametrize("is_damaged", [False, True])
def test_broadcast_from_another_outbox(consumer, clock, is_damaged):
    customer = Customer("single", consumer, clock)
    with transaction.atomic(using="second"):
        broadcast("order.recalled", DATA, using="second")
    event_id = OutboxEntry.objects.using("second").get().event_id
    stored = compress(event_id, "second")
    if is_damaged:
        store(event_id, stored[:-1], "second")
    assert [event["data"] for event in customer.receive(4)] == ([] if is_damaged else [DATA])
    assert OutboxEntry.objects.using("second").exclude(set_aside_at=None).count() == is_damaged


@pytest.mark.parametrize("alias", ["default", "second"])
@pytest.mark.parametrize("kind", sorted(KINDS.keys() - {"filter"}))
def test_undecodable_body_waits_as_a_failure_of_ours(consumer, clock, caplog, kind, alias):
    customer = Customer(kind, consumer, clock)
    event_id = emit_in(alias)
    stored = compress(event_id, alias)
    store(event_id, b"\2" + stored[1:], alias)
    emit_in(alias, {"n": 2})
    assert [event["data"] for event in customer.receive(4)] == ([] if kind == "fifo" else [{"n": 2}])
    waiting = Delivery.objects.get(event__public_id=event_id)
    assert (waiting.state, waiting.step) == ("pending", 0)
    assert EndpointState.objects.get().consecutive_failures == 0
    [(error, detail)] = set(Attempt.objects.exclude(error="").values_list("error", "detail"))
    cause = explain_failure(AttemptResult(error=error, detail=detail))
    assert (cause.code, cause.fixed_by) == ("undecodable_body", FixedBy.SENDER)
    assert [stall.cause.code for stall in find_stalls(now())] == ["undecodable_body"]
    assert f"event {event_id} cannot be decoded, because it is damaged, or has the format" in caplog.text

    store(event_id, stored, alias)
    assert sorted(len(event["data"]) for event in customer.receive()) == [1, len(DATA)]


@pytest.mark.parametrize("body", [b"\1", b"\1\xff\xff\xff\xff", b"\xff" * 9])
def test_undecodable_body_that_a_filter_needs_is_quarantined(consumer, clock, body):
    customer = Customer("filter", consumer, clock)
    event_id = emit_in("default", {**DATA, "total": 13})
    store(event_id, body)
    emit_in("default")
    assert [event["data"] for event in customer.receive(4)] == [DATA]
    assert OutboxEntry.objects.exclude(set_aside_at=None).get().body == body
    assert event_id in next(iter(check_quarantine())).message


def test_undecodable_body_is_not_replayed_shown_or_called_removed(consumer, clock, admin_client):
    customer = Customer("single", consumer, clock)
    event_id = emit_in("default")
    customer.receive()
    store(event_id, compress(event_id)[:-1])
    endpoints.replay(customer.endpoint, [event_id], webhook_id="new")
    assert len(customer.receive()) == 1
    assert Delivery.objects.filter(state="pending", last_error="internal_error").count() == 1

    api = Api(create_api_key(OPERATOR, scope="platform", permissions=READER).key)
    assert api.get(f"/events/{event_id}").json()["code"] == "unavailable"
    for row in (*OutboxEntry.objects.all(), *Event.objects.all(), *Delivery.objects.all()):
        url = reverse(f"admin:webhooks_app_{row._meta.model_name}_change", args=[row.pk])
        assert admin_client.get(url).status_code == 200


def test_recovery_does_not_guess_whether_an_undecodable_body_passes_a_filter(consumer, clock):
    customer = Customer("filter", consumer, clock)
    endpoints.update(customer.endpoint, enabled=False)
    event_id = emit_in("default")
    customer.receive()
    stored = compress(event_id)
    store(event_id, stored[:-1])
    endpoints.update(customer.endpoint, enabled=True)
    since = now() - timedelta(days=1)
    with pytest.raises(ActionError, match="unavailable"):
        endpoints.recover(customer.endpoint, since)
    store(event_id, stored)
    endpoints.recover(customer.endpoint, since)
    inline.run_jobs()
    assert [event["data"] for event in customer.receive()] == [DATA]
