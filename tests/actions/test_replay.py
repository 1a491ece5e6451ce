"""Which events a replay selects, and how it changes their deliveries."""

from datetime import timedelta

import pytest
from django.utils import timezone

from tests.support.actions.builders import (
    OPERATOR,
    leased,
    make_delivery,
    make_endpoint,
    make_event,
    partner,
    tenant,
    together,
)
from tests.support.pipeline.driving import due_endpoint_ids
from webhooks_app.actions.deliveries import replay_selection
from webhooks_app.actions.deliveries.replay import replay
from webhooks_app.actions.deliveries.send_event import send_event
from webhooks_app.actions.endpoints.lifecycle import delete_endpoint, disable, pause
from webhooks_app.core.states import DELIVERED, EXHAUSTED, FINAL_STATES, PENDING
from webhooks_app.exceptions import Conflict, InvalidRequest, NotFound, PermissionDenied
from webhooks_app.models import AuditEntry, Delivery, Endpoint, Partner, PipelineLock, Tenant
from webhooks_app.pipeline.publisher import FAN_OUT

pytestmark = pytest.mark.django_db

DAY = timedelta(days=1)


def by_id(endpoint: Endpoint, *events, actor=OPERATOR) -> int:
    return replay(actor, endpoint, event_ids=[event.public_id for event in events]).queued


def replay_recent(endpoint: Endpoint, **values) -> int:
    return replay(OPERATOR, endpoint, **{"since": timezone.now() - 2 * DAY, **values}).queued


def test_skipped_ids_are_reported_with_reasons():
    row = make_endpoint(events=["order.*"])
    mine, copy = make_event(), make_event(replay_of=1)
    reasons = {
        "evt_mistyped": "event_not_found",
        "no id \x00": "event_not_found",
        make_event(tenant_id="other").public_id: "event_not_found",
        make_event(type="invoice.paid").public_id: "not_subscribed",
        make_event(age=31 * DAY).public_id: "event_unavailable",
        copy.public_id: "is_copy",
        make_delivery(row, **leased()).event.public_id: "delivery_in_flight",
    }
    done = replay(tenant(), row, event_ids=[*reasons, mine.public_id])
    assert done.queued == 1
    assert {each.event_id: each.reason for each in done.skipped} == reasons


@pytest.mark.parametrize("state", sorted(FINAL_STATES))
def test_finished_delivery_is_restarted(state):
    row = make_endpoint()
    old = make_delivery(row, state=state, attempts=13, step=12, deferrals=2, lapses=1, last_error="timeout")
    assert by_id(row, old.event, actor=tenant()) == 1
    new = Delivery.objects.get()
    assert (new.pk, new.state, new.attempts) == (old.pk, PENDING, 13)
    assert (new.step, new.deferrals, new.lapses, new.priority) == (0, 0, 0, Delivery.Priority.RETRY)
    assert new.finished_at is None
    assert new.due_at <= timezone.now()
    assert new.started_at == new.due_at
    assert new.first_delivered_at == old.first_delivered_at


def test_ordered_deliveries_get_new_positions_in_event_order():
    row = make_endpoint(ordering="fifo", max_in_flight=1)
    events = [make_event() for _ in range(4)]
    for event in reversed(events[1:]):
        make_delivery(row, event, state=EXHAUSTED, lane="", priority=Delivery.Priority.ORDERED)
    PipelineLock.objects.create(name="position", value=7)
    assert by_id(row, *events) == 4
    positions = dict(Delivery.objects.values_list("event_id", "position"))
    assert positions[events[0].pk] > 7
    assert sorted(positions, key=positions.get) == [event.pk for event in events]


def test_never_queued_event_gets_a_delivery():
    event = make_event(expires_at=timezone.now() + DAY)
    row = make_endpoint()
    assert by_id(row, event) == 1
    new = Delivery.objects.get()
    assert (new.endpoint_id, new.event_id, new.state, new.attempts) == (row.pk, event.pk, PENDING, 0)
    assert (new.occurred_at, new.expires_at) == (event.occurred_at, event.expires_at)
    assert new.priority == Delivery.Priority.RETRY


def test_pending_delivery_restarts_its_schedule():
    row = make_endpoint()
    waiting = make_delivery(row, due_at=timezone.now() + DAY, step=5, attempts=5, position=3)
    assert by_id(row, waiting.event) == 1
    waiting.refresh_from_db()
    assert waiting.due_at <= timezone.now()
    assert (waiting.step, waiting.attempts, waiting.position) == (0, 5, 3)
    assert waiting.started_at > waiting.created_at


def test_in_flight_delivery_is_unchanged():
    row = make_endpoint()
    sending = make_delivery(row, **leased())
    dead = make_delivery(row, state=EXHAUSTED)
    assert by_id(row, sending.event, dead.event) == 1
    assert Delivery.objects.get(pk=sending.pk).lease_token == sending.lease_token
    assert Delivery.objects.get(pk=sending.pk).due_at == sending.due_at


