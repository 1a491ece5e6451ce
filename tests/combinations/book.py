"""The outcome of each event at one endpoint, derived from what the test did and what the receiver saw.

The book follows the manual and imports nothing from the app. It does not predict when the app supersedes an
event or notices the end of its retention period. It accepts such an ending only if a rule allows it, and
otherwise expects a request.
"""

from collections import Counter
from dataclasses import dataclass
from datetime import datetime

from tests.combinations.customers import MAX_DEBOUNCE_WAIT, QUIET_PERIOD, RETENTION, RETRY_WAITS

DELIVERED = "delivered"
PENDING = "pending"
MISSED = "missed"
WITHDRAWN = "withdrawn"
# A delivery is DELIVERED, PENDING or in one of these states. FAILED stands for all five kinds of failure.
FAILED = "failed"
CANCELLED = "cancelled"


@dataclass(eq=False)
class Event:
    """An event.

    Attributes:
        number: The position in the order of emission.
        row: The object that the event is about.
        group: The ordering group at an endpoint that orders by subject.
        is_withdrawn: A person has erased or canceled the event.
    """

    id: str
    number: int
    type: str
    tenant: str
    at: datetime
    row: str | None = None
    group: str | None = None
    identity: str | None = None
    deliver_at: datetime | None = None
    is_withdrawn: bool = False

    def __repr__(self):
        return f"<{self.type} #{self.number} about {self.row}, {self.id}>"

    @property
    def due_at(self):
        return self.deliver_at or self.at

    def is_retained(self, now):
        return now < self.at + RETENTION

    def is_available(self, now):
        return self.is_retained(now) and not self.is_withdrawn

    def get_latest_time(self, now):
        """Return the end of the delay if that has passed, and otherwise the time of emission."""
        return self.due_at if self.due_at <= now else self.at

    def is_in_period(self, since, until, now):
        return any(since <= at < until for at in (self.at, self.get_latest_time(now)))

    def makes_obsolete(self, older):
        """Return whether a receiver that gets this event has no use for an older one."""
        if self.row != older.row or self.number <= older.number:
            return False
        if older.type.endswith(".deleted") and self.type.endswith(".created"):
            return True
        return self.type == older.type or self.type.endswith(".deleted")


@dataclass(eq=False)
class Entry:
    """An event at an endpoint.

    Attributes:
        state: The state of the delivery, or None if the event was never queued.
        wait_end: When the delay or the quiet period ends.
        burst_at: For a debounced event, the earliest time from which its longest wait can be counted.
        retry_at: When the next attempt is due, if the previous one failed.
        offered_at: When a consumer pulled the event without acknowledging it.
        failures: The number of failed attempts since the retry schedule started.
        requeued_after: If a recovery or a replay queued the event, the events that had been sent by then.
        was_missed_by_choice: The event was missed while the owner had disabled the endpoint.
    """

    event: Event
    state: str | None = None
    wait_end: datetime | None = None
    burst_at: datetime | None = None
    retry_at: datetime | None = None
    finished_at: datetime | None = None
    offered_at: datetime | None = None
    delivered_at: datetime | None = None
    failures: int = 0
    was_forwarded: bool = False
    is_superseded: bool = False
    was_missed_by_choice: bool = False
    requeued_after: set[Event] | None = None

    @property
    def was_delivered(self):
        return self.delivered_at is not None

    @property
    def outcome(self):
        if self.state == PENDING:
            return PENDING
        if self.was_delivered:
            return DELIVERED
        if self.state == CANCELLED or self.is_superseded or self.event.is_withdrawn:
            return WITHDRAWN
        return MISSED

    def is_due(self, now):
        is_offered = self.offered_at == now
        return self.state == PENDING and self.wait_end <= now and not self.is_retrying(now) and not is_offered

    def is_retrying(self, now):
        return self.state == PENDING and self.retry_at is not None and self.retry_at > now

    def may_be_released(self, now):
        """Return whether the wait can have ended."""
        return self.wait_end <= now or (
            self.burst_at is not None and self.burst_at + MAX_DEBOUNCE_WAIT <= now
        )


