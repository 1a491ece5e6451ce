"""Replaying with a new `webhook-id` creates copies that refer to their originals."""

import json
from datetime import timedelta

import pytest
from django.utils import timezone

from tests.support.actions.builders import (
    OPERATOR,
    leased,
    make_delivery,
    make_endpoint,
    make_event,
    tenant,
    together,
)
from tests.support.pipeline.receiver import Receiver, reply
from webhooks_app.actions.deliveries.eligible import has_payload
from webhooks_app.actions.deliveries.replay import replay
from webhooks_app.core.events.envelope import build_parts, build_replay_envelope, format_timestamp
from webhooks_app.core.states import DEAD_LETTERED, DELIVERED, EXHAUSTED, PENDING
from webhooks_app.db.transactions import open_cursor
from webhooks_app.destinations import https
from webhooks_app.exceptions import InvalidRequest
from webhooks_app.models import Delivery, Endpoint, Event, OutboxEntry
from webhooks_app.pipeline.events.payloads import read_payloads
from webhooks_app.pipeline.fan_out.write import read_operational_events
from webhooks_app.worker import inline

pytestmark = pytest.mark.django_db

DAY = timedelta(days=1)


def event_with_body(data: object, **values) -> Event:
    event = make_event(**values)
    parts = build_parts(
        id=event.public_id,
        type=event.type,
        api_version="2026-10-01",
        occurred_at=event.occurred_at,
        tenant_id=event.tenant_id,
        identity_id=None,
        data=data,
        max_bytes=10_000,
    )
    OutboxEntry.objects.filter(pk=event.outbox_id).update(body=b"7".join(parts))
    return event


def replay_as_new(endpoint: Endpoint, *events, actor=OPERATOR, webhook_id="new") -> int:
    ids = [event.public_id for event in events]
    return replay(actor, endpoint, event_ids=ids, webhook_id=webhook_id).queued


def body_of(event: Event) -> bytes | None:
    return read_payloads("default", [event.pk])[event.pk].body


def test_copy_differs_only_in_id_and_replay_field(
    monkeypatch: pytest.MonkeyPatch,
):
    receiver = Receiver()
    monkeypatch.setattr(https, "transport", lambda: receiver)
    row, original = make_endpoint(), event_with_body({"price": 1.10, "text": 'é"id":"x"'})
    receiver.script(row, reply(500), reply(200))
    replay_as_new(row, original, actor=tenant(request_id="req_1"))
    inline.deliver([row.pk])
    Delivery.objects.update(due_at=timezone.now())
    inline.deliver([row.pk])
    copy = Event.objects.get(replay_of=original.pk)
    timestamp = format_timestamp(copy.recorded_at)
    expected = (
        f'{{"id":"{copy.public_id}","type":"order.paid","api_version":"2026-10-01",'
        f'"occurred_at":"{format_timestamp(original.occurred_at)}","tenant_id":"acme","identity_id":null,"sequence":7,'
        f'"data":{{"price":1.1,"text":"é\\"id\\":\\"x\\""}},"replay":{{"original_event_id":"{original.public_id}",'
        f'"replayed_at":"{timestamp}","request_id":"req_1"}}}}'
    )
    assert [request.body.decode() for request in receiver.requests] == [expected] * 2


def test_copy_does_not_duplicate_the_payload():
    """A replay of 4 MB bodies would otherwise write them again with every request."""
    row, original = make_endpoint(), event_with_body({"text": "x" * 9_000})
    for _ in range(3):
        replay_as_new(row, original)
        Delivery.objects.update(state=DELIVERED)
    copies = Event.objects.filter(replay_of=original.pk)
    sizes = [sum(len(str(value)) for value in values) for values in copies.values_list()]
    assert len(sizes) == 3
    assert max(sizes) < 1_000


def test_full_copy_from_version_0_1_0_is_readable():
    original = event_with_body({})
    whole = make_event(replay_of=original.pk)
    Event.objects.filter(pk=whole.pk).update(body=b"whole", outbox_alias=None, outbox_id=None)
    assert body_of(whole) == b"whole"


def test_copy_refers_to_its_original():
    original = event_with_body(
        {"price": 1.10, "big": 10**30, "text": 'é"id":"x"'}, identity_id="i", subject="s"
    )
    row = make_endpoint()
    old = make_delivery(row, original, state=DELIVERED)
    assert replay_as_new(row, original, actor=tenant(request_id="req_1")) == 1
    copy = Event.objects.get(replay_of=original.pk)
    body = json.loads(body_of(copy))
    marker = body.pop("replay")
    assert body.pop("id") == copy.public_id != original.public_id
    assert marker.pop("replayed_at")
    assert marker == {"original_event_id": original.public_id, "request_id": "req_1"}
    old_body = bytes(OutboxEntry.objects.get(pk=original.outbox_id).body)
    assert body == {name: value for name, value in json.loads(old_body).items() if name != "id"}
    same = (
        "type",
        "tenant_id",
        "partner_id",
        "identity_id",
        "subject",
        "occurred_at",
        "expires_at",
        "environment",
    )
    assert [getattr(copy, name) for name in same] == [getattr(original, name) for name in same]
    new = Delivery.objects.get(event=copy)
    assert (new.endpoint_id, new.state) == (row.pk, PENDING)
    old.refresh_from_db()
    assert old.state == DELIVERED


def test_other_body_bytes_are_unchanged():
    body = b'{"id":"evt_1","data":{"n":1.50,"e":1E5,"s":"\\u00e9"}}'
    envelope = build_replay_envelope(body, original_id="evt_1", id="evt_2", replay=b'{"n":1}')
    assert envelope == b'{"id":"evt_2","data":{"n":1.50,"e":1E5,"s":"\\u00e9"},"replay":{"n":1}}'
    for other in (b"{}", b'{"id":"evt_12"}', b'{"id":"evt_1"'):
        assert build_replay_envelope(other, original_id="evt_1", id="evt_2", replay=b"{}") is None


