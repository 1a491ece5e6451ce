"""What one endpoint is still owed, derived from what the test did and what the receiver saw.

The book follows the manual and imports nothing from the app. The manual leaves a few moments open, such as
which requests a circuit breaker uses as probes. An entry therefore has a set of possible states, which almost
always has one member.
"""

from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta

from tests.week.customers import TENANTS
from tests.week.receiver import UNREACHED
from tests.week.schedule import Kind

WAITING = "waiting"
RETRYING = "retrying"
MISSED = "missed"
STATES = (WAITING, RETRYING, MISSED)
LONG_AGO = datetime.min.replace(tzinfo=UTC)
# The longest delay before a retry after an error on the sender's side.
MAX_SENDER_BACKOFF = timedelta(hours=1)
# An event that cannot be rendered waits this long for a fix.
RENDER_GRACE_PERIOD = timedelta(minutes=15)
# A recovery leaves a retry alone if it is due this soon.
MIN_RECOVERED_DELAY = timedelta(minutes=1)


@dataclass(frozen=True)
class Event:
    id: str
    tenant: str
    outbox: str
    subject: str | None
    at: datetime
    deliver_at: datetime | None = None
    # Set if `at` is the later time at which a delayed or debounced event became due.
    occurred_at: datetime | None = None


@dataclass
class Entry:
    """An event that an endpoint has not accepted. Its next attempt is due between `due_from` and `due_by`."""

    event: Event
    started_at: datetime  # The start of the retry schedule.
    due_from: datetime
    due_by: datetime
    states: set[str] = field(default_factory=lambda: {WAITING})
    failures: int = 0  # Since the start of the retry schedule.
    has_failed: bool = False
    is_dismissed: bool = False
    blocked_at: datetime | None = None  # When a callback first prevented the request.

    @property
    def is_pending(self):
        """Whether the entry may be pending."""
        return self.states != {MISSED}

    def restart(self, now, *, has_failed):
        self.started_at = self.due_from = self.due_by = now
        self.failures = 0
        self.has_failed = has_failed
        self.states = {RETRYING if has_failed else WAITING}