def test_expired_lease_is_not_in_flight():
    row = make_endpoint()
    expired = make_delivery(row, **leased(timezone.now() - DAY))
    assert by_id(row, expired.event) == 1


def test_time_range_uses_occurred_at_and_excludes_its_end():
    row, now = make_endpoint(), timezone.now()
    old, edge, inside, end = (make_event(age=hours * timedelta(hours=1)) for hours in (30, 20, 10, 5))
    assert replay(OPERATOR, row, since=edge.occurred_at, until=end.occurred_at).queued == 2
    assert set(Delivery.objects.values_list("event_id", flat=True)) == {edge.pk, inside.pk}
    assert replay(OPERATOR, row, since=now - 2 * DAY).queued == 4
    assert Delivery.objects.filter(event=old).exists()


def deliveries_of_all_kinds(row: Endpoint) -> dict[str, Delivery]:
    return {
        "dead": make_delivery(row, state=EXHAUSTED, attempts=13, last_error="timeout"),
        "succeeded": make_delivery(row, state=DELIVERED),
        "failed": make_delivery(row, attempts=2, last_error="timeout", due_at=timezone.now() + DAY),
        "new": make_delivery(row),
        "replayed and dead": make_delivery(
            row, state=EXHAUSTED, attempts=14, first_delivered_at=timezone.now()
        ),
    }


@pytest.mark.parametrize(
    ("status", "names"),
    [("dead", {"dead"}), ("failed", {"failed"}), ("succeeded", {"succeeded", "replayed and dead"})],
)
def test_status_filters_by_delivery_outcome(status, names):
    row = make_endpoint()
    kinds = deliveries_of_all_kinds(row)
    make_event()
    make_delivery(make_endpoint(), state=EXHAUSTED)
    before = dict(Delivery.objects.values_list("pk", "due_at"))
    assert replay_recent(row, status=status) == len(names)
    changed = {pk for pk, due_at in Delivery.objects.values_list("pk", "due_at") if due_at != before[pk]}
    assert changed == {kinds[name].pk for name in names}


def test_default_status_selects_the_whole_range():
    row = make_endpoint()
    deliveries_of_all_kinds(row)
    make_event()
    assert replay_recent(row) == 6


def test_other_owners_events_are_silently_skipped():
    Tenant.objects.create(id="ours", partner=Partner.objects.create(id="umbrella"))
    mine, theirs = make_event(), make_event(tenant_id="other")
    ours = make_event(tenant_id="ours", partner_id="umbrella")
    unowned = make_event(tenant_id=None)
    everything = (mine, theirs, ours, unowned)
    assert by_id(make_endpoint(), *everything, actor=tenant()) == 1
    assert by_id(make_endpoint(partner_id="umbrella"), *everything, actor=partner()) == 1
    assert by_id(make_endpoint(tenant_id=None), *everything) == 4
    assert by_id(make_endpoint(), theirs) == 0
    assert replay_recent(make_endpoint()) == 1


def test_endpoint_filters_apply():
    paid = make_event(identity_id="a")
    make_event(type="orders.paid")
    make_event(type="invoice.paid")
    test = make_event(environment="test")
    assert replay_recent(make_endpoint(events=["order.*"])) == 1
    assert replay_recent(make_endpoint(events=["order.paid", "invoice.*"])) == 2
    assert replay_recent(make_endpoint(events=[])) == 0
    assert replay_recent(make_endpoint(identity_ids=["a", "b"])) == 1
    assert replay_recent(make_endpoint(identity_ids=[])) == 0
    assert by_id(make_endpoint(identity_ids=["b"]), paid) == 0
    assert by_id(make_endpoint(), test) == 0


def test_tests_pings_and_events_about_the_endpoint_are_not_replayed():
    row, other = make_endpoint(partner_id="umbrella"), make_endpoint(partner_id="umbrella")
    common = {"tenant_id": None, "partner_id": "umbrella"}
    test = make_event(type="webhook.test", **common)
    ping = make_event(type="webhook.ping", **common)
    disabled = make_event(type="webhook.disabled", about_endpoint_id=row.pk, **common)
    assert by_id(row, test, ping, disabled) == 0
    assert by_id(other, test, ping, disabled) == 1


@pytest.mark.parametrize(("days", "queued"), [(29.9, 1), (30.1, 0)])
def test_retention_is_measured_from_occurred_at(days, queued):
    row = make_endpoint()
    delivery = make_delivery(row, make_event(age=days * DAY), state=EXHAUSTED)
    assert by_id(row, delivery.event) == queued
    assert replay(OPERATOR, row, since=timezone.now() - 400 * DAY).queued == queued


@pytest.mark.parametrize(("own", "days", "queued"), [(5, 4.9, 1), (5, 5.1, 0), (90, 80, 1), (None, 29, 1)])
def test_a_tenant_may_have_its_own_retention(own, days, queued):
    Tenant.objects.create(id="acme", retention_days=own)
    assert by_id(make_endpoint(), make_event(age=days * DAY)) == queued


