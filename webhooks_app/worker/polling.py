"""Poll the database for new events and due endpoints, and decide when to poll next.

An endpoint's poll time is the `next_at` column of its state row. See `pipeline.scheduling`.

Under light load, one process of a Celery pool receives the wake-up messages and does all the work. The other
processes are on standby, and help only if work becomes overdue.
"""

import logging
import time
from dataclasses import dataclass, field
from datetime import datetime, timedelta

from django.db import DatabaseError, InterfaceError, connections

from ..conf import current
from ..db import transactions
from ..db.dialect import get_dialect
from ..db.recovery import Recovery
from ..db.transactions import fetch_rows, open_cursor
from ..pipeline.deferred_polls import HAS_DEFERRED_POLLS_SQL
from ..pipeline.fan_out.entries import HAS_PENDING_SQL, PENDING_SAMPLE_SQL, has_pending_entries
from ..pipeline.fan_out.errors import postponed_tenants
from ..pipeline.fan_out.write import PENDING_OPERATIONAL_SQL
from ..pipeline.publisher import STREAM_GAP_SECONDS
from ..pipeline.states import EPOCH

logger = logging.getLogger("webhooks_app.pipeline")

# The poll intervals: shortly after there was work, while leases are full, and when idle.
ACTIVE_POLL_SECONDS, BUSY_POLL_SECONDS, IDLE_POLL_SECONDS = 0.0125, 0.03, 0.25
# A long-running transaction keeps PostgreSQL from removing dead index entries, which makes the poll query
# slow. The poll interval then grows to this multiple of the query time, so that polling takes about 2% of the
# worker's time.
INTERVAL_PER_QUERY_SECOND = 50.0
# How long frequent polling continues after the last work.
ACTIVE_PERIOD_SECONDS = 0.1
# After this many fan-outs without a poll, the worker polls again to find due endpoints.
MAX_SKIPPED_POLLS = 3
# A process that was woken this recently is assumed to be the process of its pool that receives the messages.
RECENT_WAKEUP_SECONDS = 1.0
# A transaction can commit a poll time that is already in the past, so queries look back by this margin.
COMMIT_MARGIN = timedelta(seconds=1)
# Work that has been due for this long indicates that the active processes are falling behind.
OVERDUE_AFTER = timedelta(seconds=0.2)
# An endpoint that is due within this time is not idle. It may only be waiting for its rate limit.
DUE_SOON = timedelta(seconds=2)
# A process on standby takes work that its polls have found for this long, even if it does not look overdue.
MAX_DEFERRAL_SECONDS = 2.0


@dataclass(slots=True)
class PollResult:
    """The result of a poll.

    Attributes:
        query_seconds: how long the database needed for the query.
        has_due_endpoints: an endpoint is due, and this process should claim its deliveries.
        outboxes: the outbox databases with pending events. None stands for operational events and deferred
            polls.
        next_at: the earliest poll time of any endpoint.
    """

    now: datetime
    query_seconds: float = 0.0
    has_due_endpoints: bool = False
    outboxes: list[str | None] = field(default_factory=list)
    next_at: datetime | None = None

    @property
    def is_idle(self) -> bool:
        """Whether no event is pending and no endpoint is due soon."""
        return not self.outboxes and (self.next_at is None or self.next_at > self.now + DUE_SOON)

    @property
    def since(self) -> datetime:
        """A lower bound for all poll times, except those that a slow transaction commits late.

        Queries start their index scan at this time. They then skip the dead index entries that PostgreSQL
        cannot remove while a long-running transaction is open.
        """
        return min(self.next_at or self.now, self.now) - COMMIT_MARGIN


