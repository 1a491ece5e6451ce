"""Workers that rely on bookmarks alone send the events that a ledger says were committed, in its order.

Each worker makes one complete read, at its start. The transactions and the workers take turns in one thread.
"""

import math
import random
import secrets
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field, replace
from itertools import combinations, count

import pytest
from django.db import OperationalError, connections, transaction
from django.utils import timezone

from tests.support.pipeline.delays import later
from tests.support.pipeline.driving import ALIAS, check_invariants, committed_in_both
from tests.support.pipeline.factories import EndpointFactory, emit_for
from tests.support.pipeline.sessions import open_session, using_session
from webhooks_app import cancel_event
from webhooks_app.models import Delivery, OutboxEntry
from webhooks_app.pipeline.fan_out import batch, entries
from webhooks_app.pipeline.scheduling import bookmarks
from webhooks_app.pipeline.scheduling.scheduler_state import SchedulerState, inline_state
from webhooks_app.worker import inline, polling

pytestmark = [pytest.mark.pg, committed_in_both]

OUTBOXES = ("default", "second")
TENANTS = ("a", "b", "c", None)
BATCH_SIZE = 6
STEPS = 80


@pytest.fixture(autouse=True)
def _only_bookmarks(configure, monkeypatch):
    configure(OUTBOX_DATABASES=list(OUTBOXES))
    monkeypatch.setattr(bookmarks, "SLOW_READ_SECONDS", 0.0)
    monkeypatch.setattr(bookmarks, "MIN_READ_INTERVAL_SECONDS", math.inf)
    for module in (batch, entries):
        monkeypatch.setattr(module, "FAN_OUT_BATCH_SIZE", BATCH_SIZE)


def execute(session, sql):
    with session.cursor() as cursor:
        cursor.execute(sql)
        return cursor.fetchall() if cursor.description else None


@contextmanager
def acting_as(worker):
    worker.activate()
    try:
        yield
    finally:
        inline_state.activate()


def start_worker():
    worker = SchedulerState()
    with acting_as(worker):
        polling.poll_database(ALIAS)
    assert all(map(worker.bookmarks.get, OUTBOXES))
    return worker


def fan_out(worker):
    """Fan out one batch of each outbox in which a poll finds events, and return those outboxes."""
    with acting_as(worker):
        outboxes = polling.poll_database(ALIAS).outboxes
        for outbox in filter(None, outboxes):
            batch.fan_out_batch(ALIAS, outbox)
    return outboxes


def select_pending(outbox):
    return OutboxEntry.objects.using(outbox).filter(dispatched_at=None, set_aside_at=None)


@dataclass
class Line:
    """An event in the ledger. The times are positions in the sequence of steps."""

    id: str
    outbox: str
    tenant: str | None
    emitted_at: int
    committed_at: int | None = None
    is_delayed: bool = False
    was_quarantined: bool = False


@dataclass
class OpenTransaction:
    session: object
    lines: list[Line] = field(default_factory=list)
    prepared_name: str | None = None


