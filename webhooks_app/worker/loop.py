"""The delivery worker: one loop per process that fans out, claims, sends and records deliveries.

All work is stored in the database. A wake-up message only triggers an earlier poll, so a lost message is
harmless. The loop's thread has its own database connection, so it is not affected when Celery closes
connections around tasks. See `pipeline.work` for the terms of the pipeline.
"""

import logging
import math
import threading
import time
from collections import Counter, defaultdict
from dataclasses import replace
from datetime import datetime, timedelta

from django.db import DatabaseError, InterfaceError, connections, reset_queries

from ..conf import current
from ..core.passes import CHECK_SECONDS, LATE_SECONDS, PassResult, decide_standby, plan_next_pass
from ..db.deadlines import get_confirmed_wait_time
from ..db.reconnect import Outage, close_broken_connections, needs_new_process
from ..db.recovery import Recovery
from ..db.rejected_writes import describe_error, remember_rejection
from ..db.switchover import refresh_connections
from ..db.transactions import close_if_broken
from ..destinations.network import get_net_options
from ..models.delivery import BULK
from ..net.transport import build_loop
from ..pipeline.fan_out.batch import fan_out_batch, fan_out_operational
from ..pipeline.fan_out.entries import has_late_entries
from ..pipeline.lease.claim import claim_deliveries, claim_due
from ..pipeline.master_keys import may_take_work
from ..pipeline.memory import count_extra_bytes
from ..pipeline.reporting import announce
from ..pipeline.scheduling.admission import (
    MAX_LEASE_SIZE,
    MAX_REQUESTS_PER_ENDPOINT,
    Capacity,
    EndpointSnapshot,
)
from ..pipeline.scheduling.scheduler_state import SchedulerState
from ..pipeline.scheduling.states import EPOCH, StateLock
from ..pipeline.sending.in_flight import prepare_sending
from ..pipeline.sending.send import ConfigCache
from ..pipeline.work import Lease
from ..runtime.instrumentation import instrumentation
from ..scrubbing import protect_error_reports
from . import polling
from .background import hold_per_process
from .listener_calls import ListenerThreads
from .process import dedicate_connections, raise_file_limit
from .recorder import Recorder
from .schedule import Schedule, SharedTimes
from .senders import CurlSenders, SenderPool, Senders
from .sweep import run_sweep
from .throttle import BulkThrottle

logger = logging.getLogger("webhooks_app.pipeline")

SWEEP_INTERVAL_SECONDS = 5.0
# The defaults of POLL_INTERVAL_SECONDS, with and without wake-up messages.
DEFAULT_POLL_SECONDS = 1.7
DEFAULT_POLL_SECONDS_WITHOUT_MESSAGES = 0.25
# After an error, the delay grows from RETRY_SECONDS to MAX_RETRY_SECONDS.
RETRY_SECONDS = 0.5
MAX_RETRY_SECONDS = 5.0
# A process that leaves the passes to another process closes its connections after this time. An unused
# connection could otherwise be dropped by a firewall without notice.
IDLE_CONNECTION_SECONDS = 10.0
# A process that is not part of a pool has no shared schedule to check, and waits for up to this long.
MAX_WAIT_SECONDS = 1.0