def poll_database(
    alias: str, since: datetime = EPOCH, outages: dict[str, Recovery] | None = None
) -> PollResult:
    """Query the outbox databases for pending events, and find the earliest poll time at or after `since`.

    `outages` tracks the unavailable outboxes between polls, so that reconnecting does not delay other work.
    """
    outages = {} if outages is None else outages
    outboxes = current().OUTBOX_DATABASES
    pending_sql = HAS_PENDING_SQL if alias in outboxes else "FALSE"
    dialect = get_dialect(connections[alias])
    [(has_pending, has_operational, next_at, database_time, query_seconds)] = fetch_rows(
        alias,
        f"""SELECT {pending_sql},
        EXISTS (SELECT 1 FROM webhooks_app_event WHERE {PENDING_OPERATIONAL_SQL}) OR {HAS_DEFERRED_POLLS_SQL},
        (SELECT min(next_at) FROM webhooks_app_endpointstate WHERE next_at >= %s),
        {dialect.now_sql}, {dialect.elapsed_sql}""",
        [dialect.adapt_datetime(since)],
    )
    result = PollResult(
        transactions.parse_db_time(database_time),
        float(query_seconds),
        next_at=dialect.parse_datetime(next_at),
    )
    if has_pending and (postponed := postponed_tenants()):
        has_pending = has_pending_entries(alias, postponed)
    result.outboxes += [alias] if has_pending else []
    result.outboxes += [outbox for outbox in outboxes if outbox != alias and _poll_outbox(outbox, outages)]
    result.outboxes += [None] if has_operational else []
    return result


def has_overdue_work(alias: str, result: PollResult) -> bool:
    """Return whether any work in the delivery database has waited too long for the active processes."""
    with open_cursor(alias) as tx:
        since, now, overdue_before = (
            tx.dialect.adapt_datetime(each) for each in (result.since, result.now, result.now - OVERDUE_AFTER)
        )
        tx.execute(
            f"""SELECT EXISTS (SELECT 1 FROM webhooks_app_endpointstate
            WHERE next_at >= %s AND next_at <= %s AND (next_at < %s OR due_at < %s))
            OR EXISTS (SELECT 1 FROM ({PENDING_SAMPLE_SQL}) AS w WHERE recorded_at < %s)
            OR EXISTS (SELECT 1 FROM webhooks_app_event WHERE {PENDING_OPERATIONAL_SQL}
            AND recorded_at < %s) OR {HAS_DEFERRED_POLLS_SQL}""",
            [since, now, overdue_before, overdue_before, overdue_before, overdue_before],
        )
        (is_overdue,) = tx.fetchone()
        return bool(is_overdue)


