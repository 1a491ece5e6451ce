"""The worker: one loop per process that records, fans out, leases, and lends requests to sender threads.

The tables say what there is to do. A wake only says that there is something: who misses it finds the work
when it looks by itself. Its database connection is its own, so what Celery does to connections around tasks
does not touch it.
"""

import logging
import threading
import time
from dataclasses import replace

from django.db import (
    DatabaseError,
    InterfaceError,
    InternalError,
    OperationalError,
    connections,
    reset_queries,
)

from ..conf import current
from ..db.transactions import Tx, is_passing, run_transaction
from ..destinations.network import net_options
from ..net.transport import build_loop
from ..pipeline import announce, listeners
from ..pipeline.admission import BATCH, BATCH_IN_ALL, Room
from ..pipeline.fan_out.batch import fan_out_batch, fan_out_own
from ..pipeline.in_flight import InFlight, OutcomesKeptError, begin
from ..pipeline.lease.choice import BULK
from ..pipeline.lease.claim import claim_deliveries, claim_due
from ..pipeline.scheduling import ring
from ..pipeline.send import Configs
from ..pipeline.states import EPOCH, States
from ..pipeline.work import Lease
from .background import OfProcess
from .polling import IDLE, Watch
from .process import allow_many_files, dedicate_all, forget_plans
from .senders import CurlSenders, SenderPool, Senders
from .throttle import pace
from .tick import tick

logger = logging.getLogger("webhooks_app.pipeline")

# Seconds. The longest that outcomes wait to be recorded together.
GATHER = 0.01
TICK_SECONDS = 5.0
# Until the next try: after a fault, of endpoints whose state rows were locked, and of events that cannot be
# fanned out.
AGAIN, UNRUNG_AGAIN, EVENTS_AGAIN = 0.5, 1.0, 5.0
# The next lease waits at most this long for the previous batch. Without the wait two processes would split
# the free places of a busy endpoint into ever smaller batches.
HAND_OVER = 0.1
# A lease that took so many is full: new events come after what is there already.
FULL = 50
# One sender of so many is kept for owners that have none.
KEPT_OF = 16


