"""Take the stored calls of listeners. See `listeners`.

A worker claims a call, renews the claim while the listener runs, and then deletes the row. If the worker
dies, the claim expires, and the call is repeated up to MAX_ATTEMPTS times in all.
"""

import logging
import time
from collections.abc import Collection, Iterable
from contextvars import Context
from dataclasses import dataclass
from datetime import datetime, timedelta
from typing import Any, Final, NamedTuple

from django.db.models import F, Q

from ...conf import current
from ...db.transactions import Tx, db_now, run_transaction
from ...models import ListenerCall
from ...runtime.callbacks import call_synchronously
from .listeners import FannedOut, Registration, list_listener_names, list_listeners

logger = logging.getLogger("webhooks_app.listeners")

CLAIM_DURATION = timedelta(minutes=1)
MAX_ATTEMPTS: Final = 3
# A search continues after the previous call, to skip the deleted rows. It starts over after this many calls,
# because transactions do not commit in the order of their keys, and because claims expire.
CALLS_PER_SCAN: Final = 500

_EVENT_COLUMNS: Final = (
    "type",
    "tenant_id",
    "identity_id",
    "subject",
    "environment",
    "outbox_alias",
    "outbox_id",
)
# This finds nothing if the event has been erased or pruned, or if it has been withdrawn and is not delayed.
_READ_EVENT_COLUMN: Final = """(
    SELECT {}
    FROM webhooks_app_event
    WHERE public_id = webhooks_app_listenercall.event_id
        AND erased_at IS NULL
        AND outbox_alias IS NOT NULL
        AND outbox_id IS NOT NULL
        AND (cancelled_at IS NULL OR deliver_at IS NOT NULL)
)"""
# The range keeps the planner from following the primary key through the calls of all other listeners.
# With separate conditions instead of CASE, it could expect so few rows that it sorts the whole backlog.
_CLAIM_CALL: Final = f"""
    UPDATE webhooks_app_listenercall
    SET claimed_until = %(until)s,
        attempts = attempts + 1
    WHERE id = (
        SELECT id
        FROM webhooks_app_listenercall
        WHERE listener BETWEEN %(name)s AND %(name)s
            AND (listener, id) > (%(name)s, %(after)s)
            AND CASE WHEN claimed_until >= %(now)s THEN FALSE ELSE attempts < %(max_attempts)s END
        ORDER BY listener, id
        LIMIT 1
        {{lock}}
    )
    RETURNING
        id,
        attempts,
        event_id,
        endpoint_count,
        {", ".join(map(_READ_EVENT_COLUMN.format, _EVENT_COLUMNS))}
"""
_DELETE_CALLS: Final = "DELETE FROM webhooks_app_listenercall WHERE id IN %(ids)s"


class _ClaimedRow(NamedTuple):
    """A result of `_CLAIM_CALL`. If the event rules the call out, all of its columns are None."""

    key: int
    attempt: int
    event_id: str
    endpoint_count: int
    type: str | None
    tenant_id: str | None
    identity_id: str | None
    subject: str | None
    environment: str
    outbox_alias: str
    outbox_id: int


class Call(NamedTuple):
    """A call that this process has claimed."""

    key: int
    attempt: int
    listener: Registration
    event: FannedOut

    def run(self) -> None:
        """Call the listener without the caller's language and context variables, and log its exception."""
        if self.attempt > 1:
            message = "The call of %s for event %s is repeated, because its worker ended or it hung."
            logger.warning(message, self.listener.name, self.event.event_id)
        try:
            Context().run(call_synchronously, self.listener.function, self.event)
        except KeyboardInterrupt:
            raise
        except BaseException as error:  # Listeners can raise anything, including SystemExit.
            message = "notifier_handoff_failed: event %s of tenant %s: %s"
            logger.exception(message, self.event.event_id, self.event.tenant_id, type(error).__name__)


@dataclass(slots=True)
class _Search:
    """The search for one listener's calls.

    Attributes:
        after: The key of the previous call.
        may_have_skipped: Whether calls have been stored since the search began.
    """

    after: int = 0
    call_count: int = 0
    may_have_skipped: bool = False

    def move_on(self, claimed_key: int | None) -> bool:
        """Note the result of a claim, and return whether the search continues."""
        if claimed_key is None and not self.may_have_skipped:
            return False
        self.call_count += 1
        self.after = claimed_key if claimed_key and self.call_count % CALLS_PER_SCAN else 0
        self.may_have_skipped &= self.after > 0
        return True