class History:
    """Random steps of a project, an operator and three workers, one of which has no bookmarks."""

    def __init__(self, seed, stack):
        self.random = random.Random(seed)
        self.stack = stack
        self.times = count()
        self.ledger = []
        self.transactions = []
        self.workers = [start_worker(), start_worker()]
        stack.callback(self.roll_back_all)

    def begin(self):
        if len(self.transactions) < 3:
            session = self.stack.enter_context(open_session(self.random.choice(OUTBOXES)))
            session.set_autocommit(False)
            self.transactions.append(OpenTransaction(session))
            self.emit_uncommitted()

    def emit(self, outbox):
        tenant = self.random.choice(TENANTS)
        is_delayed = self.random.random() < 0.1
        values = {"deliver_at": later(seconds=600)} if is_delayed else {}
        events = emit_for(tenant, self.random.choice([1, 1, 2, 9]), using=outbox, **values)
        return [Line(event.id, outbox, tenant, next(self.times), is_delayed=is_delayed) for event in events]

    def emit_committed(self):
        self.record(self.emit(self.random.choice(OUTBOXES)))

    def emit_uncommitted(self):
        if unprepared := [each for each in self.transactions if not each.prepared_name]:
            chosen = self.random.choice(unprepared)
            outbox = chosen.session.alias
            with using_session(chosen.session), transaction.atomic(using=outbox):
                lines = self.emit(outbox)
                if self.random.random() < 0.2:
                    transaction.set_rollback(True, using=outbox)  # Only this savepoint is rolled back.
                else:
                    chosen.lines += lines

    def prepare(self):
        can_prepare = execute(connections[ALIAS], "SHOW max_prepared_transactions") != [("0",)]
        if can_prepare and self.transactions and not (first := self.transactions[0]).prepared_name:
            first.prepared_name = secrets.token_hex()
            execute(first.session, f"PREPARE TRANSACTION '{first.prepared_name}'")

    def finish(self):
        if self.transactions:
            self.end(
                self.random.choice(self.transactions), "COMMIT" if self.random.random() < 0.8 else "ROLLBACK"
            )

    def end(self, open_transaction, command):
        self.transactions.remove(open_transaction)
        if name := open_transaction.prepared_name:
            execute(connections[open_transaction.session.alias], f"{command} PREPARED '{name}'")
        else:
            execute(open_transaction.session, command)
        open_transaction.session.close()
        if command == "COMMIT":
            self.record(open_transaction.lines)

    def roll_back_all(self):
        for open_transaction in list(self.transactions):
            self.end(open_transaction, "ROLLBACK")

    def record(self, lines):
        committed_at = next(self.times)
        self.ledger += [replace(line, committed_at=committed_at) for line in lines]

    def quarantine(self):
        outbox = self.random.choice(OUTBOXES)
        if entry := select_pending(outbox).order_by("pk").first():
            select_pending(outbox).filter(pk=entry.pk).update(set_aside_at=timezone.now())
            next(line for line in self.ledger if line.id == entry.event_id).was_quarantined = True

    def release(self):
        for outbox in OUTBOXES:
            OutboxEntry.objects.using(outbox).update(set_aside_at=None)

    def postpone(self):
        self.random.choice(self.workers).backoffs.fan_out.postpone(self.random.choice(TENANTS))

    def resume(self):
        for worker in self.workers:
            worker.backoffs = type(worker.backoffs)()

    def work(self):
        worker = self.random.choice(self.workers)
        postponed = worker.backoffs.fan_out.postponed()
        expected = [
            outbox
            for outbox in OUTBOXES
            if set(select_pending(outbox).values_list("tenant_id", flat=True)) - postponed
        ]
        assert fan_out(worker) == expected

    def work_without_bookmarks(self):
        fan_out(inline_state)

    def run(self):
        weights = {
            self.begin: 3,
            self.emit_committed: 4,
            self.emit_uncommitted: 2,
            self.prepare: 1,
            self.finish: 3,
            self.quarantine: 1,
            self.release: 0.5,
            self.postpone: 0.5,
            self.resume: 1,
            self.work: 10,
            self.work_without_bookmarks: 1,
        }
        for step in self.random.choices(list(weights), list(weights.values()), k=STEPS):
            step()
        while self.transactions:
            self.finish()
        self.release()
        self.resume()
        while fan_out(self.random.choice(self.workers)):
            pass
        assert all(worker.bookmarks.get(outbox) for worker in self.workers for outbox in OUTBOXES)


def must_precede(first, second):
    """Return whether an ordered endpoint must get one event before the other."""
    if (first.outbox, first.tenant) != (second.outbox, second.tenant):
        return False
    if any(line.is_delayed or line.was_quarantined for line in (first, second)):
        return False
    if first.committed_at == second.committed_at:
        return first.emitted_at < second.emitted_at
    return first.committed_at < second.emitted_at