class Book:
    """The entries of one endpoint by event ID. `finished` counts how often deliveries reached each state."""

    def __init__(self, hook, seen):
        self.hook = hook
        self.entries = {}
        self.finished = Counter()
        self.letter_book = None
        self.is_enabled = True
        self.disabled_as_failing_at = None
        self.is_paused = False
        self.failed_at = None
        self.passed_while_disabled = set()
        self._seen = seen

    @property
    def is_disabled_by_choice(self):
        return not self.is_enabled and self.disabled_as_failing_at is None

    def enable(self):
        self.is_enabled = True
        self.disabled_as_failing_at = None

    def select(self, outcome):
        return [entry for entry in self.entries.values() if entry.outcome == outcome]

    def select_missed(self, now):
        """Return the entries that are reported as missed. A delayed event's failure outlasts its payload."""
        return [
            entry
            for entry in self.select(MISSED)
            if now < (entry.event.due_at if entry.state else entry.event.at) + RETENTION
        ]

    def select_recoverable(self, now):
        return [entry for entry in self.select(MISSED) if entry.event.is_retained(now)]

    def select_listed(self, now):
        """Return the missed entries, and those whose delivery a person has canceled."""
        cancelled = [
            entry
            for entry in self.select(WITHDRAWN)
            if entry.state == CANCELLED
            and not (entry.is_superseded or entry.event.is_withdrawn)
            and now < entry.event.due_at + RETENTION
        ]
        return self.select_missed(now) + cancelled

    def count_pending(self, now):
        """Return the lowest and the highest possible number of pending events whose wait has ended."""
        pending = self.select(PENDING)
        return (
            sum(entry.wait_end <= now for entry in pending),
            sum(entry.may_be_released(now) for entry in pending),
        )

    def is_debounced(self, event):
        return self.hook.debounces and event.row is not None and event.deliver_at is None

    def _get_group(self, event):
        if self.hook.ordering == "fifo":
            return "all"
        if self.hook.ordering == "subject" and event.group:
            return event.group
        return event.group if self.is_debounced(event) else event.id

    def can_reject(self, event):
        """A consumer fails only on events outside ordering groups, which hold up no others."""
        is_alone = self._get_group(event) == event.id
        return not self.hook.is_reliable and (is_alone or not self.hook.is_pull)

    def add(self, event):
        """Apply the fan-out of an event."""
        entry = self.entries[event.id] = Entry(event, was_missed_by_choice=self.is_disabled_by_choice)
        if not self.is_enabled:
            return
        entry.state = PENDING
        entry.wait_end = event.due_at
        if self.is_debounced(event):
            entry.wait_end += QUIET_PERIOD
            burst = [other for other in self.select(PENDING) if other.event.group == event.group]
            burst_at = min(other.burst_at or other.event.at for other in burst)
            for other in burst:
                other.burst_at = burst_at if self.is_debounced(other.event) else None

    def requeue(self, entry, now):
        """Apply a recovery or a replay."""
        if entry.state != PENDING:
            entry.state = PENDING
            entry.wait_end = max(now, entry.event.due_at)
            entry.offered_at = None
            entry.is_superseded = False
            entry.requeued_after = {other.event for other in self.entries.values() if other.was_delivered}
        entry.retry_at = None
        entry.failures = 0

    def finish(self, entry, state, now):
        entry.state = state
        entry.finished_at = now
        self.finished[state] += 1

    def withdraw(self, entry, now):
        """End a delivery that is no longer wanted. An event that was delivered once stays delivered."""
        if entry.was_delivered:
            entry.state = DELIVERED
            entry.finished_at = entry.delivered_at
        else:
            self.finish(entry, CANCELLED, now)

    def fail(self, entry, now):
        self.finish(entry, FAILED, now)
        entry.was_missed_by_choice = self.is_disabled_by_choice
        self.failed_at = now
        if self.letter_book and not entry.was_forwarded and entry.event.is_retained(now):
            entry.was_forwarded = True
            self.letter_book.entries[entry.event.id] = Entry(entry.event, PENDING, wait_end=now)
            self._seen["dead letter"] += 1

    def receive(self, request, now):
        """Apply a request that the receiver saw."""
        name = self.hook.name
        entry = self.entries.get(request.event_id)
        assert entry is not None, f"{name} got an event that does not match it: {request}"
        assert self.is_enabled, f"{name} got {entry.event} while it was disabled."
        assert not self.is_paused, f"{name} got {entry.event} while it was paused."
        assert entry.state == PENDING, f"{name} got {entry.event}, which is {entry.outcome}."
        assert entry.event.is_available(now), f"{name} got {entry.event}, which is no longer available."
        assert entry.may_be_released(now), f"{name} got {entry.event} before the end of its wait."
        assert not entry.is_retrying(now), f"{name} got {entry.event} before its retry was due."
        entry.wait_end = min(entry.wait_end, now)
        if request.status == 200:
            self._seen["recovered"] += entry.requeued_after is not None and not entry.was_delivered
            self._seen["replayed"] += entry.was_delivered
            self._seen["delayed"] += entry.event.deliver_at is not None
            self._seen["pulled"] += self.hook.is_pull
            entry.delivered_at = entry.delivered_at or now
            self.finish(entry, DELIVERED, now)
        elif self.hook.is_pull:
            entry.offered_at = now
        elif request.status == 500:
            self._retry(entry, now, now)
        else:
            self.fail(entry, now)

    def record_pull(self, now):
        """A pull counts each earlier offer that was not acknowledged as a failed attempt."""
        for entry in self.select(PENDING):
            if entry.offered_at is not None and entry.event.is_retained(now):
                self._retry(entry, entry.offered_at, now)
                entry.offered_at = None
                self._seen["not acknowledged"] += 1

    def _retry(self, entry, attempted_at, now):
        if entry.failures == len(RETRY_WAITS):
            self.fail(entry, now)
            return
        entry.retry_at = attempted_at + RETRY_WAITS[entry.failures]
        entry.failures += 1
        self.failed_at = now

    def check_order(self, requests):
        """Check that no request of a run has overtaken an older event of its group.

        An event that waited or was queued again joins the end of its group. Debounced events keep their order
        only among those of their row.
        """
        sent = [self.entries[request.event_id] for request in requests]
        for index, entry in enumerate(sent):
            for other in (*sent[index + 1 :], *self.select(PENDING)):
                if other is not entry and self._have_fixed_order(entry, other):
                    assert other.event.number > entry.event.number, (
                        f"{self.hook.name} got {entry.event} before {other.event}."
                    )
                    self._seen["order"] += 1

    def _have_fixed_order(self, first, second):
        entries = first, second
        if not self.hook.types or any(
            one.event.deliver_at or one.requeued_after is not None for one in entries
        ):
            return False
        if self.hook.debounces:
            return first.event.row is not None and first.event.row == second.event.row
        return self._get_group(first.event) == self._get_group(second.event)

    def find_successors(self, entry):
        """Return the entries that make this one obsolete, and that the receiver gets or is told it missed."""
        if not self.is_debounced(entry.event):
            return []
        return [
            other
            for other in self.entries.values()
            if self.is_debounced(other.event)
            and other.event.makes_obsolete(entry.event)
            and (other.outcome != WITHDRAWN or self.find_successors(other))
        ]

    def supersede(self, entry, now):
        """Apply the app's claim that debouncing has discarded an event."""
        name = self.hook.name
        successors = self.find_successors(entry)
        assert successors, f"{name} discarded {entry.event}, but no newer event makes it obsolete."
        if entry.state == PENDING and entry.requeued_after is not None:
            assert any(other.event not in entry.requeued_after for other in successors), (
                f"{name} discarded {entry.event}, although a job or a replay had reported it as queued."
            )
        entry.is_superseded = True
        self.withdraw(entry, now)
        self._seen["superseded"] += 1

    def select_sendable(self, now):
        """Return the due entries that do not wait for a retry in their ordering group."""
        pending = self.select(PENDING)
        blocked = {self._get_group(entry.event) for entry in pending if entry.is_retrying(now)}
        return [
            entry for entry in pending if entry.is_due(now) and self._get_group(entry.event) not in blocked
        ]