class Worker:
    """The loop of a process. Other threads call only `wake`, `drain` and `is_stopping`."""

    def __init__(self, *, idle: float = IDLE, place: int | None = None) -> None:
        settings = current()
        self.alias = settings.DATABASE
        # It is told None for a wake; a batch of requests means that it has outcomes to record.
        self.senders = make_senders()
        self.configs = Configs()
        self._watch = Watch(self.alias, idle=idle, place=place)
        self._in_flight: list[InFlight] = []
        most = self.senders.most
        # What is lent is counted as it comes and goes: thousands of requests may be open. A process with a
        # single sender must lend it to unknown endpoints, or it could never know one.
        self._room, self._bulk = Room(most, max(1, most // 2), kept=most // KEPT_OF), 0
        # What there is to do: outbox databases with events (None: the sender's own), ringing alarms.
        self._outboxes: dict[str | None, None] = {}
        self._rings = False
        # Whether the last lease took as much as it may, and at how many endpoints the next one looks.
        self._is_full, self._endpoints = False, BATCH_IN_ALL
        self._unrung: set[int] = set()
        self._failing: dict[str | None, float] = {}
        self._tick_at = time.monotonic() + TICK_SECONDS
        self._stopping = threading.Event()
        self._listeners = listeners.ListenerThread()
        self._thread = threading.Thread(target=self._run, name="webhooks-worker", daemon=True)
        self._thread.start()

    def wake(self) -> None:
        """Say that there is work."""
        self.senders.put(None)

    def is_stopping(self) -> bool:
        """Whether nothing new may be sent."""
        return self._stopping.is_set()

    def drain(self, seconds: float) -> bool:
        """Stop claiming, release unsent deliveries, and finish open requests and queued `on_event` calls.

        Return whether everything finished within `seconds`.
        """
        deadline = time.monotonic() + seconds
        self._stopping.set()
        self.senders.put(None)
        self._thread.join(seconds)
        return self._listeners.join(max(0.0, deadline - time.monotonic())) and not self._thread.is_alive()

    @property
    def is_alive(self) -> bool:
        """Whether it works."""
        return self._thread.is_alive()

    def _run(self) -> None:
        try:
            allow_many_files()
            dedicate_all((self.alias, *current().OUTBOX_DATABASES))
            while not (self._stopping.is_set() and not self._in_flight):
                self._turn()
        finally:
            self._listeners.stop()
            self.senders.close()
            connections.close_all()

    def _turn(self) -> None:
        try:
            self._take_in(self._patience())
            self._record_ripe()
            if not self.is_stopping():
                self._begin()
            self.senders.grow()
            reset_queries()  # with DEBUG Django keeps thousands of statements, replies and all
        except Exception as error:  # the loop must go on, or nothing of this process would
            if isinstance(error, DatabaseError | InterfaceError):
                is_passing(self.alias, error)
            logger.exception("the worker met a fault")
            self._outboxes, self._rings = {}, False
            self._watch.at = time.monotonic() + AGAIN

    def _patience(self) -> float:
        """How long to wait for changes, in seconds."""
        if self.is_stopping():
            return GATHER  # A draining worker does not poll, so its poll deadlines are in the past.
        if self._has_work():
            return 0.0
        wait = max(0.0, min(self._watch.at, self._tick_at) - time.monotonic())
        return min(GATHER, wait) if self._in_flight else wait

    def _has_work(self) -> bool:
        return bool(self._outboxes) or (self._rings and self._has_room())

    def _has_room(self) -> bool:
        recent = time.monotonic() - HAND_OVER
        return self._room.senders > 0 and all(
            sending.is_for_brokers or sending.sent_at < recent for sending in self._in_flight
        )

    def _take_in(self, seconds: float) -> None:
        """Wait for a wake or an outcome, while requests go on."""
        if None in self.senders.take(seconds):
            self._watch.call()
            self._failing = {}

    def _begin(self) -> None:
        """Look at the tables when it is time, and begin what there is: one batch of each kind."""
        now = time.monotonic()
        if now >= self._tick_at:
            self._tick_at = now + TICK_SECONDS
            self._watch.since = EPOCH  # what a slow transaction commits late is found by the next look
            forget_plans(self.alias)
            self.configs.forget_old()
            tick(self.alias)
        if self._is_full and self._rings and self._has_room():
            self._lease()  # first, for senders are idle
        if now >= self._watch.at:
            self._look(now)
        if self._outboxes:
            self._fan_out()
        if self._rings and self._has_room():
            self._lease()

    def _look(self, now: float) -> None:
        work = self._watch.look(is_full=self._is_full and self._rings)
        self._rings = self._rings or work.rings
        for source in work.outboxes:
            if self._failing.get(source, 0.0) <= now:
                self._outboxes[source] = None
        if self._unrung:
            self._watch.at = min(self._watch.at, now + UNRUNG_AGAIN)
            self._unrung = run_transaction(self.alias, self._ring, durable=False)

    def _look_soon(self) -> None:
        self._watch.soon(is_full=self._is_full and self._rings)

    def _ring(self, tx: Tx) -> set[int]:
        return ring(replace(tx, skip=True), self._unrung, self._watch.present())

    def _fan_out(self) -> None:
        """Fan out one batch; the databases take turns, so that a busy one holds up no other."""
        source = next(iter(self._outboxes))
        del self._outboxes[source]
        self._failing[source] = time.monotonic() + EVENTS_AGAIN  # removed below if all went well
        if source is None:  # events that this app itself has made
            done = fan_out_own(self.alias)
        else:
            done = fan_out_batch(self.alias, source, self._claim if self._has_room() else None)
        del self._failing[source]
        self._unrung |= done.unrung
        if done.endpoint_ids:
            pace.saw_live()
        if done.lease is not None:
            self._send(done.lease)
        else:
            self._rings = self._rings or bool(done.endpoint_ids)
        if done.locked and done.more:
            self._outboxes[source] = None
        if not done.locked and not self._is_full:
            self._watch.leave_events()

    def _claim(self, states: States) -> Lease:
        return claim_due(states, self.room())

    def room(self) -> Room:
        """Return how many more requests this process may open, for whom, and how many for bulk work."""
        return replace(self._room, bulk=max(0, pace.most - self._bulk))

    def _lease(self) -> None:
        """Lease where alarms ring: at as many endpoints as filled the last batch."""
        watch = self._watch
        claim = claim_deliveries(
            self.alias, self.room(), watch.present(), since=watch.since, most=self._endpoints
        )
        if len(claim.deliveries) >= BATCH_IN_ALL // 2:
            self._endpoints = max(BATCH_IN_ALL // BATCH, len({unit[0].endpoint_id for unit in claim.units}))
        else:
            self._endpoints = min(BATCH_IN_ALL, 2 * self._endpoints)
        self._rings = claim.more or len(claim.gates) == self._endpoints
        # If an alarm rang but its row was locked, another worker has it: look again soon.
        self._look_soon()
        self._send(claim)

    def _send(self, claim: Lease) -> None:
        self._is_full = len(claim.deliveries) >= FULL
        self._rings = self._rings or claim.more
        if claim.units or claim.lost:
            self._watch.found_work()
            if claim.is_live:
                pace.saw_live()
            sending = begin(self.alias, claim, self.configs, self.senders.put)
            self._in_flight.append(sending)
            for unit in claim.units:
                self._room.lend(claim.gates[unit[0].endpoint_id])
                self._bulk += unit[0].priority == BULK
            for steps in sending.works(self.configs, self.is_stopping):
                self.senders.submit(steps)
            self.senders.grow()
        # Only now: whatever goes wrong with telling, the claim is on its way.
        announce.leased(claim)

    def _record_ripe(self) -> None:
        now = time.monotonic()
        for sending in self._in_flight:
            if sending.is_ripe(now):
                self._record(sending)
            while sending.ended:
                unit = sending.ended.popleft()
                self._room.take_back(sending.lease.gates[unit[0].endpoint_id])
                self._bulk -= unit[0].priority == BULK
        self._in_flight = [sending for sending in self._in_flight if not sending.settled]

    def _record(self, sending: InFlight) -> None:
        try:
            self._write(sending)
        except Exception as error:  # the outcomes are kept and tried again while the claim holds
            now = time.monotonic()
            sending.retry_at = now + AGAIN
            logger.warning("a record failed (%s) and is repeated", type(error).__name__)
            if sending.lease.seconds_left(now) <= 0:
                logger.error("%d outcomes were not recorded in time; they are sent again", sending.give_up())

    def _write(self, sending: InFlight) -> None:
        try:
            recorded = sending.record(self.alias)
            self._rings = self._rings or recorded.more
            # A retry, or an event of ours, may be next.
            self._look_soon()
        except OutcomesKeptError:
            raise
        except (OperationalError, InterfaceError, InternalError) as error:  # away, or read-only for a while
            is_passing(self.alias, error)
            raise
        except Exception as error:  # one outcome that cannot be written must not take the others with it
            # The type alone: the database's own words may hold what a receiver answered.
            logger.error("a record was refused (%s); its outcomes are written singly", type(error).__name__)
            sending.record_singly(self.alias)


def make_senders() -> Senders[InFlight | None]:
    """Return what sends the requests of a process."""
    settings, loop = current(), build_loop(net_options())
    if loop is not None:
        return CurlSenders(loop, settings.MAX_OPEN_REQUESTS)
    return SenderPool(settings.SENDER_THREADS, settings.MAX_SENDER_THREADS)


running = OfProcess(Worker)


def worker(place: int | None = None) -> Worker:
    """Return the process's worker. `place`: in the pool."""
    return running.get(place=place)


def shut_down(seconds: float) -> bool:
    """Drain the process's worker, if there is one; returns whether everything was recorded."""
    return running.present is None or running.present.drain(seconds)
