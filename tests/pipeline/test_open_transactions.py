"""A transaction that stays open delays only the endpoint that it changes, and hides no delivery."""

import re
import threading
import time
from collections.abc import Callable
from contextlib import nullcontext
from datetime import timedelta
from pathlib import Path

import pytest
from django.db import connection, transaction
from django.utils import timezone

from tests.support.actions.builders import OPERATOR, wait_for_a_blocked_session
from tests.support.pipeline.driving import ALIAS, claim, committed, in_threads, send, waiting
from tests.support.pipeline.factories import EndpointFactory, TenantFactory, emit_for
from tests.support.pipeline.receiver import Receiver, reply
from tests.support.timeouts import TIMEOUT_SECONDS
from webhooks_app import endpoints
from webhooks_app.actions.deliveries.attempt import resend
from webhooks_app.actions.deliveries.cancel import cancel
from webhooks_app.actions.jobs.job import cancel_job
from webhooks_app.actions.retention.prune import prune
from webhooks_app.db.dialect import postgresql
from webhooks_app.db.locks import add_to_lock_value
from webhooks_app.models import DeferredPoll, Delivery, Endpoint, EndpointState, Job, OutboxEntry, Tenant
from webhooks_app.pipeline.deliveries import ordering
from webhooks_app.pipeline.fan_out import write
from webhooks_app.pipeline.sending.in_flight import ResultsNotRecordedError
from webhooks_app.pipeline.statistics.totals import SWEEP_REPAIRS, read_totals
from webhooks_app.worker import inline, polling, sweep

pytestmark = [committed, pytest.mark.pg]

FIFO = {"ordering": "fifo", "max_in_flight": 1}
SHARED_HOST = "https://hooks.customer.com"


def emit_ids(tenant: str | Endpoint, count: int = 1, **values: object) -> list[str]:
    return [event.id for event in emit_for(tenant, count, **values)]


def elsewhere(function: Callable[[], object]):
    """Run a function on another connection."""
    return in_threads(function)[0]


def work() -> None:
    """Do what a worker does, on another connection."""
    elsewhere(lambda: (sweep.run_sweep(ALIAS), inline.run()))


def count_repairs() -> int:
    return read_totals()[SWEEP_REPAIRS, ""]


def suspend_tenant(endpoint: Endpoint, old: Delivery, pending: Delivery) -> None:
    tenant = Tenant.objects.get(pk=endpoint.tenant_id)
    tenant.suspended_at = timezone.now()
    tenant.save()


ACTIONS = {
    "replay": lambda endpoint, old, pending: endpoints.replay(endpoint, [old.event.public_id]),
    "replay copy": lambda endpoint, old, pending: endpoints.replay(
        endpoint, [old.event.public_id], webhook_id="new"
    ),
    "update": lambda endpoint, old, pending: endpoints.update(endpoint, description="new"),
    "pause": lambda endpoint, old, pending: endpoints.pause(endpoint),
    "rotate": lambda endpoint, old, pending: endpoints.rotate(endpoint),
    "delete": lambda endpoint, old, pending: endpoints.delete(endpoint),
    "recover": lambda endpoint, old, pending: endpoints.recover(
        endpoint, old.occurred_at - timedelta(hours=1)
    ),
    "create": lambda endpoint, old, pending: endpoints.create_endpoint(
        f"{SHARED_HOST}/new", ["*"], tenant="a"
    ),
    "test": lambda endpoint, old, pending: endpoints.test(endpoint),
    "cancel": lambda endpoint, old, pending: cancel(OPERATOR, pending),
    "resend": lambda endpoint, old, pending: resend(OPERATOR, old),
    "save tenant": suspend_tenant,
    "emit": lambda endpoint, old, pending: (
        emit_for("a", owner=("order", "1")),
        emit_for("a", subject="order/2"),
    ),
}