class Book:
    """The ledger of one endpoint. `entries` is in the order in which the events were queued."""

    def __init__(self, hook, troubles, unrenderable_ids):
        self.hook = hook
        self.entries = {}
        self.letter_book = None
        self.is_enabled = True
        self.accepted_count = 0
        self.unreached_count = 0
        self.progress_at = LONG_AGO
        self.failed_at = LONG_AGO
        self.last_request = None
        self._troubles = troubles
        self._unrenderable_ids = unrenderable_ids if "format" in hook.options else set()
        self._forwarded_ids = set()
        self._failure_times = []  # Without the failures that our own network has caused.
        self._failure_count = 0
        self._successes_needed = 0
        self._served_since = LONG_AGO

    def has(self, *kinds):
        """Return whether the endpoint or its tenant has one of these kinds of trouble."""
        targets = self.hook.name, self.hook.tenant
        return any((kind, target) in self._troubles for kind in kinds for target in targets)

    @property
    def is_held(self):
        return self.has(Kind.PAUSE, Kind.SUSPENSION)

    @property
    def is_served(self):
        """Whether running workers attempt the endpoint's deliveries."""
        return (
            self.is_enabled
            and not self.is_held
            and not self.has(Kind.SUSPENSION_LOOKUP_ERROR, Kind.STOPPED_CONSUMER)
        )

    @property
    def may_have_open_breaker(self):
        return self._successes_needed > 0

    def get_undelivered(self):
        return [entry for entry in self.entries.values() if not entry.is_dismissed]

    def get_pending(self):
        return [entry for entry in self.entries.values() if entry.is_pending]

    def get_heads(self):
        """Return the pending entries that do not wait for an earlier entry of their ordering group."""
        heads = {}
        for entry in self.get_pending():
            heads.setdefault(self._get_group(entry.event), entry)
        return list(heads.values())

    def _get_group(self, event):
        return {"none": event.id, "subject": event.subject or event.id, "fifo": ""}[self.hook.ordering]

    def cannot_send(self, entry):
        """Return whether one of the project's callbacks prevents the entry's request."""
        return self.has(Kind.FORMAT_ERROR, Kind.RESOLVER_ERROR) or entry.event.id in self._unrenderable_ids

    def count(self, *states):
        """Return the lowest and the highest possible number of entries in these states."""
        entries = self.get_undelivered()
        return (
            sum(entry.states <= set(states) for entry in entries),
            sum(bool(entry.states & set(states)) for entry in entries),
        )

    def queue(self, event, now, *, is_new=False):
        self.entries.pop(event.id, None)
        started_at = event.at if is_new else now
        buffering = timedelta(seconds=self.hook.buffer_seconds)
        self.entries[event.id] = Entry(
            event,
            started_at,
            started_at + buffering,
            now + buffering,
            {WAITING if self.is_enabled else MISSED},
        )

    def advance(self, now):
        """Start to owe the events whose wait has ended. Only a `TimedBook` has any."""

    def receive(self, request):
        """Apply a request that the receiver saw."""
        assert not self.is_held, f"{self.hook.name} got a request while it was paused or suspended."
        self._record_progress(request.at)
        self.last_request = request
        if not request.is_ping:
            self._apply_response(self._find_entry(request), request)
        self._track_health(request)

    def _record_progress(self, now):
        self.progress_at = now
        for entry in self.entries.values():
            entry.blocked_at = None

    def _find_entry(self, request):
        entry = self.entries.get(request.event_id)
        assert entry is not None, (
            f"{self.hook.name} got an event that it has accepted or is not owed: {request}"
        )
        assert entry.is_pending, f"{self.hook.name} got an event that is no longer retried: {request}"
        for earlier in self.get_pending():
            if earlier is entry:
                break
            if self._get_group(earlier.event) == self._get_group(entry.event):
                assert self._may_have_failed(earlier, request.at), (
                    f"{self.hook.name} got {entry.event} out of order, before {earlier.event}."
                )
                self._fail(earlier, request.at)
        return entry

    def _may_have_failed(self, entry, now):
        is_unrenderable = entry.event.id in self._unrenderable_ids and not self.has(Kind.FORMAT_ERROR)
        return MISSED in entry.states or (is_unrenderable and now - entry.started_at >= RENDER_GRACE_PERIOD)

    def confirm_failure(self, letter):
        """Apply a request to the dead-letter endpoint, which shows that a delivery has ended."""
        entry = self.entries.get(letter.event_id)
        if entry and entry.is_pending and self._may_have_failed(entry, letter.at):
            self._fail(entry, letter.at)

    def _apply_response(self, entry, request):
        rules = self.hook.rules
        if request.status == 200:
            del self.entries[request.event_id]
            self.accepted_count += 1
            return
        entry.failures += 1
        entry.has_failed = True
        is_exhausted = entry.failures > len(rules.waits)
        if request.status == 410 or (is_exhausted and rules.failures_to_open is None):
            self._fail(entry, request.at)
            return
        entry.states = {RETRYING, MISSED} if is_exhausted else {RETRYING}
        entry.due_by = request.at + timedelta(seconds=rules.waits[min(entry.failures, len(rules.waits)) - 1])
        # A probe does not advance the retry schedule, and the receiver cannot recognize one.
        entry.due_from = entry.due_by if rules.failures_to_open is None else request.at

    def _track_health(self, request):
        rules = self.hook.rules
        if request.status == 200:
            self._failure_times.clear()
            self._failure_count = 0
            self._successes_needed = max(0, self._successes_needed - 1)
            return
        self.failed_at = request.at
        self._failure_count += 1
        if self.may_have_open_breaker or (
            rules.failures_to_open and self._failure_count >= rules.failures_to_open
        ):
            self._successes_needed = rules.successes_to_close
        if request.status == UNREACHED:
            self.unreached_count += 1
            return
        self._failure_times.append(request.at)
        count = len(self._failure_times)
        min_count, min_span = self.hook.disable_after
        has_failed_long = count >= min_count and request.at - self._failure_times[0] >= min_span
        if (request.status == 410 and rules.gone_disables) or (
            has_failed_long and self.hook.policy == "standard"
        ):
            self.is_enabled = False

    def _fail(self, entry, now):
        if (
            entry.event.id in self._unrenderable_ids
            and MISSED not in entry.states
            and entry in self.get_heads()
        ):
            entry.has_failed = True
            self._record_progress(now)
        entry.states = {MISSED}
        self.failed_at = now
        if self.letter_book and entry.event.id not in self._forwarded_ids:
            self._forwarded_ids.add(entry.event.id)
            self.letter_book.queue(entry.event, now)

    def expire(self, now):
        """Apply the deadlines. Call this before the workers run."""
        window = self.hook.rules.window
        for entry in self.get_pending():
            age = now - entry.started_at
            has_expired = self.hook.time_to_live and age >= self.hook.time_to_live and self.is_served
            if has_expired and not self.may_have_open_breaker:
                self._fail(entry, now)
            elif has_expired or (
                window and age >= window - timedelta(minutes=2)
            ):  # Pauses extend the window.
                entry.states.add(MISSED)

    def settle(self, started_at, now):
        """Apply what the workers did between these times without making a request."""
        self._served_since = (self._served_since or started_at) if self.is_served else None
        if not self.is_enabled:
            for entry in self.get_pending():
                if entry.due_by <= started_at and entry in self.get_heads():
                    self._fail(entry, now)
                elif entry.due_from <= now:
                    entry.states.add(MISSED)
        elif self.is_served:
            for entry in self.get_heads():
                if self.cannot_send(entry) and entry.due_from <= now:
                    self._check_not_holding_others(entry, started_at)
                    entry.states = {RETRYING}
                    entry.has_failed = True
                    entry.blocked_at = entry.blocked_at or now
                    entry.due_by = now + MAX_SENDER_BACKOFF

    def _check_not_holding_others(self, entry, now):
        held = [later for later in self.get_pending() if later.due_by < now and not self.cannot_send(later)]
        is_overdue = entry.due_by <= now and self._may_have_failed(entry, now)
        if now - self._served_since < RENDER_GRACE_PERIOD:  # A pause extends the period.
            return
        assert not (held and is_overdue), f"{entry.event} cannot be rendered, and holds later events."

    def drop_old_events(self, now):
        cutoff = now - timedelta(days=TENANTS[self.hook.tenant].retention_days)
        for entry in list(self.entries.values()):
            if entry.event.at <= cutoff and not entry.is_pending:
                del self.entries[entry.event.id]

    def enable(self):
        self.is_enabled = True
        self._failure_times.clear()
        self._failure_count = 0
        self._successes_needed = 0

    def recover(self, now, order):
        """Queue everything again. `order` maps each event ID to its position in the order of emission."""
        for entry in sorted(self.entries.values(), key=lambda entry: order[entry.event.id]):
            if not entry.is_pending:
                self.queue(entry.event, now)
                self.entries[entry.event.id].restart(now, has_failed=entry.has_failed)
            elif entry.has_failed and entry.due_from > now + MIN_RECOVERED_DELAY:
                entry.restart(now, has_failed=True)
            elif entry.has_failed:
                entry.due_from = min(entry.due_from, now)

    def dismiss(self):
        for entry in self.entries.values():
            entry.is_dismissed = not entry.is_pending
