"""What the tables say there is to do (new events, endpoints whose alarm rings), and when to look at them."""

import logging
import time
from dataclasses import dataclass, field
from datetime import datetime, timedelta

from django.db import DatabaseError, InterfaceError, connections

from ..conf import current
from ..db import transactions
from ..db.transactions import reading
from ..pipeline.fan_out.entries import FIRST_WAITING, HAS_WAITING, has_waiting
from ..pipeline.fan_out.faults import postponed_tenants
from ..pipeline.fan_out.write import UNFANNED
from ..pipeline.states import EPOCH

logger = logging.getLogger("webhooks_app.pipeline")

# Seconds between two looks: while there was work a moment ago, while leases are full, and else.
LOOK_ON, LOOK_BUSY, IDLE = 0.0125, 0.03, 0.25
# A look that takes long, beside an old snapshot, is worth fewer of them: a fiftieth of the time goes there.
REST_PER_LOOK = 50.0
# How long a worker goes on looking that often after the last work; longer than `publisher.GAP`.
AWAKE = 0.1
# Whoever was woken within so many seconds is the one of its pool to whom the messages go.
CALLED = 1.0
# Alarms are set to the present of a transaction that may have begun a moment ago.
MOMENT = timedelta(seconds=1)
# Deliveries that have been due for so long wait for more than their turn.
LATE = timedelta(seconds=0.2)


@dataclass(slots=True)
class Work:
    """The outbox databases with events to fan out (None: the sender's own), and the first alarm there is.

    `took` are the seconds that the database needed. `rings`: an alarm does, and this process is to hear it.
    `since`: no alarm is older; while somebody holds an old snapshot the index has those that rang before.
    """

    now: datetime
    took: float = 0.0
    rings: bool = False
    outboxes: list[str | None] = field(default_factory=list)
    next_at: datetime | None = None

    @property
    def since(self) -> datetime:
        """A moment before which no alarm is set, but for what a slow transaction commits late."""
        return min(self.next_at or self.now, self.now) - MOMENT


def look(alias: str, since: datetime = EPOCH) -> Work:
    """Look at all outbox databases and at the alarms; those before `since` are left out."""
    outboxes = current().OUTBOX_DATABASES
    mine = HAS_WAITING if alias in outboxes else "FALSE"
    with reading(alias) as tx:
        # From a table of its own: compared with a plain value PostgreSQL would plan every look anew.
        item, value = tx.dialect.values({"since": "timestamptz"}, [(tx.dialect.time(since),)])
        tx.execute(
            f"""SELECT {mine}, EXISTS (SELECT 1 FROM webhooks_app_event WHERE {UNFANNED}),
            (SELECT min(next_at) FROM webhooks_app_endpointstate
            WHERE next_at >= (SELECT v.since FROM {item})),
            {tx.dialect.now_sql}, {tx.dialect.took_sql}""",
            value,
        )
        waits, own, next_at, present, took = tx.row()
        found = Work(transactions.read(present), float(took), next_at=tx.dialect.moment(next_at))
    if waits and (postponed := postponed_tenants()):
        waits = has_waiting(alias, postponed)
    found.outboxes += [alias] if waits else []
    found.outboxes += [outbox for outbox in outboxes if outbox != alias and _waits(outbox)]
    found.outboxes += [None] if own else []
    return found


def is_late(alias: str, found: Work) -> bool:
    """Whether an alarm rings unheard, or something waits that the processes at work do not get to."""
    with reading(alias) as tx:
        since, now, late = (tx.dialect.time(each) for each in (found.since, found.now, found.now - LATE))
        tx.execute(
            f"""SELECT EXISTS (SELECT 1 FROM webhooks_app_endpointstate
            WHERE next_at >= %s AND next_at <= %s AND (next_at < %s OR due_at < %s))
            OR EXISTS (SELECT 1 FROM ({FIRST_WAITING}) AS w WHERE recorded_at < %s)
            OR EXISTS (SELECT 1 FROM webhooks_app_event WHERE {UNFANNED} AND recorded_at < %s)""",
            [since, now, late, late, late, late],
        )
        return bool(tx.row()[0])


class Watch:
    """When a process looks: at once when it is called, often while there is work, else a few times a second.

    `at` is the next time, on the local clock. `since`: no alarm is older.
    """

    def __init__(self, alias: str, *, idle: float, place: int | None) -> None:
        self.at, self.since = 0.0, EPOCH
        self._alias, self._idle, self._place = alias, idle, place
        self._busy_at = self._called_at = self._alarm_at = self._cost = 0.0
        # Database time, told on by the local clock from the last look.
        self._looked_at: tuple[datetime, float] = EPOCH, 0.0

    def call(self) -> None:
        """Look at once: somebody says that there is work."""
        self.at, self._called_at = 0.0, time.monotonic()

    def found_work(self) -> None:
        """Look often for a while: there was something to do."""
        self._busy_at = time.monotonic()

    def present(self) -> datetime:
        """Return the database's time."""
        at, mark = self._looked_at
        return at + timedelta(seconds=time.monotonic() - mark)

    def look(self, *, is_full: bool) -> Work:
        """Look now, and plan the next look; `is_full`: leases are full, which leaves less time for it."""
        now = time.monotonic()
        work = look(self._alias, self.since)
        self._looked_at, self.since = (work.now, now), work.since
        wait = self._idle if work.next_at is None else (work.next_at - work.now).total_seconds()
        if (wait <= 0 or work.outboxes) and self._is_spare(now) and not is_late(self._alias, work):
            wait, work.outboxes = self._idle, []
        work.rings = wait <= 0
        if work.rings or work.outboxes:
            self._busy_at = now
        self._alarm_at, self._cost = now + wait, REST_PER_LOOK * work.took
        pause = self._pause(is_full=is_full)
        longest = pause if now - self._busy_at < AWAKE else self._idle
        self.at = now + (pause if is_full else min(longest, max(pause, wait)))
        return work

    def soon(self, *, is_full: bool) -> None:
        """Look again soon: something was changed."""
        self.at = min(self.at, time.monotonic() + self._pause(is_full=is_full))

    def leave_events(self) -> None:
        """Look for alarms only: another process sees to new events; two would cost more and be no faster."""
        self.at = min(self._alarm_at, time.monotonic() + self._idle)

    def _pause(self, *, is_full: bool) -> float:
        return max(LOOK_BUSY if is_full else LOOK_ON, min(self._idle, self._cost))

    def _is_spare(self, now: float) -> bool:
        """Whether another process of the pool is called for what there is.

        This one helps when something is late: two that share what one can do get into each other's way.
        """
        return self._place is not None and now - self._called_at > CALLED


def _waits(outbox_alias: str) -> bool:
    try:
        return has_waiting(outbox_alias, postponed_tenants())
    except (DatabaseError, InterfaceError) as error:
        logger.warning("outbox database %s does not answer: %s", outbox_alias, type(error).__name__)
        connections[outbox_alias].close()
        return False