@pytest.mark.slow
@pytest.mark.parametrize("action", ACTIONS)
def test_other_endpoints_do_not_wait(action: str, receiver: Receiver, configure: Callable[..., None]):
    # With this limit, every lease locks the bucket of the host that all endpoints share.
    configure(
        HOST_RATE_LIMIT={"per_second": 90, "burst": 90},
        ALLOW_NETWORKS=["127.0.0.0/8"],
        STATIC_HOSTS={"*.customer.com": ["127.0.0.1"]},
    )
    TenantFactory(id="a")
    changed = EndpointFactory(tenant_id="a", url=f"{SHARED_HOST}/changed", **FIFO)
    (old,) = waiting(changed, data={"text": "x" * 70_000})
    inline.run()
    (pending,) = waiting(changed)
    Delivery.objects.filter(pk=pending.pk).update(due_at=timezone.now() + timedelta(hours=1))
    inline.run()
    others = [
        EndpointFactory(tenant_id=tenant, url=f"{SHARED_HOST}/{tenant}{len(values)}", **values)
        for tenant in "ab"
        for values in (FIFO, {})
    ]
    with transaction.atomic():
        ACTIONS[action](changed, old, pending)
        expected = {tenant: [] for tenant in "ab"}
        for _ in range(2):
            for tenant, ids in expected.items():
                ids += elsewhere(lambda tenant=tenant: emit_ids(tenant, subject="order/2"))
            work()
            assert [receiver.ids(other) for other in others] == [
                expected[other.tenant_id] for other in others
            ]
    work()
    assert count_repairs() == 0


@pytest.mark.parametrize("ordering", ["fifo", "subject"])
def test_replayed_events_keep_their_place(ordering: str, receiver: Receiver):
    endpoint = EndpointFactory(ordering=ordering, max_in_flight=1)

    def emit(count: int) -> list[str]:
        ids = emit_ids(endpoint, count, subject="order/1")
        inline.fan_out()
        return ids

    old = emit(4)
    inline.run()
    before = emit(2)
    with transaction.atomic():
        endpoints.replay(endpoint, old[2:])
        during = elsewhere(lambda: emit(3))
        endpoints.replay(endpoint, old[:2])
        later = elsewhere(lambda: emit(2))
        inside = emit_ids(endpoint, subject="order/1")
    after = emit(2)
    inline.run()
    assert receiver.ids() == [*old, *before, *old[2:], *during, *old[:2], *later, *inside, *after]


@pytest.mark.parametrize("in_one_transaction", [False, True])
def test_order_holds_if_replays_exceed_the_gap(in_one_transaction, receiver: Receiver, monkeypatch):
    monkeypatch.setattr(ordering, "POSITION_GAP", 4)
    endpoint = EndpointFactory(**FIFO)
    old = emit_ids(endpoint, 30)
    inline.run()
    with transaction.atomic() if in_one_transaction else nullcontext():
        for start in (20, 0, 10):
            endpoints.replay(endpoint, old[start : start + 10])
    after = emit_ids(endpoint, 3)
    inline.run()
    assert receiver.ids() == [*old, *old[20:], *old[:20], *after]


def test_order_holds_with_workers_that_leave_no_gap(receiver: Receiver, monkeypatch: pytest.MonkeyPatch):
    """The fan-out of version 0.3.0 takes the positions that directly follow the counter."""

    def reserve_without_gap(tx, count: int) -> int:
        return add_to_lock_value(tx, ordering.POSITION_COUNTER, count) - count + 1

    def emit(*, is_old_worker: bool) -> list[str]:
        ids = emit_ids(endpoint, 2)
        with monkeypatch.context() as patch:
            if is_old_worker:
                patch.setattr(write, "reserve_positions", reserve_without_gap)
            inline.fan_out()
        return ids

    endpoint = EndpointFactory(**FIFO)
    old = emit(is_old_worker=True)
    inline.run()
    before = emit(is_old_worker=False) + emit(is_old_worker=True)
    with transaction.atomic():
        endpoints.replay(endpoint, old)
        during = elsewhere(lambda: emit(is_old_worker=True))
    after = emit(is_old_worker=True) + emit(is_old_worker=False)
    assert len(set(Delivery.objects.values_list("position", flat=True))) == Delivery.objects.count()
    inline.run()
    assert receiver.ids() == [*old, *before, *during, *old, *after]