class CallQueue:
    """The calls of this process's listeners, oldest first for each of them. Only one thread may use it."""

    def __init__(self) -> None:
        # The search of each listener that may have calls.
        self._searches: dict[str, _Search] = {}
        # The database's time, and when it was read on the monotonic clock.
        self._clock: tuple[datetime, float] | None = None

    @property
    def may_have_calls(self) -> bool:
        """Whether any listener may have a waiting call."""
        return bool(self._searches)

    def look_again(self) -> None:
        """Search for the calls of all listeners."""
        for name in list_listener_names():
            search = self._searches.setdefault(name, _Search())
            search.may_have_skipped = search.after > 0

    def stop_looking(self) -> None:
        """Claim no more calls."""
        self._searches = {}

    def advance(self, finished: Collection[Call], running: Collection[Call] = ()) -> list[Call]:
        """Delete the finished calls, and claim the next one of each listener that is not running.

        A crash interrupts all calls of a process, and does not show which one caused it. Only one repeated
        call therefore runs at a time, so that the others do not keep failing with that one.
        """
        keys = [call.key for call in finished]
        started = list(running)
        while True:
            names = self._searches.keys() - {call.listener.name for call in started}
            idle = [listener for listener in list_listeners() if listener.name in names]
            if not (idle or keys):
                return started[len(running) :]
            results = self._delete_and_claim(keys, idle, may_repeat=not _has_repeat(started))
            keys = []
            for listener, rows in zip(idle, results, strict=True):
                row = next(map(_ClaimedRow._make, rows), None)
                if not self._searches[listener.name].move_on(row.key if row else None):
                    del self._searches[listener.name]
                if row is None:
                    continue
                if (call := _build_call(listener, row)) is None:
                    keys.append(row.key)
                elif call.attempt > 1 and _has_repeat(started):
                    release_claim(call)
                else:
                    started.append(call)

    def _delete_and_claim(
        self, keys: list[int], listeners: list[Registration], *, may_repeat: bool
    ) -> list[Iterable[Any]]:
        """Return the claimed row of each listener, if any. The statements take one round trip."""
        now = self._read_time()
        params = {
            "now": now,
            "until": now + CLAIM_DURATION,
            "max_attempts": MAX_ATTEMPTS if may_repeat else 1,
        }

        def run(tx: Tx) -> list[Iterable[Any]]:
            if keys:
                tx.execute(_DELETE_CALLS, {"ids": keys})
            statement = _CLAIM_CALL.format(lock=tx.dialect.try_lock_sql)
            return [
                tx.query(statement, {**params, "name": name, "after": self._searches[name].after})
                for name, *_ in listeners
            ]

        return run_transaction(current().DATABASE, run, batched=True)

    def _read_time(self) -> datetime:
        """Return the database's time, without a round trip for each call."""
        if self._clock is None or time.monotonic() - self._clock[1] > CLAIM_DURATION.total_seconds():
            self._clock = db_now(), time.monotonic()
        then, read_at = self._clock
        return then + timedelta(seconds=time.monotonic() - read_at)


def _has_repeat(calls: Iterable[Call]) -> bool:
    return any(call.attempt > 1 for call in calls)


def _build_call(listener: Registration, row: _ClaimedRow) -> Call | None:
    """Return None if the event rules the call out."""
    if row.type is None:
        return None
    event = FannedOut(
        event_id=row.event_id,
        type=row.type,
        tenant_id=row.tenant_id,
        identity_id=row.identity_id,
        subject=row.subject,
        environment=row.environment,
        webhooks=row.endpoint_count,
        _outbox_location=(row.outbox_alias, row.outbox_id),
    )
    return Call(row.key, row.attempt, listener, event)


def make_calls() -> None:
    """Make all waiting calls in the calling thread."""
    queue = CallQueue()
    queue.look_again()
    calls: list[Call] = []
    while calls := queue.advance(calls):
        for call in calls:
            call.run()


def extend_claims(calls: Collection[Call]) -> None:
    """Renew the claims on calls that are still running."""
    rows = ListenerCall.objects.filter(pk__in=[call.key for call in calls])
    rows.update(claimed_until=db_now() + CLAIM_DURATION)


def release_claim(call: Call) -> None:
    """Give up a call that has not started. This uses up no attempt."""
    ListenerCall.objects.filter(pk=call.key).update(claimed_until=None, attempts=F("attempts") - 1)


def has_waiting_calls() -> bool:
    """Return whether this process's listeners have calls that a worker can claim."""
    names = list_listener_names()
    if not names:
        return False
    is_free = Q(claimed_until=None) | Q(claimed_until__lt=db_now())
    return ListenerCall.objects.filter(is_free, listener__in=names, attempts__lt=MAX_ATTEMPTS).exists()


def build_abandoned_filter(now: datetime) -> Q:
    """Return the condition for calls that are not repeated, because each attempt was interrupted."""
    return Q(attempts__gte=MAX_ATTEMPTS, claimed_until__lt=now)