def test_a_copy_is_never_fanned_out_and_never_replayed():
    row, other = make_endpoint(), make_endpoint()
    original = event_with_body({})
    replay_as_new(row, original)
    copy = Event.objects.get(replay_of=original.pk)
    with open_cursor("default") as tx:
        assert not read_operational_events(tx, 1, exhausted=False)
    assert replay_as_new(row, copy) == replay_as_new(other, copy, webhook_id="same") == 0
    assert replay(OPERATOR, other, since=timezone.now() - DAY).queued == 1


def test_replay_creates_a_new_copy_unless_one_is_pending():
    row, original = make_endpoint(), event_with_body({})
    assert replay_as_new(row, original) == replay_as_new(row, original) == 1
    copy = Event.objects.get(replay_of=original.pk)
    assert Delivery.objects.count() == 1
    Delivery.objects.update(state=DELIVERED)
    assert replay_as_new(row, original) == 1
    assert Event.objects.filter(replay_of=original.pk).exclude(pk=copy.pk).count() == 1
    assert replay_as_new(make_endpoint(), original) == 1
    assert Event.objects.filter(replay_of=original.pk).count() == 3


def test_in_flight_copy_is_not_duplicated():
    row, original = make_endpoint(), event_with_body({})
    other = event_with_body({})
    replay_as_new(row, original, other)
    Delivery.objects.update(**leased())
    assert replay_as_new(row, original, other) == 0
    assert Delivery.objects.count() == 2


def test_the_policy_chooses_when_the_request_does_not():
    original = event_with_body({})
    replay_as_new(make_endpoint(policy="exponential"), original, webhook_id=None)
    replay_as_new(make_endpoint(policy="strict"), original, webhook_id=None)
    replay_as_new(make_endpoint(policy="exponential"), original, webhook_id="same")
    assert Event.objects.filter(replay_of=original.pk).count() == 1
    assert Delivery.objects.filter(event=original).count() == 2
    with pytest.raises(InvalidRequest) as caught:
        replay_as_new(make_endpoint(), original, webhook_id="other")
    assert [path for path, _ in caught.value.errors] == ["webhook_id"]


def test_status_filter_uses_the_originals():
    row = make_endpoint()
    for state in (EXHAUSTED, DELIVERED):
        make_delivery(row, event_with_body({}), state=state)
    assert replay(OPERATOR, row, since=timezone.now() - DAY, status="dead", webhook_id="new").queued == 1
    assert Event.objects.filter(replay_of__isnull=False).count() == 1


def test_copy_is_removed_with_its_original():
    row, original = make_endpoint(), event_with_body({})
    assert replay_as_new(row, original) == 1
    OutboxEntry.objects.all().delete()
    copy = Event.objects.get(replay_of=original.pk)
    assert body_of(copy) is None
    inline.deliver([row.pk])
    delivery = Delivery.objects.get()
    assert (delivery.state, delivery.last_error) == (DEAD_LETTERED, "event_unavailable")
    original.delete()
    assert body_of(copy) is None


@pytest.mark.django_db(databases=["default", "second"])
def test_the_original_may_be_in_another_database(network):
    network(OUTBOX_DATABASES=["default", "second"])
    row, original = make_endpoint(), event_with_body({"n": 1})
    entry = OutboxEntry.objects.get()
    there = OutboxEntry.objects.using("second").create(
        **{name: getattr(entry, name) for name in ("event_id", "type", "environment", "body", "occurred_at")}
    )
    entry.delete()
    Event.objects.update(outbox_alias="second", outbox_id=there.pk)
    assert replay_as_new(row, original) == 1
    copy = Event.objects.get(replay_of=original.pk)
    assert json.loads(body_of(copy) or b"")["data"] == {"n": 1}
    # An unreachable outbox is a temporary error, so the delivery is retried.
    Event.objects.filter(pk=original.pk).update(outbox_alias="away")
    assert read_payloads("default", [copy.pk, original.pk]) == {}
    assert Event.objects.filter(has_payload()).count() == 2


def test_copies_keep_the_order():
    row = make_endpoint(ordering="fifo", max_in_flight=1)
    events = [event_with_body({"n": n}) for n in range(5)]
    assert replay_as_new(row, *reversed(events)) == 5
    positions = Delivery.objects.order_by("position", "pk").values_list("event__replay_of", flat=True)
    assert list(positions) == [event.pk for event in events]


@pytest.mark.pg
@pytest.mark.django_db(transaction=True)
def test_concurrent_replays_create_one_copy_per_event():
    row, events = make_endpoint(), [event_with_body({}) for _ in range(3)]
    assert together(*[lambda: replay_as_new(row, *events)] * 10) == [3] * 10
    assert Event.objects.filter(replay_of__isnull=False).count() == 3
    assert Delivery.objects.count() == 3


def test_copies_for_other_endpoints_are_not_read(monkeypatch: pytest.MonkeyPatch):
    """Another actor, such as a former partner, may have created thousands of copies of each event."""
    event, row, read = make_event(), make_endpoint(), []
    for _ in range(15):
        assert replay_as_new(make_endpoint(), event) == 1
    real = Event.from_db.__func__
    counting = classmethod(lambda *args, **kwargs: read.append(1) or real(*args, **kwargs))
    monkeypatch.setattr(Event, "from_db", counting)
    assert replay_as_new(row, event) == 1
    assert len(read) < 10