def test_order_holds_if_process_dies_after_commit_of_replay(
    receiver: Receiver, monkeypatch: pytest.MonkeyPatch
):
    monkeypatch.setattr(ordering, "_advance_counter", lambda alias, count: None)
    endpoint = EndpointFactory(**FIFO)
    old = emit_ids(endpoint, 4)
    inline.run()
    endpoints.replay(endpoint, old[2:])
    endpoints.replay(endpoint, old[:2])
    after = emit_ids(endpoint, 2)
    inline.run()
    assert receiver.ids() == [*old, *old[2:], *old[:2], *after]


@pytest.mark.slow
def test_tenant_that_needs_a_locked_row_does_not_stop_fan_out(receiver: Receiver):
    blocked, other = EndpointFactory(**FIFO), EndpointFactory(**FIFO)
    blocked_ids = emit_ids(blocked, 2)
    other_ids = emit_ids(other, 2)
    with transaction.atomic():
        OutboxEntry.objects.select_for_update().get(event_id=blocked_ids[0])
        work()
        assert receiver.ids() == other_ids
    inline.run()
    assert receiver.ids(blocked) == blocked_ids


@pytest.mark.slow
def test_job_of_a_locked_endpoint_does_not_stop_other_jobs(receiver: Receiver, clock):
    locked, other = EndpointFactory(**FIFO), EndpointFactory(**FIFO)
    for endpoint in (locked, other):
        receiver.script(endpoint, reply(500, webhook_delivery="abort-message"))
        emit_ids(endpoint)
        inline.run()
        endpoints.recover(endpoint, timezone.now() - timedelta(hours=1))
    with transaction.atomic():
        endpoints.update(locked, description="new")
        elsewhere(inline.run_jobs)
        work()
        assert (len(receiver.to(locked)), len(receiver.to(other))) == (1, 2)
    clock.advance(minutes=2)
    inline.run_jobs()
    inline.run()
    assert len(receiver.to(locked)) == 2


def test_open_cancellation_of_a_job_does_not_stop_other_jobs(receiver: Receiver):
    locked = EndpointFactory()
    other = EndpointFactory()
    for endpoint in (locked, other):
        receiver.script(endpoint, reply(500, webhook_delivery="abort-message"))
        emit_ids(endpoint)
        inline.run()
        endpoints.recover(endpoint, timezone.now() - timedelta(hours=1))
    with transaction.atomic():
        cancel_job(OPERATOR, Job.objects.earliest("pk"))
        elsewhere(inline.run_jobs)
        work()
        assert (len(receiver.to(locked)), len(receiver.to(other))) == (1, 2)
        transaction.set_rollback(True)
    inline.run_jobs()
    inline.run()
    assert len(receiver.to(locked)) == 2


def test_locked_endpoint_does_not_stop_pruning(receiver: Receiver, clock):
    locked = EndpointFactory()
    other = EndpointFactory()
    for endpoint in (locked, other):
        endpoints.pause(endpoint)
        emit_ids(endpoint)
    inline.run()
    clock.advance(days=400)
    pending_ids = Delivery.objects.filter(state="pending").values_list("endpoint_id", flat=True)
    with transaction.atomic():
        endpoints.update(locked, description="new")
        elsewhere(prune)
        assert list(pending_ids.all()) == [locked.pk]
    prune()
    assert not pending_ids.all()