class Poller:
    """Schedules polls according to the rate at which events arrive.

    When events are infrequent, each event has its own wake-up message, so the worker polls only a few times
    per second. During a stream of events, publishers send few messages, and the worker polls frequently
    instead.

    Attributes:
        next_poll_at: the time of the next poll, on the monotonic clock.
        since: a lower bound for the endpoints' poll times.
    """

    def __init__(self, alias: str, *, idle: float, pool_index: int | None) -> None:
        self.next_poll_at, self.since = 0.0, EPOCH
        self._alias, self._idle, self._pool_index = alias, idle, pool_index
        self._last_work_at = self._woken_at = self._next_due_at = self._min_interval = 0.0
        self._last_event_at = self._last_backlog_at = 0.0
        # Whether the outbox probably has events, so that a query to find out would be wasted.
        self._expects_events = False
        self._skipped_polls = MAX_SKIPPED_POLLS
        self._outages: dict[str, Recovery] = {}
        # Since when every poll has left work to the other processes, on the monotonic clock.
        self._deferring_since: float | None = None
        # The database time and the monotonic time of the last poll.
        self._polled_at: tuple[datetime, float] = EPOCH, 0.0

    def wake(self) -> None:
        """Schedule an immediate poll after a wake-up message."""
        self.next_poll_at, self._woken_at = 0.0, time.monotonic()
        self._expects_events = True

    def record_events(self, count: int) -> None:
        """Record how many events a fan-out found, and poll frequently if more are likely to follow."""
        now = time.monotonic()
        self._expects_events = count > 1
        if count:
            # The margin allows for the varying time between a commit and its fan-out.
            is_stream = count > 1 or now - self._last_event_at < STREAM_GAP_SECONDS + ACTIVE_POLL_SECONDS
            self._last_event_at = now
            if is_stream or now - self._woken_at > RECENT_WAKEUP_SECONDS:
                self.record_activity()
                self.poll_soon(is_full=False)

    def record_activity(self) -> None:
        """Record activity, so that polling stays frequent for a while."""
        self._last_work_at = time.monotonic()

    def is_active(self, now: float) -> bool:
        """Return whether there was work recently, so that more is likely to follow."""
        return now - self._last_work_at < ACTIVE_PERIOD_SECONDS

    def record_backlog(self) -> None:
        """Record that more deliveries are due than one lease can take, so this process leaves standby."""
        self._last_backlog_at = time.monotonic()

    def get_database_time(self) -> datetime:
        """Estimate the current database time from the last poll."""
        database_time, monotonic_time = self._polled_at
        return database_time + timedelta(seconds=time.monotonic() - monotonic_time)

    def poll(self, *, is_full: bool) -> PollResult:
        """Poll now and schedule the next poll.

        `is_full` means that leases are full, so polls are less frequent.
        """
        now = time.monotonic()
        expects_events, self._expects_events = self._expects_events, False
        if expects_events and not is_full and self._can_skip_query(now):
            self.next_poll_at = now + self._get_interval(is_full=False)
            self._skipped_polls += 1
            return PollResult(self.get_database_time(), outboxes=[self._alias])
        result = poll_database(self._alias, self.since, self._outages)
        self._skipped_polls = 0
        self._polled_at, self.since = (result.now, now), result.since
        wait = self._idle if result.next_at is None else (result.next_at - result.now).total_seconds()
        # The test for overdue work does not read the separate outboxes, so they are never deferred.
        separate_outboxes = [outbox for outbox in result.outboxes if outbox not in (self._alias, None)]
        if (wait <= 0 or result.outboxes != separate_outboxes) and self._can_defer(result, now):
            wait = self._idle
            result.outboxes = [*separate_outboxes]
            self._deferring_since = self._deferring_since or now
        else:
            self._deferring_since = None
        result.has_due_endpoints = wait <= 0
        if result.has_due_endpoints:
            self._last_work_at = now
        self._next_due_at, self._min_interval = now + wait, INTERVAL_PER_QUERY_SECOND * result.query_seconds
        interval = self._get_interval(is_full=is_full)
        max_interval = interval if self.is_active(now) else self._idle
        self.next_poll_at = now + (interval if is_full else min(max_interval, max(interval, wait)))
        return result

    def _can_defer(self, result: PollResult, now: float) -> bool:
        """Return whether this process may leave the work in the delivery database to the active processes."""
        return (
            self._is_standby(now)
            and now - (self._deferring_since or now) < MAX_DEFERRAL_SECONDS
            and not has_overdue_work(self._alias, result)
        )

    def _can_skip_query(self, now: float) -> bool:
        """Return whether the worker may fan out first and look for other work afterward."""
        return (
            self._skipped_polls < MAX_SKIPPED_POLLS
            and tuple(current().OUTBOX_DATABASES) == (self._alias,)
            and not self._is_standby(now)
        )

    def poll_soon(self, *, is_full: bool) -> None:
        """Schedule an early poll after a change."""
        self.next_poll_at = min(self.next_poll_at, time.monotonic() + self._get_interval(is_full=is_full))

    def leave_events_to_other_process(self) -> None:
        """Stop polling frequently for events, because another process is fanning them out.

        A second process would add load without being faster.
        """
        if not self._skipped_polls:  # If a poll was skipped, other work may be waiting to be found.
            self.next_poll_at = min(self._next_due_at, time.monotonic() + self._idle)

    def _get_interval(self, *, is_full: bool) -> float:
        return max(BUSY_POLL_SECONDS if is_full else ACTIVE_POLL_SECONDS, min(self._idle, self._min_interval))

    def _is_standby(self, now: float) -> bool:
        """Return whether another process of the pool receives the wake-up messages.

        This process then helps only with overdue work, because sharing a light load causes lock contention.
        """
        needed_at = max(self._woken_at, self._last_backlog_at)
        return self._pool_index is not None and now - needed_at > RECENT_WAKEUP_SECONDS


def _poll_outbox(outbox_alias: str, outages: dict[str, Recovery]) -> bool:
    if outbox_alias in outages and not outages[outbox_alias].check():
        return False
    outages.pop(outbox_alias, None)
    try:
        return has_pending_entries(outbox_alias, postponed_tenants())
    except (DatabaseError, InterfaceError) as error:
        logger.warning("Outbox database %s is unavailable: %s", outbox_alias, type(error).__name__)
        connections[outbox_alias].close()
        outages[outbox_alias] = Recovery(outbox_alias, lambda: has_pending_entries(outbox_alias, ()))
        return False
