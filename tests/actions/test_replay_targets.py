"""Replays with another target, an open circuit breaker, ordering groups or in-flight deliveries."""

from datetime import timedelta

import pytest
from django.utils import timezone

from tests.support.actions.builders import OPERATOR, leased, make_delivery, make_endpoint, make_event, tenant
from webhooks_app.actions.deliveries import replay as replay_module
from webhooks_app.actions.deliveries.replay import replay
from webhooks_app.actions.endpoints.lifecycle import disable
from webhooks_app.core.states import DELIVERED, EXHAUSTED, PENDING
from webhooks_app.exceptions import Conflict, InvalidRequest, NotFound
from webhooks_app.models import AuditEntry, Delivery, Endpoint, EndpointState

pytestmark = pytest.mark.django_db

DAY = timedelta(days=1)
OPEN, HALF_OPEN = EndpointState.Breaker.OPEN, EndpointState.Breaker.HALF_OPEN


def by_id(endpoint: Endpoint, *events, actor=OPERATOR, **values) -> int:
    return replay(actor, endpoint, event_ids=[event.public_id for event in events], **values).queued


def ordered(ordering: str, **values) -> Endpoint:
    row = make_endpoint(**values)
    Endpoint.objects.filter(pk=row.pk).update(ordering=ordering)
    return row


def test_another_endpoint_gets_the_events():
    old, new, events = make_endpoint(), make_endpoint(), [make_event() for _ in range(3)]
    for event in events:
        make_delivery(old, event, state=DELIVERED)
    before = list(Delivery.objects.filter(endpoint=old).values())
    assert by_id(old, *events, to=new, actor=tenant()) == 3
    created = Delivery.objects.filter(endpoint=new, state=PENDING)
    assert set(created.values_list("event_id", flat=True)) == {event.pk for event in events}
    assert list(Delivery.objects.filter(endpoint=old).values()) == before
    entry = AuditEntry.objects.latest("id")
    assert (entry.target_id, entry.details["from"]) == (new.public_id, old.public_id)


def test_target_scope_and_filters_apply():
    old = make_endpoint(events=["order.*"])
    mine, theirs, invoice = make_event(), make_event(tenant_id="other"), make_event(type="invoice.sent")
    assert by_id(old, mine, theirs, invoice, to=make_endpoint(events=["invoice.*"])) == 1
    assert by_id(old, mine, theirs, to=make_endpoint(tenant_id="other")) == 1


def test_status_filter_uses_the_source_endpoint():
    old, new = make_endpoint(), make_endpoint()
    make_delivery(old, state=EXHAUSTED, attempts=13, last_error="timeout")
    make_delivery(old, state=DELIVERED)
    make_delivery(new, state=EXHAUSTED, attempts=13)
    since = timezone.now() - DAY
    assert replay(OPERATOR, old, since=since, status="dead", to=new).queued == 1
    assert Delivery.objects.filter(endpoint=new, state=PENDING).count() == 1


def test_target_must_be_visible_undeleted_and_in_the_same_environment():
    old, event = make_endpoint(), make_event()
    with pytest.raises(NotFound) as caught:
        by_id(old, event, to=make_endpoint(tenant_id="other"), actor=tenant())
    assert caught.value.code == "webhook_not_found"
    with pytest.raises(NotFound):
        by_id(make_endpoint(tenant_id="other"), event, to=old, actor=tenant())
    with pytest.raises(InvalidRequest) as rejected:
        by_id(old, event, to=make_endpoint(environment="test"))
    assert [path for path, _ in rejected.value.errors] == ["to"]
    off = disable(OPERATOR, make_endpoint())
    with pytest.raises(Conflict) as closed:
        by_id(old, event, to=off)
    assert closed.value.code == "webhook_disabled"
    assert by_id(off, event, to=old) == 1


@pytest.mark.parametrize("breaker", [OPEN, HALF_OPEN])
@pytest.mark.parametrize(("policy", "queued"), [("exponential", None), ("strict", 1), ("standard", 1)])
def test_policy_decides_whether_an_open_breaker_rejects_a_replay(policy, queued, breaker):
    row, event = make_endpoint(policy=policy), make_event()
    EndpointState.objects.filter(pk=row.pk).update(breaker=breaker)
    if queued:
        assert by_id(row, event) == queued
        return
    with pytest.raises(Conflict) as caught:
        by_id(row, event)
    assert caught.value.code == "breaker_open"
    assert not Delivery.objects.exists()


def test_in_flight_delivery_conflicts_individually_and_is_skipped_in_bulk():
    row = make_endpoint()
    one, two = make_delivery(row, **leased()), make_delivery(row, state=EXHAUSTED, **leased())
    for sending in (one, two):
        with pytest.raises(Conflict) as caught:
            by_id(row, sending.event)
        assert caught.value.code == "delivery_in_flight"
    assert by_id(row, one.event, two.event) == 0
    assert Delivery.objects.get(pk=two.pk).state == EXHAUSTED


def test_large_replay_has_bulk_priority(monkeypatch):
    monkeypatch.setattr(replay_module, "MAX_RETRY_PRIORITY_EVENTS", 2)
    row, events = make_endpoint(), [make_event() for _ in range(3)]
    assert by_id(row, *events) == 3
    assert set(Delivery.objects.values_list("priority", flat=True)) == {Delivery.Priority.BULK}


def test_fifo_ordering_groups():
    row = ordered("fifo")
    events = [make_event() for _ in range(3)]
    make_delivery(row, events[1], state=EXHAUSTED, priority=Delivery.Priority.LIVE)
    assert by_id(row, *events) == 3
    rows = Delivery.objects.order_by("position", "pk")
    assert [each.event_id for each in rows] == [event.pk for event in events]
    assert {(each.lane, each.priority) for each in rows} == {("", Delivery.Priority.ORDERED)}


def test_subject_ordering_groups_with_and_without_an_owner():
    row = ordered("subject")
    owned = [make_event(owner_kind="order", owner_id=owner) for owner in ("1", "2", "1")]
    loose = make_event()
    assert by_id(row, *owned, loose) == 4
    lanes = dict(Delivery.objects.values_list("event_id", "lane"))
    assert lanes[owned[0].pk] == lanes[owned[2].pk] != lanes[owned[1].pk]
    assert lanes[loose.pk] is None
    assert Delivery.objects.get(event=loose).priority == Delivery.Priority.RETRY
    assert Delivery.objects.get(event=owned[0]).priority == Delivery.Priority.ORDERED


def test_delivery_leaves_its_group_when_ordering_is_turned_off():
    row = make_endpoint()
    old = make_delivery(row, state=EXHAUSTED, lane="", priority=Delivery.Priority.ORDERED)
    assert by_id(row, old.event) == 1
    old.refresh_from_db()
    assert (old.lane, old.priority) == (None, Delivery.Priority.RETRY)


def test_only_the_first_delivery_of_an_ordering_group_becomes_due():
    row = ordered("subject")
    events = [make_event(owner_kind="order", owner_id="1") for _ in range(2)]
    values = {"lane": "-5:order1:1", "priority": Delivery.Priority.ORDERED}
    head = make_delivery(
        row, events[0], position=1, step=3, attempts=3, due_at=timezone.now() + DAY, **values
    )
    descheduled = make_delivery(row, events[1], position=2, **values)
    Delivery.objects.filter(pk=descheduled.pk).update(due_at=None)
    assert by_id(row, *events) == 2
    head.refresh_from_db()
    descheduled.refresh_from_db()
    assert head.due_at <= timezone.now()
    assert (head.position, descheduled.position, descheduled.due_at) == (1, 2, None)
