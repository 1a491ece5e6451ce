"""Events with `deliver_at` are sent at that time, never earlier, and can be canceled until then."""

from datetime import UTC, datetime

import pytest
from django.db import transaction

from tests.support.pipeline.delays import OPERATOR, account_of, later, outcomes
from tests.support.pipeline.driving import (
    ALIAS,
    attempt,
    check_invariants,
    claim,
    committed_in_both,
    in_threads,
    send,
    tick,
)
from tests.support.pipeline.factories import EndpointFactory, TenantFactory, emit_for
from tests.support.pipeline.receiver import reply
from webhooks_app import cancel_event, emit
from webhooks_app.actions.deliveries import replay as replays
from webhooks_app.actions.deliveries.attempt import resend
from webhooks_app.actions.deliveries.cancel import cancel
from webhooks_app.actions.deliveries.missed import list_missed_events
from webhooks_app.actions.deliveries.replay import replay
from webhooks_app.actions.endpoints.lifecycle import disable, enable
from webhooks_app.actions.jobs.recover import recover
from webhooks_app.actions.jobs.retry_now import make_retries_due
from webhooks_app.actions.retention.prune import prune
from webhooks_app.db.transactions import db_now
from webhooks_app.exceptions import Conflict, InvalidEvent, NotFound
from webhooks_app.models import Delivery, EndpointState, Event, OutboxEntry
from webhooks_app.ops.undelivered.backlog import find_oldest_due
from webhooks_app.ops.undelivered.stalls import find_stalls
from webhooks_app.ops.undelivered.totals import count_undelivered
from webhooks_app.pipeline.fan_out import batch
from webhooks_app.pipeline.statistics.totals import DEAD, LATENCIES, SWEEP_REPAIRS, read_totals
from webhooks_app.testing import captured_events
from webhooks_app.worker import inline
from webhooks_app.worker.jobs import run_jobs

pytestmark = [committed_in_both, pytest.mark.usefixtures("wait")]
CANCELLED = [("cancelled", "event_cancelled")]


@pytest.fixture(params=["default", "second"])
def outbox(request, configure):
    configure(OUTBOX_DATABASES=["default", "second"])
    return request.param


def delay(endpoint, **values):
    (ref,) = emit_for(endpoint, **{"deliver_at": later(hours=2), **values})
    return ref.id


@pytest.mark.parametrize("ordering", ["none", "fifo", "subject"])
def test_event_waits_without_holding_up_others(receiver, wait, outbox, ordering):
    endpoint = EndpointFactory(ordering=ordering)
    values = {"owner": ("order", "1"), "using": outbox}
    second = delay(endpoint, deliver_at=later(hours=2, seconds=30), **values)
    first = delay(endpoint, **values)
    (live,) = emit_for(endpoint, **values)
    wait(seconds=0)
    wait(minutes=119)
    assert receiver.ids() == [live.id]
    wait(minutes=2)
    assert receiver.ids() == [live.id, first, second]
    check_invariants()


def test_invalid_times():
    TenantFactory(id="short", retention_days=2)
    for values, path in [
        ({"deliver_at": later(hours=1).replace(tzinfo=None)}, "deliver_at"),
        ({"deliver_at": "tomorrow"}, "deliver_at"),
        ({"deliver_at": datetime.max.replace(tzinfo=UTC)}, "deliver_at"),
        ({"deliver_at": later(days=2, seconds=60)}, "deliver_at"),
        ({"deliver_at": later(hours=13), "occurred_at": later(hours=-36)}, "deliver_at"),
        ({"deliver_at": later(hours=2), "expires_at": later(hours=1)}, "expires_at"),
    ]:
        with pytest.raises(InvalidEvent) as caught:
            emit_for("short", **values)
        assert caught.value.path == f"/0/{path}"
    assert not OutboxEntry.objects.exists()
    assert emit_for("other", deliver_at=later(days=3))[0].created