def test_event_for_locked_endpoint_is_found_by_polling(receiver: Receiver):
    """No process needs to remember the endpoint, so the worker that fanned the event out may crash."""
    endpoint = EndpointFactory()
    with transaction.atomic():
        endpoints.update(endpoint, description="new")
        first = elsewhere(lambda: emit_ids(endpoint))
        work()
        assert receiver.ids() == []
    second = emit_ids(endpoint)
    found = polling.poll_database(ALIAS)
    assert None in found.outboxes
    sweep.run_sweep(ALIAS)
    inline.run()
    assert receiver.ids() == first + second
    assert (count_repairs(), DeferredPoll.objects.count()) == (0, 0)


def test_worker_sends_event_when_lock_is_released(receiver: Receiver, worker, until, monkeypatch):
    monkeypatch.setattr(sweep, "repair_poll_times", lambda tx, now: [])
    endpoint, other = EndpointFactory(), EndpointFactory()
    worker()
    with transaction.atomic():
        endpoints.update(endpoint, description="new")
        ids = elsewhere(lambda: emit_ids(endpoint))
        elsewhere(lambda: emit_ids(other))
        until(lambda: receiver.to(other))
    until(lambda: receiver.ids(endpoint) == ids)


def test_dead_letter_for_locked_endpoint_is_sent_without_sweep(receiver: Receiver):
    letters = EndpointFactory(events=[], tenant_id="acme")
    endpoint = EndpointFactory(dead_letter_to=letters.public_id, tenant_id="acme")
    receiver.always(endpoint, reply(500, webhook_delivery="abort-message"))
    ids = emit_ids(endpoint)
    with transaction.atomic():
        endpoints.update(letters, description="new")
        work()
    inline.run()
    assert receiver.ids(letters) == ids


def test_worker_waits_for_a_locked_endpoint_only_once(receiver: Receiver, caplog: pytest.LogCaptureFixture):
    caplog.set_level("INFO", "webhooks_app.pipeline")
    endpoint = EndpointFactory()
    waiting(endpoint)
    record = send(claim(endpoint))
    with transaction.atomic():
        endpoints.update(endpoint, description="new")
        for _ in range(3):
            elsewhere(lambda: emit_ids(endpoint))
            work()
            with pytest.raises(ResultsNotRecordedError):
                elsewhere(record)
    assert caplog.text.count("Retrying a transaction") == 1
    record()
    inline.run()
    assert Delivery.objects.filter(state="delivered").count() == len(receiver.ids()) == 4


def test_results_get_their_turn_at_a_row_that_is_never_free(receiver: Receiver, monkeypatch):
    """Busy workers pass a row's lock to each other, so only a worker that waits gets it."""
    endpoint = EndpointFactory()
    waiting(endpoint)
    lease = claim(endpoint)
    record = send(lease)
    with transaction.atomic():
        endpoints.update(endpoint, description="new")
        with pytest.raises(ResultsNotRecordedError):
            elsewhere(record)

    lease.monotonic_start -= lease.seconds_left(time.monotonic()) * 0.6
    monkeypatch.setattr(postgresql, "SHORT_LOCK_TIMEOUT", f"{TIMEOUT_SECONDS}s")
    locked = threading.Event()

    @transaction.atomic
    def hold_until_waited_for() -> None:
        EndpointState.objects.select_for_update().get()
        locked.set()
        wait_for_a_blocked_session()

    in_threads(hold_until_waited_for, lambda: locked.wait(TIMEOUT_SECONDS) and record())
    assert Delivery.objects.get().state == "delivered"


def test_documented_statement_finds_all_deliveries(receiver: Receiver):
    page = (Path(__file__).parents[2] / "docs/howto/operate.md").read_text()
    waiting(EndpointFactory(), 2)
    EndpointState.objects.update(due_at=None, next_at=None)
    with connection.cursor() as cursor:
        cursor.execute(re.findall(r"```sql\n(UPDATE webhooks_app_endpointstate.*?)```", page, re.DOTALL)[0])
    assert inline.run() == 2