def test_an_events_own_tenant_may_shorten_the_window_and_not_lengthen_it():
    Tenant.objects.create(id="short", retention_days=5)
    Tenant.objects.create(id="long", retention_days=90)
    platform = make_endpoint(tenant_id=None)
    assert by_id(platform, make_event(tenant_id="short", age=6 * DAY)) == 0
    assert by_id(platform, make_event(tenant_id="long", age=31 * DAY)) == 0


def test_an_expired_event_is_not_queued():
    assert by_id(make_endpoint(), make_event(expires_at=timezone.now() - DAY)) == 0


def test_unknown_ids_are_silently_skipped():
    row, event = make_endpoint(), make_event()
    ids = ["evt_unknown", "a\x00b", "\ud800", "", "x" * 400]
    assert replay(OPERATOR, row, event_ids=[*ids, event.public_id]).queued == 1
    assert replay(OPERATOR, row, event_ids=ids).queued == 0


@pytest.mark.parametrize(
    ("values", "path"),
    [
        ({}, "event_ids"),
        ({"event_ids": ["a"], "since": timezone.now()}, "event_ids"),
        ({"event_ids": []}, "event_ids"),
        ({"event_ids": "evt_1"}, "event_ids"),
        ({"event_ids": [1]}, "event_ids"),
        ({"event_ids": ["a", "a"]}, "event_ids"),
        ({"event_ids": [f"evt_{n}" for n in range(101)]}, "event_ids"),
        ({"event_ids": ["a"], "status": "dead"}, "status"),
        ({"event_ids": ["a"], "until": timezone.now()}, "until"),
        ({"since": "yesterday"}, "since"),
        ({"since": timezone.now().replace(tzinfo=None)}, "since"),
        ({"since": timezone.now(), "until": timezone.now() - DAY}, "until"),
        ({"since": timezone.now(), "status": "lost"}, "status"),
    ],
)
def test_invalid_requests_are_rejected(values, path):
    with pytest.raises(InvalidRequest) as caught:
        replay(OPERATOR, make_endpoint(), **values)
    assert [each for each, _ in caught.value.errors] == [path]


def test_too_many_events_require_a_narrower_range(monkeypatch):
    monkeypatch.setattr(replay_selection, "MAX_EVENTS", 3)
    row = make_endpoint()
    for _ in range(3):
        make_event()
    assert replay_recent(row) == 3
    make_event()
    with pytest.raises(InvalidRequest, match="narrower window"):
        replay_recent(row)


def test_disabled_endpoint_is_rejected_and_paused_endpoint_holds_deliveries():
    row, event = make_endpoint(), make_event()
    pause(OPERATOR, row)
    assert by_id(row, event) == 1
    disable(OPERATOR, row)
    with pytest.raises(Conflict) as caught:
        by_id(row, event)
    assert caught.value.code == "webhook_disabled"


def test_workers_are_woken_after_commit(wakes, django_capture_on_commit_callbacks):
    row, event = make_endpoint(), make_event()
    with django_capture_on_commit_callbacks(execute=True):
        by_id(row, event)
    assert (set(wakes), due_endpoint_ids()) == ({FAN_OUT}, [row.pk])


def test_action_is_audited():
    row, event = make_endpoint(), make_event()
    by_id(row, event)
    assert AuditEntry.objects.latest("id").details == {"queued": 1, "asked": 1}
    replay_recent(row, status="dead")
    details = AuditEntry.objects.latest("id").details
    assert (details["queued"], details["status"], set(details)) == (0, "dead", {"queued", "status", "since"})


def test_out_of_scope_and_deleted_endpoints_are_not_found():
    row, event = make_endpoint(), make_event()
    with pytest.raises(NotFound):
        by_id(row, event, actor=tenant("other"))
    delete_endpoint(OPERATOR, row)
    with pytest.raises(NotFound):
        by_id(row, event)


def test_permission_is_required():
    with pytest.raises(PermissionDenied):
        by_id(make_endpoint(), make_event(), actor=tenant(permissions=frozenset({"webhooks:read"})))


@pytest.mark.pg
@pytest.mark.django_db(transaction=True)
def test_concurrent_requests_send_an_unsent_event_once():
    row = make_endpoint()
    event = make_event()
    assert sum(together(*[lambda: send_event(OPERATOR, row, event).queued] * 10)) == 1
    assert Delivery.objects.count() == 1


@pytest.mark.pg
@pytest.mark.django_db(transaction=True)
def test_concurrent_replays_queue_each_event_once():
    row = make_endpoint(ordering="fifo", max_in_flight=1)
    events = [make_event() for _ in range(20)]
    for event in events[:10]:
        make_delivery(row, event, state=EXHAUSTED, lane="", priority=Delivery.Priority.ORDERED)
    results = together(*[lambda: by_id(row, *events)] * 10)
    assert results == [20] * 10
    positions = list(Delivery.objects.values_list("position", flat=True))
    assert len(positions) == len(set(positions)) == 20