def test_longer_retention_of_a_tenant_does_not_allow_a_time_that_other_endpoints_never_reach(receiver, wait):
    TenantFactory(id="a", retention_days=90)
    EndpointFactory(tenant_id=None)
    with pytest.raises(InvalidEvent, match="less than 30 days"):
        emit_for("a", deliver_at=later(days=40))
    (ref,) = emit_for("a", deliver_at=later(days=29))
    wait(seconds=0)
    wait(days=29, seconds=1)
    assert receiver.ids() == [ref.id]


def test_past_time_has_no_effect(receiver):
    event_id = delay(EndpointFactory(tenant_id="a"), deliver_at=later(days=-400))
    assert cancel_event(event_id, tenant="a") is False
    inline.run()
    assert receiver.ids() == [event_id]


@pytest.mark.parametrize("ordering", ["none", "fifo"])
def test_deadlines_and_latency_start_at_the_time(receiver, wait, ordering):
    endpoint = EndpointFactory(ordering=ordering, policy_overrides={"time_to_live": 600, "waits": [60]})
    receiver.script(endpoint, reply(503))
    event_id = delay(endpoint, deliver_at=later(days=10))
    wait(seconds=0)
    wait(days=10)
    wait(seconds=100)
    assert receiver.ids() == [event_id] * 2
    (latency_ms,) = [
        count
        for (name, label), count in read_totals().items()
        if name == LATENCIES["failed"] and label.endswith(":sum")
    ]
    assert 100_000 <= latency_ms < 600_000


def test_waiting_is_no_backlog_but_being_overdue_is(clock, wait):
    endpoint = EndpointFactory()
    delay(endpoint)
    wait(seconds=0)
    clock.advance(hours=1)
    tick()
    now, account = db_now(ALIAS), account_of(endpoint)
    assert (account.pending, account.missed, account.backlog_seconds, account.reason) == (0, 0, 0, None)
    assert (count_undelivered(now)[:3], find_stalls(now)) == ((0, 0, 0), [])
    assert find_oldest_due(now) is None
    assert not read_totals()[SWEEP_REPAIRS, ""]
    clock.advance(hours=2)
    account = account_of(endpoint)
    assert (account.waiting, count_undelivered(db_now(ALIAS)).waiting) == (1, 1)
    assert account.stall.since == account.oldest_at == Event.objects.get().deliver_at


def test_waiting_event_does_not_hide_a_stall(clock, wait):
    endpoint = EndpointFactory(ordering="fifo")
    delay(endpoint, deliver_at=later(days=2))
    (live,) = emit_for(endpoint)
    inline.fan_out()
    Delivery.objects.filter(event__public_id=live.id).update(due_at=None)
    wait(hours=1)
    assert [stall.endpoint for stall in find_stalls(db_now(ALIAS))] == [endpoint]
    assert account_of(endpoint).stall
    Delivery.objects.filter(event__public_id=live.id).delete()
    EndpointState.objects.update(blocked_at=later(hours=-1))
    assert find_stalls(db_now(ALIAS)) == []


def recover_all(endpoint):
    recover(OPERATOR, endpoint, since=later(days=-1))
    run_jobs()


def retry_now(endpoint, _):
    with transaction.atomic():
        make_retries_due(OPERATOR, endpoint)


def resend_one(_, event_id):
    with pytest.raises(Conflict) as caught:
        resend(OPERATOR, Delivery.objects.get())
    assert caught.value.code == "event_delayed"


def cancel_and_replay(endpoint, event_id):
    cancel(OPERATOR, Delivery.objects.get())
    replay(OPERATOR, endpoint, event_ids=[event_id])


def disable_and_enable(endpoint, _):
    disable(OPERATOR, endpoint)
    inline.run()
    enable(OPERATOR, endpoint)


def probe(endpoint, _):
    EndpointState.objects.update(breaker="open", breaker_at=later(hours=-1), probe_at=later(hours=-1))
    attempt(endpoint)