class Worker:
    """The delivery loop of a process.

    Other threads may call only `wake()`, `wake_for_events()`, `stop()`, `drain()`, `is_stopping()` and
    `get_active_time()`.

    Args:
        poll_seconds: overrides the setting POLL_INTERVAL_SECONDS.
        shared_times: the schedule of the process's Celery pool.

    Attributes:
        idle_at: when the last poll started that found nothing to do and nothing due soon, on the monotonic
            clock.
        is_standing_by: the worker leaves new events to another one. See `core.passes`.
    """

    def __init__(self, *, poll_seconds: float | None = None, shared_times: SharedTimes | None = None) -> None:
        self._delivery_alias = current().DATABASE
        self.senders = build_senders()
        self.configs = ConfigCache()
        self.bulk_throttle = BulkThrottle()
        self.idle_at = 0.0
        self.is_standing_by = False
        self._active_at = 0.0
        self._needs_new_process = False
        self._poll_seconds = min(poll_seconds or _get_poll_seconds(), SWEEP_INTERVAL_SECONDS)
        self._schedule = Schedule(shared_times or SharedTimes())
        self._max_wait_seconds = MAX_WAIT_SECONDS if shared_times is None else CHECK_SECONDS
        self._scheduler = SchedulerState()
        self._recorder = Recorder(self._delivery_alias)
        # The capacity is updated as requests start and finish, because recounting thousands of open requests
        # would be slow.
        self._capacity = Capacity.for_worker(self.senders.max_requests)
        self._bulk_in_flight = 0
        self._slow_bulk_in_flight = 0
        self._bulk_by_endpoint: Counter[int] = Counter()
        self._max_endpoints = MAX_LEASE_SIZE
        # A lower bound for the endpoints' poll times.
        self._since = EPOCH
        self._refresh_at = 0.0
        # Whether the master keys fit the database, or None if that must be checked.
        self._may_work: bool | None = None
        self._lacked_slots_for_due = False
        self._disconnect_at = time.monotonic() + IDLE_CONNECTION_SECONDS
        self._fan_out_outages: defaultdict[str | None, Outage] = defaultdict(_create_outage)
        self._outbox_outages: dict[str, Recovery] = {}
        self._outage = _create_outage()
        self._stopping = threading.Event()
        self._listeners = ListenerThreads()
        self._thread = threading.Thread(target=self._run, name="webhooks-worker", daemon=True)
        self._thread.start()

    def wake(self) -> None:
        """Make the worker look for work."""
        self._schedule.request_pass()
        self.senders.wake()

    def wake_for_events(self) -> None:
        """Make the worker fan out new events. It does not check for further ones until it is woken again."""
        if self._schedule.request_fan_out():
            self.senders.wake()

    def is_stopping(self) -> bool:
        """Return whether the worker is shutting down and must not start requests."""
        return self._stopping.is_set()

    def stop(self) -> None:
        """Stop claiming. The thread exits when its open requests are recorded."""
        self._stopping.set()
        self.senders.wake()

    def drain(self, seconds: float) -> bool:
        """Stop claiming, release unsent deliveries, and finish open requests and started `on_event` calls.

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

    def get_active_time(self) -> float:
        """Return when the loop last showed that a restart would not help, on the monotonic clock.

        It shows this by finishing an iteration, even if the database is down, or by waiting for a statement
        that the database is still running.
        """
        return max(self._active_at, get_confirmed_wait_time(self._thread))

    def _run(self) -> None:
        try:
            self._scheduler.activate()
            raise_file_limit()
            dedicate_connections((self._delivery_alias, *current().OUTBOX_DATABASES))
            while not (self._stopping.is_set() and self._recorder.is_empty):
                with instrumentation(is_enabled=False):
                    self._run_once()
                if not self._needs_new_process:
                    self._active_at = time.monotonic()
        finally:
            self._listeners.stop()
            self.senders.close()
            connections.close_all()

    def _run_once(self) -> None:
        try:
            self._wait(min(self._get_pass_time(), self._recorder.get_due_time()) - time.monotonic())
            due_ids: set[int] = set()
            for _ in self.senders.catch_up(self._recorder.get_due_time):
                due_ids |= self._record()
            self._release_finished_groups()
            self._refresh()
            due_ids |= self._record()
            if time.monotonic() >= self._get_pass_time():
                self._run_pass(due_ids)
            elif time.monotonic() >= self._disconnect_at and self._recorder.is_empty:
                self._disconnect_at = math.inf
                connections.close_all()
            reset_queries()  # With DEBUG, Django keeps thousands of statements, including response bodies.
        except Exception as error:  # If the loop ended, this process would stop delivering.
            self._handle_error(error, self._outage)
            self._needs_new_process = needs_new_process(error)
            # Only a pass of this process can show that its problem has ended.
            self._schedule.request_pass(skip_pause=self._needs_new_process)

    def _record(self) -> set[int]:
        """Record the results that are due, and return the endpoints that can now send more."""
        reports = self._recorder.record_due_results()
        due_ids = {endpoint_id for report in reports for endpoint_id in report.due_ids}
        if any(
            report.seconds_until_poll <= self._poll_seconds or report.has_operational_events
            for report in reports
        ):
            self._schedule.request_pass(skip_pause=bool(due_ids))
        return due_ids

    def _refresh(self) -> None:
        """Discard outdated values at an interval, even while another process makes the passes."""
        if time.monotonic() >= self._refresh_at:
            self._refresh_at = time.monotonic() + SWEEP_INTERVAL_SECONDS
            self._since = EPOCH  # Find the old poll times that a slow transaction committed late.
            self._may_work = None
            self.configs.evict_expired()
            self._listeners.log_slow_calls()
            refresh_connections()

    def _handle_error(self, error: Exception, outage: Outage) -> None:
        if isinstance(error, DatabaseError | InterfaceError):
            close_if_broken(self._delivery_alias, error)
        close_broken_connections()
        message = "Unexpected error in the delivery worker (%s). The worker continues."
        logger.error(message, describe_error(error), exc_info=outage.get_exc_info(error))
        remember_rejection(error)
        outage.record_failure()
        self._may_work = None  # The database may have been replaced with a copy.
        self._schedule.request_pass()

    def _get_pass_time(self) -> float:
        if self.is_stopping():
            return math.inf
        if seconds_left := self._outage.seconds_left:
            return time.monotonic() + seconds_left
        return max(self._schedule.get_start_time(), self._recorder.get_busy_time())

    def _wait(self, seconds: float) -> None:
        """Wait for a wake-up or a result. Requests continue meanwhile."""
        self.senders.wait(min(max(0.0, seconds), self._max_wait_seconds))

    def _release_finished_groups(self) -> None:
        for endpoint, group in self._recorder.take_finished_groups():
            self._capacity.release(endpoint, count_extra_bytes(endpoint, group))
            if group[0].priority == BULK:
                self._count_bulk_requests(endpoint, -1)

    def _count_bulk_requests(self, endpoint: EndpointSnapshot, change: int) -> None:
        if endpoint.needs_bulk_slots:
            self._bulk_in_flight += change
        else:
            self._slow_bulk_in_flight += change
        self._bulk_by_endpoint[endpoint.endpoint_id] += change
        if not self._bulk_by_endpoint[endpoint.endpoint_id]:
            del self._bulk_by_endpoint[endpoint.endpoint_id]

    def _run_pass(self, due_ids: set[int]) -> None:
        """Run a pass. If only new events have woken the worker, it needs no poll."""
        protect_error_reports()
        self._disconnect_at = time.monotonic() + IDLE_CONNECTION_SECONDS
        work = PassResult(is_for_events=self._schedule.take_fan_out_request())
        is_fan_out_only = work.is_for_events and not self._schedule.is_poll_due()
        if self._may_work is False or (is_fan_out_only and not self._check_keys()):
            self._skip_work(work)
        elif is_fan_out_only:
            self._fan_out(self._delivery_alias, work, may_claim=True)
        else:
            self._poll_and_work(work, due_ids)
        if work.has_found_work or work.has_pending_outbox or work.has_due_endpoints:
            self._scheduler.bookmarks.record_work()
        has_other_outboxes = any(alias != self._delivery_alias for alias in current().OUTBOX_DATABASES)
        self.is_standing_by = decide_standby(
            work, is_standing_by=self.is_standing_by, has_other_outboxes=has_other_outboxes
        )
        plan = plan_next_pass(
            work,
            poll_seconds=self._poll_seconds,
            has_other_outboxes=has_other_outboxes,
            is_standing_by=self.is_standing_by,
        )
        self._schedule.follow(plan)

    def _check_keys(self) -> bool:
        """Return whether the master keys fit. Call this before any write. A poll only reads."""
        if self._may_work is None:
            self._may_work = may_take_work()
        return self._may_work

    def _skip_work(self, work: PassResult) -> None:
        """Count the pass as a poll that has found nothing."""
        self._schedule.start_pass()
        self._outage.record_success()
        self._needs_new_process = False
        work.seconds_until_due = math.inf

    def _poll_and_work(self, work: PassResult, due_ids: set[int]) -> None:
        """Poll, fan out one batch of each outbox, and claim the due deliveries.

        Fanning out comes first, because a new event can supersede a due delivery.
        """
        self._schedule.start_pass()
        if self._schedule.take_sweep(SWEEP_INTERVAL_SECONDS):
            run_sweep(self._delivery_alias, self._check_keys)
        if self._listeners.check_for_calls() and self._check_keys():
            self._listeners.wake()
        started_at = time.monotonic()
        has_calls = self._listeners.has_calls  # A listener can emit an event that this poll misses.
        poll = self._poll()
        if poll.is_idle and self._recorder.is_empty and not has_calls:
            self.idle_at = started_at
        if (poll.outboxes or poll.seconds_until_due <= 0) and not self._check_keys():
            self._skip_work(work)
            return
        work.seconds_until_due = poll.seconds_until_due
        work.has_pending_outbox = bool(poll.outboxes or self._outbox_outages)
        work.has_due_endpoints = poll.seconds_until_due <= 0
        for source in poll.outboxes:
            if source is None or not self._leaves_events_to_others(poll.now):
                self._fan_out(source, work, may_claim=self._may_claim_during_fan_out(work))
        if work.has_due_endpoints:
            self._claim(poll.now + timedelta(seconds=time.monotonic() - started_at), work, due_ids)

    def _leaves_events_to_others(self, now: datetime) -> bool:
        if not self.is_standing_by:
            return False
        return not has_late_entries(self._delivery_alias, now - timedelta(seconds=LATE_SECONDS))

    def _may_claim_during_fan_out(self, work: PassResult) -> bool:
        """Return whether a fan-out claims for its own endpoints, ahead of any others that are due."""
        if not work.has_due_endpoints:
            return True
        # One lease for all due endpoints changes the new events' poll times twice, which is slow among dead
        # rows. It is still needed if the new events would otherwise keep taking all slots.
        return self._scheduler.has_many_dead_rows(self._delivery_alias) and not self._lacked_slots_for_due

    def _poll(self) -> polling.PollResult:
        poll = polling.poll_database(self._delivery_alias, self._since, self._outbox_outages)
        self._since = poll.since
        self._outage.record_success()
        self._needs_new_process = False
        return poll

    def _fan_out(self, source: str | None, work: PassResult, *, may_claim: bool) -> None:
        if self._fan_out_outages[source].seconds_left:
            work.needs_poll = True
            return
        claim = self._claim_during_fan_out if may_claim and self._capacity.slots else None
        try:
            if source is None:
                result = fan_out_operational(self._delivery_alias)
            else:
                result = fan_out_batch(self._delivery_alias, source, claim)
        except Exception as error:  # The other outboxes and the due deliveries must not wait for this one.
            self._handle_error(error, self._fan_out_outages[source])
            work.needs_poll = True
            return
        self._fan_out_outages[source].record_success()
        if source is not None:
            work.has_lock = result.has_lock
        if result.has_listener_calls:
            self._listeners.wake()
        if result.endpoint_ids:
            self.bulk_throttle.record_live_traffic()
        work.has_found_work |= bool(result.events or result.endpoint_ids)
        work.size += result.events
        work.needs_poll |= source is None or result.seconds_until_poll <= self._poll_seconds
        if result.has_lock and result.has_more:
            work.has_backlog = True
            work.has_full_batch = True
        if result.lease is not None:
            self._send(result.lease, work)
        elif result.endpoint_ids:
            work.has_due_endpoints = True

    def _claim_during_fan_out(self, lock: StateLock, due_at: datetime) -> Lease:
        return claim_due(lock, self.get_capacity(), due_at=due_at)

    def get_capacity(self) -> Capacity:
        """Return the process's free capacity, with the current limits for bulk deliveries."""
        slow_bulk_limit = self.bulk_throttle.get_slow_bulk_limit(self.senders.max_requests)
        return replace(
            self._capacity,
            bulk_slots=max(0, self.bulk_throttle.bulk_limit - self._bulk_in_flight),
            slow_bulk_slots=max(0, slow_bulk_limit - self._slow_bulk_in_flight),
            bulk_limit=self.bulk_throttle.bulk_limit,
            bulk_used_by_endpoint=self._bulk_by_endpoint,
        )

    def _claim(self, now: datetime, work: PassResult, due_ids: set[int]) -> None:
        """Claim due deliveries, from about as many endpoints as were needed to fill the last lease."""
        self._lacked_slots_for_due = self._capacity.slots <= 0
        if self._lacked_slots_for_due:
            work.has_backlog = True
            return
        lease = claim_deliveries(
            self._delivery_alias,
            self.get_capacity(),
            now,
            since=self._since,
            max_endpoints=self._max_endpoints,
            wait_for=due_ids,
        )
        work.has_found_work |= bool(lease.endpoints)
        work.size = max(work.size, len(lease.deliveries))
        work.has_backlog |= len(lease.endpoints) == self._max_endpoints
        if len(lease.deliveries) >= MAX_LEASE_SIZE // 2:
            endpoint_count = len({group[0].endpoint_id for group in lease.groups})
            self._max_endpoints = max(MAX_LEASE_SIZE // MAX_REQUESTS_PER_ENDPOINT, endpoint_count)
        else:
            self._max_endpoints = min(MAX_LEASE_SIZE, 2 * self._max_endpoints)
        self._send(lease, work)
        # An owner's share of the slots ends before the process has none left.
        self._lacked_slots_for_due = not self._has_slots_for(lease)

    def _has_slots_for(self, lease: Lease) -> bool:
        return all(map(self._capacity.has_slot_for, lease.endpoints.values()))

    def _send(self, lease: Lease, work: PassResult) -> None:
        if lease.groups or lease.lost:
            if lease.is_live:
                self.bulk_throttle.record_live_traffic()
            in_flight = prepare_sending(self._delivery_alias, lease, self.configs, self.senders.wake)
            self._recorder.add(in_flight)
            for group in lease.groups:
                endpoint = lease.endpoints[group[0].endpoint_id]
                self._capacity.acquire(endpoint, count_extra_bytes(endpoint, group))
                if group[0].priority == BULK:
                    self._count_bulk_requests(endpoint, 1)
            for steps in in_flight.iter_send_steps(self.is_stopping):
                self.senders.submit(steps)
        # Another process may have slots for an owner that has used up its share in this one.
        work.has_backlog |= lease.has_more or not self._has_slots_for(lease)
        # This comes last, so that an error in logging or signals cannot prevent sending.
        announce.report_lease(lease)


def _create_outage() -> Outage:
    return Outage(min_delay=RETRY_SECONDS, max_delay=MAX_RETRY_SECONDS)


def _get_poll_seconds() -> float:
    settings = current()
    default = DEFAULT_POLL_SECONDS if settings.QUEUE == "celery" else DEFAULT_POLL_SECONDS_WITHOUT_MESSAGES
    return settings.POLL_INTERVAL_SECONDS or default


def build_senders() -> Senders:
    """Return the libcurl-based sender if it is available, and otherwise a thread pool."""
    settings, loop = current(), build_loop(get_net_options())
    if loop is not None:
        return CurlSenders(loop, settings.MAX_OPEN_REQUESTS)
    return SenderPool(settings.SENDER_THREADS, settings.MAX_SENDER_THREADS)


running = hold_per_process(Worker)


def worker(shared_times: SharedTimes | None = None) -> Worker:
    """Return the process's worker, and start it if necessary."""
    return running.get(shared_times=shared_times)


def get_job_delay(batch_seconds: float) -> float:
    """Return the seconds that a job must sleep after a batch, to leave capacity to the process's worker."""
    return 0.0 if running.present is None else running.present.bulk_throttle.get_delay(batch_seconds)


def is_standing_by() -> bool:
    """Return whether the process's worker leaves new events to another worker."""
    return running.present is not None and running.present.is_standing_by


def shut_down(seconds: float) -> bool:
    """Drain the process's worker, if there is one, and return whether all its work finished."""
    return running.present is None or running.present.drain(seconds)