@pytest.mark.parametrize("seed", [0, *(pytest.param(seed, marks=pytest.mark.slow) for seed in range(1, 8))])
def test_no_event_is_lost_overtaken_or_left_waiting(seed, receiver, clock):
    EndpointFactory(tenant_id=None, ordering="fifo", max_in_flight=1)
    with ExitStack() as stack:
        history = History(seed, stack)
        history.run()
    assert not any(select_pending(outbox).exists() for outbox in OUTBOXES)
    inline.deliver()
    assert sorted(receiver.ids()) == sorted(line.id for line in history.ledger if not line.is_delayed)
    clock.advance(seconds=700)
    inline.deliver()
    assert sorted(receiver.ids()) == sorted(line.id for line in history.ledger)
    lines = {line.id: line for line in history.ledger}
    arrivals = [lines[event_id] for event_id in receiver.ids()]
    assert [pair for pair in combinations(arrivals, 2) if must_precede(*reversed(pair))] == []
    check_invariants()


def fan_out_delayed_event():
    """Return a delayed event, and a worker whose bookmark has passed it."""
    [event] = emit_for(EndpointFactory(tenant_id="a"), deliver_at=later(seconds=600))
    worker = start_worker()
    assert [fan_out(worker), fan_out(worker)] == [[ALIAS], []]
    return event, worker


def test_cancellation_needs_no_complete_read():
    event, worker = fan_out_delayed_event()
    cancel_event(event.id, tenant="a")
    assert fan_out(worker) == [ALIAS]
    assert Delivery.objects.get().state == "cancelled"


def test_complete_read_finds_the_cancellation_of_an_earlier_release():
    _, worker = fan_out_delayed_event()
    OutboxEntry.objects.update(cancelled_at=timezone.now(), dispatched_at=None)
    assert fan_out(worker) == []
    worker.bookmarks._next_read_at.clear()
    assert fan_out(worker) == [ALIAS]
    assert Delivery.objects.get().state == "cancelled"


def test_worker_continues_if_a_complete_read_times_out(monkeypatch):
    worker = start_worker()
    emit_for("a")
    worker.bookmarks._next_read_at.pop(ALIAS)
    monkeypatch.setattr(bookmarks, "_COMPLETE_READ", "SELECT pg_sleep(60)")
    execute(connections[ALIAS], "SET statement_timeout = '100ms'")
    try:
        with pytest.raises(OperationalError):
            fan_out(worker)
    finally:
        execute(connections[ALIAS], "RESET statement_timeout")
    assert fan_out(worker) == [ALIAS]
    assert not select_pending(ALIAS).exists()


def test_no_bookmark_is_kept_before_the_migration():
    worker = SchedulerState()
    with transaction.atomic():
        execute(connections[ALIAS], "DROP INDEX webhooks_outbox_by_transaction")
        assert worker.renew_bookmark(ALIAS) is None
        transaction.set_rollback(True)


@pytest.mark.parametrize("change", ["connection", "table", "lower transaction IDs"])
def test_bookmark_is_discarded_if_the_database_may_have_gone_back(change):
    """After a failover or a restore, an entry's transaction ID can be one that the bookmark has passed."""
    [event] = emit_for("a")
    worker = start_worker()
    assert [fan_out(worker), fan_out(worker)] == [[ALIAS], []]
    OutboxEntry.objects.filter(event_id=event.id).update(dispatched_at=None)
    assert fan_out(worker) == []
    bookmark = worker.bookmarks.get(ALIAS)
    if change == "connection":
        connections[ALIAS].close()
    elif change == "table":
        execute(
            connections[ALIAS], "VACUUM FULL webhooks_app_outboxentry"
        )  # It gets a new file, as in a restore.
    else:
        worker.bookmarks._by_alias[ALIAS] = replace(bookmark, next_transaction=2**40)
    assert fan_out(worker) == [ALIAS]