def expire_lease(*_):
    claims = {"0" * 32: (later(minutes=-1).timestamp(), 1)}
    EndpointState.objects.update(claims=claims, next_at=later(minutes=-1))


@pytest.mark.parametrize(
    "action",
    [
        lambda endpoint, _: recover_all(endpoint),
        lambda endpoint, event_id: replay(OPERATOR, endpoint, event_ids=[event_id], webhook_id="same"),
        *(retry_now, resend_one, cancel_and_replay, disable_and_enable, probe, expire_lease),
    ],
)
def test_nothing_sends_it_early(receiver, wait, action):
    endpoint = EndpointFactory()
    event_id = delay(endpoint)
    wait(seconds=0)
    action(endpoint, event_id)
    wait(hours=1)
    assert event_id not in receiver.ids()
    wait(hours=1)
    assert receiver.ids().count(event_id) == 1


def test_event_emitted_while_disabled_is_recovered_on_time(receiver, wait):
    endpoint = EndpointFactory(ordering="fifo")
    disable(OPERATOR, endpoint)
    event_id, cancelled_id = delay(endpoint), delay(endpoint)
    wait(seconds=1)
    cancel_event(cancelled_id, tenant=endpoint.tenant_id)
    wait(seconds=1)
    assert account_of(endpoint).missed == 1
    enable(OPERATOR, endpoint)
    recover_all(endpoint)
    wait(hours=1)
    assert (receiver.ids(), account_of(endpoint).missed) == ([], 0)
    wait(hours=1)
    assert receiver.ids() == [event_id]


@pytest.mark.parametrize("moment", ["before", "during", "after"])
def test_cancel(receiver, wait, monkeypatch, outbox, moment):
    endpoint = EndpointFactory(tenant_id="a")
    event_id = delay(endpoint, using=outbox)
    write_events = batch.write_events

    def cancel_and_write(*arguments):
        cancel_event(event_id, tenant="a", using=outbox)
        write_events(*arguments)

    if moment == "during":
        monkeypatch.setattr(batch, "write_events", cancel_and_write)
    if moment != "before":
        wait(seconds=0)
    assert cancel_event(event_id, tenant="a", using=outbox) is True
    wait(seconds=0)
    assert outcomes(event_id) == ([] if moment == "before" else CANCELLED)
    wait(hours=3)
    assert cancel_event(event_id, tenant="a", using=outbox) is True
    recover_all(endpoint)
    assert replay(OPERATOR, endpoint, event_ids=[event_id]).queued == 0
    wait(seconds=1)
    assert (receiver.ids(), list_missed_events(OPERATOR, endpoint).rows) == ([], [])
    assert (account_of(endpoint).missed, read_totals()[DEAD, ""]) == (0, 0)
    prune(now=later(days=400))
    assert (Event.objects.count(), OutboxEntry.objects.using(outbox).count()) == (0, 0)


@pytest.mark.pg
def test_cancel_reaches_an_endpoint_that_a_lease_has_locked(wait):
    event_id = delay(EndpointFactory(tenant_id="a"), deliver_at=later(days=10))
    wait(seconds=0)
    cancel_event(event_id, tenant="a")
    with transaction.atomic():
        EndpointState.objects.select_for_update(no_key=True).get()
        in_threads(inline.fan_out)
    wait(seconds=1)
    assert outcomes(event_id) == CANCELLED
    check_invariants()


def test_cancel_reaches_replay_copies(receiver, wait):
    endpoint = EndpointFactory(tenant_id="a")
    event_id = delay(endpoint)
    wait(seconds=0)
    replay(OPERATOR, endpoint, event_ids=[event_id], webhook_id="new")
    wait(hours=1)
    cancel_event(event_id, tenant="a")
    wait(hours=2)
    assert receiver.ids() == []
    assert list(Delivery.objects.values_list("state", "last_error")) == CANCELLED * 2


