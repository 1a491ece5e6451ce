"""The delivery worker: one loop per process that fans out, claims, sends and records deliveries.

All work is stored in the database. A wake-up message only triggers an earlier poll, so a lost message is
harmless. The loop's thread has its own database connection, so it is not affected when Celery closes
connections around tasks. See `pipeline.work` for the terms of the pipeline.
"""

import logging
import math
import threading
import time
from collections.abc import Sequence
from dataclasses import replace
from datetime import datetime

from django.db import (
    DatabaseError,
    InterfaceError,
    InternalError,
    OperationalError,
    connections,
    reset_queries,
)

from ..conf import current
from ..db.reconnect import Outage, close_broken_connections
from ..db.transactions import close_if_broken
from ..destinations.network import get_net_options
from ..net.transport import build_loop
from ..pipeline import announce, listeners
from ..pipeline.admission import MAX_LEASE_SIZE, MAX_REQUESTS_PER_ENDPOINT, Capacity
from ..pipeline.fan_out.batch import fan_out_batch, fan_out_operational
from ..pipeline.in_flight import InFlight, ResultsNotRecordedError, prepare_sending, record_leases
from ..pipeline.lease.choice import BULK
from ..pipeline.lease.claim import claim_deliveries, claim_due
from ..pipeline.scheduler_state import SchedulerState
from ..pipeline.send import ConfigCache
from ..pipeline.states import EPOCH, StateLock
from ..pipeline.work import Lease
from .background import PerProcess
from .polling import IDLE_POLL_SECONDS, Poller
from .process import dedicate_connections, discard_plans, raise_file_limit
from .senders import CurlSenders, SenderPool, Senders
from .sweep import run_sweep
from .throttle import BulkThrottle

logger = logging.getLogger("webhooks_app.pipeline")

# While requests are in flight, the loop checks for results to record at this interval.
RESULT_CHECK_SECONDS = 0.01
SWEEP_INTERVAL_SECONDS = 5.0
# Retry delays: after an error, and after a failed fan-out.
RETRY_SECONDS, FAN_OUT_RETRY_SECONDS = 0.5, 5.0
# While errors continue, the delay grows from RETRY_SECONDS to this maximum.
MAX_RETRY_SECONDS = 5.0
# Before it claims again, the worker waits up to this long for the requests of its previous lease. Without the
# wait, two processes would each claim for a busy endpoint as soon as a few requests had finished. Their
# leases would keep getting smaller, and each lease costs a transaction.
LEASE_WAIT_SECONDS = 0.1
# A lease of at least this size is called full. It indicates a backlog, so the worker claims again before it
# fans out new events.
FULL_LEASE_SIZE = 50
# One in this many request slots is reserved for tenants that have no request in flight.
RESERVED_SLOT_DIVISOR = 16