@pytest.mark.parametrize("ordering", ["none", "fifo"])
@pytest.mark.parametrize("webhook_id", ["same", "new"])
@pytest.mark.parametrize("hours", [0, 3], ids=["before the time", "after the time"])
def test_cancel_during_a_replay(receiver, wait, monkeypatch, ordering, webhook_id, hours):
    endpoint = EndpointFactory(tenant_id="a", ordering=ordering)
    event_id = delay(endpoint)
    wait(seconds=0)
    find_events = replays._find_events

    def find_and_cancel(*arguments):
        found = find_events(*arguments)
        cancel_event(event_id, tenant="a")
        wait(hours=hours)
        return found

    monkeypatch.setattr(replays, "_find_events", find_and_cancel)
    replay(OPERATOR, endpoint, event_ids=[event_id], webhook_id=webhook_id)
    wait(hours=2)
    (live,) = emit_for(endpoint)
    wait(seconds=11)
    wait(minutes=30)
    assert receiver.ids() == [live.id]
    assert set(Delivery.objects.values_list("state", "last_error")) == {*CANCELLED, ("delivered", "")}
    assert find_stalls(db_now(ALIAS)) == []
    check_invariants()


def test_cancel_rolls_back_with_the_caller(receiver, wait, outbox):
    event_id = delay(EndpointFactory(tenant_id="a"), using=outbox)
    wait(seconds=0)
    with transaction.atomic(using=outbox):
        cancel_event(event_id, tenant="a", using=outbox)
        transaction.set_rollback(True, using=outbox)
    wait(hours=2)
    assert receiver.ids() == [event_id]
    assert cancel_event(event_id, tenant="a", using=outbox) is False


@pytest.mark.parametrize("is_in_flight", [False, True])
def test_cancel_holds_if_a_lease_comes_before_the_fan_out(receiver, clock, wait, outbox, is_in_flight):
    endpoint = EndpointFactory(tenant_id="a", ordering="fifo")
    event_id = delay(endpoint, using=outbox)
    wait(seconds=0)
    cancel_event(event_id, tenant="a", using=outbox)
    clock.advance(hours=2)
    record = send(claim(endpoint))
    if is_in_flight:
        inline.fan_out()
    record()
    (live,) = emit_for(endpoint)
    wait(seconds=11)
    assert (receiver.ids(), outcomes(event_id)) == ([live.id], CANCELLED)


def test_cancel_is_limited_to_the_tenant_and_environment(receiver, wait):
    ids = {tenant: delay(EndpointFactory(tenant_id=tenant), event_id="reminder-1") for tenant in "ab"}
    for scope in ({}, {"tenant": "c"}, {"tenant": "a", "environment": "test"}):
        with pytest.raises(NotFound):
            cancel_event("reminder-1", **scope)
    assert cancel_event("reminder-1", tenant="b")
    wait(seconds=0)
    wait(hours=2)
    assert receiver.ids() == [ids["a"]]


def test_pruning_keeps_a_waiting_event(receiver, wait):
    TenantFactory(id="a", retention_days=3)
    event_id = delay(EndpointFactory(tenant_id="a"), deliver_at=later(hours=71))
    wait(seconds=0)
    wait(hours=70)
    prune()
    wait(hours=1)
    assert receiver.ids() == [event_id]


def test_captured_events(receiver, wait):
    EndpointFactory(tenant_id="a")
    deliver_at = later(hours=1)
    with captured_events() as events, transaction.atomic():
        refs = [emit("order.paid", {}, tenant="a", deliver_at=deliver_at) for _ in range(2)]
        cancel_event(refs[1].id, tenant="a")
    assert [(event.deliver_at, event.cancelled) for event in events] == [
        (deliver_at, False),
        (deliver_at, True),
    ]
    wait(hours=2)
    assert receiver.ids() == []