class Worker:
    """The delivery loop of a process.

    Other threads may call only `wake()`, `stop()`, `drain()` and `is_stopping()`.

    Attributes:
        active_at: when the loop last finished an iteration, on the monotonic clock.
        idle_at: when the last poll started that found nothing to do and nothing due soon.
    """

    def __init__(self, *, idle: float = IDLE_POLL_SECONDS, pool_index: int | None = None) -> None:
        settings = current()
        self.alias = settings.DATABASE
        # The loop waits for notifications in `senders.take()`. A notification is None for a wake-up, or an
        # InFlight that has results to record.
        self.senders = build_senders()
        self.configs = ConfigCache()
        self.bulk_throttle = BulkThrottle()
        self._scheduler = SchedulerState()
        self._poller = Poller(self.alias, idle=idle, pool_index=pool_index)
        self._in_flight: list[InFlight] = []
        max_requests = self.senders.max_requests
        # The capacity is updated as requests start and finish, because recounting thousands of open requests
        # would be slow. New and slow endpoints get at least one slot, or they could never prove to be fast.
        self._capacity = Capacity(
            max_requests, max(1, max_requests // 2), reserved_slots=max_requests // RESERVED_SLOT_DIVISOR
        )
        self._bulk_in_flight = 0
        # The outbox databases with pending events, as an ordered set. None stands for operational events.
        self._outboxes: dict[str | None, None] = {}
        self._has_due_endpoints = False
        # Whether the last lease was full, and how many endpoints the next lease covers.
        self._is_last_lease_full, self._max_endpoints = False, MAX_LEASE_SIZE
        self._fan_out_retry_at: dict[str | None, float] = {}
        self._next_sweep_at = time.monotonic() + SWEEP_INTERVAL_SECONDS
        self._outage = Outage(min_delay=RETRY_SECONDS, max_delay=MAX_RETRY_SECONDS)
        self.active_at = 0.0
        self.idle_at = 0.0
        self._stopping = threading.Event()
        self._listeners = listeners.ListenerThread()
        self._thread = threading.Thread(target=self._run, name="webhooks-worker", daemon=True)
        self._thread.start()

    def wake(self) -> None:
        """Make the worker poll immediately."""
        self.senders.put(None)

    def is_stopping(self) -> bool:
        """Return whether the worker is shutting down and must not start requests."""
        return self._stopping.is_set()

    def stop(self) -> None:
        """Stop claiming. The thread exits when its open requests are recorded."""
        self._stopping.set()
        self.senders.put(None)

    def drain(self, seconds: float) -> bool:
        """Stop claiming, release unsent deliveries, and finish open requests and queued `on_event` calls.

        Return whether everything finished within `seconds`.
        """
        deadline = time.monotonic() + seconds
        self.stop()
        self._thread.join(seconds)
        return self._listeners.join(max(0.0, deadline - time.monotonic())) and not self._thread.is_alive()

    @property
    def is_alive(self) -> bool:
        """Whether the worker's thread is running."""
        return self._thread.is_alive()

    def _run(self) -> None:
        try:
            self._scheduler.activate()
            raise_file_limit()
            dedicate_connections((self.alias, *current().OUTBOX_DATABASES))
            while not (self._stopping.is_set() and not self._in_flight):
                self._run_once()
                self.active_at = time.monotonic()
        finally:
            self._listeners.stop()
            self.senders.close()
            connections.close_all()

    def _run_once(self) -> None:
        try:
            self._wait(self._get_wait_seconds())
            self._record_ready_results()
            if not self.is_stopping() and not self._outage.seconds_left:
                self._start_work()
            self.senders.grow()
            reset_queries()  # With DEBUG, Django keeps thousands of statements, including response bodies.
        except Exception as error:  # If the loop ended, this process would stop delivering.
            if isinstance(error, DatabaseError | InterfaceError):
                close_if_broken(self.alias, error)
            close_broken_connections()
            message = "Unexpected error in the delivery worker (%s). The worker continues."
            logger.error(message, type(error).__name__, exc_info=self._outage.get_exc_info(error))
            self._outboxes, self._has_due_endpoints = {}, False
            self._poller.next_poll_at = time.monotonic() + self._outage.record_failure()

    def _get_wait_seconds(self) -> float:
        """Return how many seconds to wait for a notification."""
        if self.is_stopping():
            return RESULT_CHECK_SECONDS  # A draining worker does not poll, so the poll time does not apply.
        if self._outage.seconds_left:
            return RESULT_CHECK_SECONDS if self._in_flight else self._outage.seconds_left
        if self._has_work():
            return 0.0
        now = time.monotonic()
        check_times = (
            each.record_by if each.can_delay_recording else now + RESULT_CHECK_SECONDS
            for each in self._in_flight
        )
        return max(0.0, min(self._get_poll_time(), self._next_sweep_at, *check_times) - now)

    def _has_work(self) -> bool:
        return bool(self._outboxes) or (self._has_due_endpoints and self._has_capacity())

    def _has_capacity(self) -> bool:
        return self._capacity.slots > 0 and not self._must_wait_for_lease()

    def _must_wait_for_lease(self) -> bool:
        """Return whether the worker must wait for a recent lease's requests before it claims again."""
        recent = time.monotonic() - LEASE_WAIT_SECONDS
        return any(
            each.sent_at >= recent and each.is_sending and not each.is_for_brokers for each in self._in_flight
        )

    def _get_poll_time(self) -> float:
        """Return when to poll next, on the monotonic clock.

        Polling is put off while a recent, full lease is being sent, because a poll would delay its requests.
        """
        return (
            math.inf
            if self._is_last_lease_full and self._must_wait_for_lease()
            else self._poller.next_poll_at
        )

    def _wait(self, seconds: float) -> None:
        """Wait for a wake-up or a result. Requests continue meanwhile."""
        if None in self.senders.take(seconds):
            self._poller.wake()
            self._fan_out_retry_at = {}

    def _start_work(self) -> None:
        """Poll if it is time, then fan out one batch and claim due deliveries."""
        now = time.monotonic()
        if now >= self._next_sweep_at:
            self._next_sweep_at = now + SWEEP_INTERVAL_SECONDS
            # Make the next poll consider all poll times, including old ones that a slow transaction committed
            # late.
            self._poller.since = EPOCH
            discard_plans(self.alias)
            self.configs.evict_expired()
            run_sweep(self.alias)
        has_backlog = self._is_last_lease_full and bool(self._outboxes)
        if now >= self._get_poll_time():
            self._poll(now)
        if has_backlog and self._has_due_endpoints and self._has_capacity():
            self._claim_and_send()  # Claim before a long fan-out, because request slots are idle.
        if self._outboxes:
            self._fan_out()
        if self._has_due_endpoints and self._has_capacity():
            self._claim_and_send()

    def _poll(self, now: float) -> None:
        work = self._poller.poll(is_full=self._is_last_lease_full and self._has_due_endpoints)
        self._outage.record_success()
        self._has_due_endpoints = self._has_due_endpoints or work.has_due_endpoints
        if work.is_idle and not self._in_flight:
            self.idle_at = now
        for source in work.outboxes:
            if self._fan_out_retry_at.get(source, 0.0) <= now:
                self._outboxes[source] = None

    def _poll_soon(self) -> None:
        self._poller.poll_soon(is_full=self._is_last_lease_full and self._has_due_endpoints)

    def _fan_out(self) -> None:
        """Fan out one batch.

        The databases are served round-robin, so that a busy one cannot block the others.
        """
        source = next(iter(self._outboxes))
        del self._outboxes[source]
        # Set the retry time in advance, in case the fan-out raises. It is removed below on success.
        self._fan_out_retry_at[source] = time.monotonic() + FAN_OUT_RETRY_SECONDS
        if source is None:
            result = fan_out_operational(self.alias)
        else:
            # A fan-out claims deliveries only for the endpoints that its events match. If other endpoints are
            # due, the fan-out claims nothing, and the next lease covers all due endpoints. Otherwise, a
            # stream of events could delay those other endpoints indefinitely.
            can_claim = self._has_capacity() and not (self._is_last_lease_full or self._has_due_endpoints)
            result = fan_out_batch(self.alias, source, self._claim_during_fan_out if can_claim else None)
        del self._fan_out_retry_at[source]
        self._poller.record_events(result.events)
        if result.endpoint_ids:
            self.bulk_throttle.record_live_traffic()
        if result.lease is not None:
            self._send(result.lease)
            self._poll_soon()  # The lease may have postponed deliveries, for example because of a rate limit.
        else:
            self._has_due_endpoints = self._has_due_endpoints or bool(result.endpoint_ids)
        if result.has_lock and result.has_more:
            self._outboxes[source] = None
        if not result.has_lock and not self._is_last_lease_full:
            self._poller.leave_events_to_other_process()

    def _claim_during_fan_out(self, lock: StateLock, due_at: datetime) -> Lease:
        return claim_due(lock, self.get_capacity(), due_at=due_at)

    def get_capacity(self) -> Capacity:
        """Return the process's free capacity, with the current limit for bulk deliveries."""
        return replace(
            self._capacity, bulk_slots=max(0, self.bulk_throttle.bulk_limit - self._bulk_in_flight)
        )

    def _claim_and_send(self) -> None:
        """Claim due deliveries, from about as many endpoints as were needed to fill the last lease."""
        poller = self._poller
        lease = claim_deliveries(
            self.alias,
            self.get_capacity(),
            poller.get_database_time(),
            since=poller.since,
            max_endpoints=self._max_endpoints,
        )
        if len(lease.deliveries) >= MAX_LEASE_SIZE // 2:
            self._max_endpoints = max(
                MAX_LEASE_SIZE // MAX_REQUESTS_PER_ENDPOINT,
                len({group[0].endpoint_id for group in lease.groups}),
            )
        else:
            self._max_endpoints = min(MAX_LEASE_SIZE, 2 * self._max_endpoints)
        self._has_due_endpoints = lease.has_more or len(lease.endpoints) == self._max_endpoints
        if lease.groups:
            poller.record_activity()
        if lease.has_more or len(lease.deliveries) >= FULL_LEASE_SIZE:
            poller.record_backlog()
        # A due endpoint is skipped if another worker has locked its row, so poll again soon.
        self._poll_soon()
        self._send(lease)

    def _send(self, lease: Lease) -> None:
        self._is_last_lease_full = len(lease.deliveries) >= FULL_LEASE_SIZE
        self._has_due_endpoints = self._has_due_endpoints or lease.has_more
        if lease.groups or lease.lost:
            if lease.is_live:
                self.bulk_throttle.record_live_traffic()
            in_flight = prepare_sending(self.alias, lease, self.configs, self.senders.put)
            self._in_flight.append(in_flight)
            for group in lease.groups:
                self._capacity.acquire(lease.endpoints[group[0].endpoint_id])
                self._bulk_in_flight += group[0].priority == BULK
            for steps in in_flight.iter_send_steps(self.configs, self.is_stopping):
                self.senders.submit(steps)
            self.senders.grow()
        # This comes last, so that an error in logging or signals cannot prevent sending.
        announce.report_lease(lease)

    def _record_ready_results(self) -> None:
        now = time.monotonic()
        # During a stream of events, small successful leases wait briefly and share one transaction. They are
        # recorded before the other leases. Otherwise, an earlier success could reset the endpoint's health
        # after a later failure.
        available = [each for each in self._in_flight if each.is_ready_to_record(now)]
        delayed = [each for each in available if each.can_delay_recording]
        ready = [each for each in available if each not in delayed]
        is_stream = self._poller.is_active(now) and not self.is_stopping()
        if delayed and (ready or not is_stream or now >= min(each.record_by for each in delayed)):
            self._record(delayed)
        for in_flight in ready:
            self._record([in_flight])
        for in_flight in self._in_flight:
            while in_flight.finished_groups:
                group = in_flight.finished_groups.popleft()
                self._capacity.release(in_flight.lease.endpoints[group[0].endpoint_id])
                self._bulk_in_flight -= group[0].priority == BULK
        self._in_flight = [in_flight for in_flight in self._in_flight if not in_flight.is_fully_recorded]

    def _record(self, leases: Sequence[InFlight]) -> None:
        try:
            self._record_or_raise(leases)
        except Exception as error:  # The results are kept, and recording is retried until the lease expires.
            now = time.monotonic()
            logger.warning(
                "Could not record delivery results (%s). The worker retries.", type(error).__name__
            )
            for in_flight in leases:
                in_flight.retry_at = now + RETRY_SECONDS
                if in_flight.lease.seconds_left(now) <= 0:
                    logger.error(
                        "The results of %d deliveries were not recorded before their lease expired. "
                        "The deliveries will be sent again.",
                        in_flight.discard_results(),
                    )

    def _record_or_raise(self, leases: Sequence[InFlight]) -> None:
        try:
            for recorded in record_leases(self.alias, leases):
                self._has_due_endpoints = self._has_due_endpoints or recorded.has_more
                if recorded.has_operational_events or recorded.has_poll_time:
                    self._poll_soon()
        except ResultsNotRecordedError:
            self._poll_soon()  # The results that were recorded may have made deliveries due.
            raise
        # The database is unavailable or temporarily read-only.
        except (OperationalError, InterfaceError, InternalError) as error:
            close_if_broken(self.alias, error)
            raise
        except Exception as error:  # One invalid result must not block the others.
            # Log only the type, because the database's message can contain the receiver's response.
            logger.error(
                "Could not record a batch of results (%s). Recording them individually.", type(error).__name__
            )
            for in_flight in leases:
                in_flight.record_individually(self.alias)


def build_senders() -> Senders[InFlight | None]:
    """Return the libcurl-based sender if it is available, and otherwise a thread pool."""
    settings, loop = current(), build_loop(get_net_options())
    if loop is not None:
        return CurlSenders(loop, settings.MAX_OPEN_REQUESTS)
    return SenderPool(settings.SENDER_THREADS, settings.MAX_SENDER_THREADS)


running = PerProcess(Worker)


def worker(pool_index: int | None = None) -> Worker:
    """Return the process's worker, and start it if necessary.

    `pool_index` is the index of this process in the Celery pool.
    """
    return running.get(pool_index=pool_index)


def get_job_delay(batch_seconds: float) -> float:
    """Return the seconds that a job must sleep after a batch, to leave capacity to the process's worker."""
    return 0.0 if running.present is None else running.present.bulk_throttle.get_delay(batch_seconds)


def shut_down(seconds: float) -> bool:
    """Drain the process's worker, if there is one, and return whether all its work finished."""
    return running.present is None or running.present.drain(seconds)
