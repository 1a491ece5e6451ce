"""Call the project's `on_event` functions, called listeners, after each event is fanned out.

Fan-out stores a `ListenerCall` for each matching listener, in the transaction that creates the deliveries. A
worker that has the listener deletes the row and then calls it. A call is therefore never repeated, and a
crash loses only the call in progress. A process without listeners runs none of these statements.
"""

import json
import logging
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass, replace
from datetime import datetime
from functools import partial
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from django.db.models import F

from ...core.compression import decode_body
from ...core.matching.subscriptions import ALL_EVENTS_PATTERN, check_patterns, matches
from ...core.validation import InvalidValue
from ...db.keyset import InArray
from ...db.transactions import Tx, run_transaction
from ...exceptions import ConfigurationError
from ...models import Delivery, ListenerCall, OutboxEntry
from ...runtime.callbacks import call_synchronously, get_function_name

if TYPE_CHECKING:
    from ..fan_out.match import PlannedEvent

logger = logging.getLogger("webhooks_app.listeners")

# A search continues after the previous call, to skip the deleted rows. It starts over after this many calls,
# because transactions do not commit in the order of their keys.
CALLS_PER_SCAN: Final = 500

_COLUMN_TYPES: Final = {
    "listener": "text",
    "event_id": "text",
    "endpoint_count": "int",
    "created_at": "timestamptz",
}
_TAKE_CALL: Final = """
    DELETE FROM webhooks_app_listenercall
    WHERE id = (
        SELECT id
        FROM webhooks_app_listenercall
        WHERE id > %(after)s
            AND listener IN %(names)s
        ORDER BY id
        LIMIT 1
        {lock}
    )
    RETURNING id, listener, event_id, endpoint_count
"""
# This finds nothing if the event has been erased or pruned, or if it has been withdrawn and is not delayed.
_READ_EVENT: Final = """
    SELECT type, tenant_id, identity_id, subject, environment, outbox_alias, outbox_id
    FROM webhooks_app_event
    WHERE public_id = %(event)s
        AND erased_at IS NULL
        AND outbox_alias IS NOT NULL
        AND outbox_id IS NOT NULL
        AND (cancelled_at IS NULL OR deliver_at IS NOT NULL)
"""


@dataclass(frozen=True, slots=True)
class FannedOut:
    """The argument of an `on_event` function.

    `webhooks` is the number of endpoints that receive the event.
    """

    event_id: str
    type: str
    tenant_id: str | None
    identity_id: str | None
    subject: str | None
    environment: str
    webhooks: int
    # The database alias and the primary key of the event's outbox entry.
    _outbox_location: tuple[str, int]

    def data(self) -> Any:
        """Load the event's data from the outbox. Return None if the payload has been removed."""
        alias, key = self._outbox_location
        rows = OutboxEntry.objects.using(alias).filter(pk=key, event_id=self.event_id)
        body = rows.values_list("body", flat=True).first()
        return json.loads(decode_body(body))["data"] if body else None


type Listener = Callable[[FannedOut], object]


class _Registration(NamedTuple):
    """A listener, and the name that identifies it in every process."""

    name: str
    patterns: Sequence[str]
    function: Listener

    def matches(self, event_type: str) -> bool:
        return any(matches(pattern, event_type) for pattern in self.patterns)


class Call(NamedTuple):
    """A call that this process has taken, and must make."""

    listener: _Registration
    event: FannedOut

    def run(self) -> None:
        """Call the listener, and log its exception."""
        try:
            call_synchronously(self.listener.function, self.event)
        except KeyboardInterrupt:
            raise
        except BaseException as error:  # This includes SystemExit, which would end the shared thread.
            message = "notifier_handoff_failed: event %s of tenant %s: %s"
            logger.exception(message, self.event.event_id, self.event.tenant_id, type(error).__name__)


_listeners: list[_Registration] = []


def on_event[L: Listener](*patterns: str) -> Callable[[L], L]:
    """Register a function to call after each matching event is fanned out.

    Without patterns, all events match.

        @on_event("message.*")
        def notify(event): ...

    Raises:
        ConfigurationError: a pattern is invalid.
    """
    type_patterns = list(patterns) or [ALL_EVENTS_PATTERN]
    try:
        check_patterns(type_patterns)
    except InvalidValue as error:
        raise ConfigurationError(f"on_event: {error}") from None

    def register(function: L) -> L:
        name = get_function_name(function)
        # Lambdas, and the functions that one factory returns, have the same path. A number alone could
        # stand for a listener of other types after a deployment.
        if "<" in name:
            name = f"{name}({', '.join(type_patterns)})"
        if count := sum(listener.name.partition("#")[0] == name for listener in _listeners):
            name = f"{name}#{count + 1}"
        _listeners.append(_Registration(name, type_patterns, function))
        return function

    return register


def has_listener(event_type: str) -> bool:
    """Return whether an `on_event()` function is registered for an event type."""
    return any(listener.matches(event_type) for listener in _listeners)


def list_listener_names() -> list[str]:
    """Return the names of this process's listeners."""
    return [listener.name for listener in _listeners]


def store_calls(tx: Tx, events: Sequence[PlannedEvent], now: datetime) -> bool:
    """Store the calls for events whose fan-out ends in this batch, and return whether there are any.

    Call this before the batch's deliveries are written.
    """
    rows = []
    for event in events if _listeners else ():
        entry = event.item.entry
        if entry is None or not event.finished:
            continue
        if names := [listener.name for listener in _listeners if listener.matches(entry.type)]:
            endpoint_count = len(event.endpoint_ids)
            if event.item.key is not None:  # Earlier batches have created some of the deliveries.
                endpoint_count += Delivery.objects.filter(event_id=event.item.key).count()
            rows += [(name, entry.event_id, endpoint_count, now) for name in names]
    if rows:
        tx.insert("webhooks_app_listenercall", _COLUMN_TYPES, rows)
    return bool(rows)


def has_waiting_calls() -> bool:
    """Return whether calls are waiting for this process's listeners."""
    names = list_listener_names()
    return bool(names) and ListenerCall.objects.filter(listener__in=names).exists()


def take_calls(delivery_alias: str, stopping: Callable[[], bool] = lambda: False) -> Iterator[Call]:
    """Remove and yield the calls of this process's listeners one at a time, oldest first."""
    after = 0
    scanned_count = 0
    while _listeners and not stopping():
        key, calls = run_transaction(delivery_alias, partial(_take_call, after=after), batched=True)
        if key is None and not after:
            return
        scanned_count += 1
        after = key if key is not None and scanned_count % CALLS_PER_SCAN else 0
        yield from calls


def _take_call(tx: Tx, *, after: int) -> tuple[int | None, Iterable[Call]]:
    """Delete the next row, if there is one. Return its key, and its call unless the event rules that out.

    The call is built when it is iterated over, so that the query for its event is sent with the commit.
    """
    listeners = {listener.name: listener for listener in _listeners}
    statement = _TAKE_CALL.format(lock=replace(tx, skip_locked=True).lock_clause)
    rows = list(tx.query(statement, {"after": after, "names": list(listeners)}))
    if not rows:
        return None, ()
    [(key, name, event_id, endpoint_count)] = rows
    events = tx.query(_READ_EVENT, {"event": event_id})
    return key, (Call(listeners[name], _build_event(event_id, endpoint_count, row)) for row in events)


def _build_event(event_id: str, endpoint_count: int, row: Sequence[Any]) -> FannedOut:
    event_type, tenant_id, identity_id, subject, environment, outbox_alias, outbox_id = row
    return FannedOut(
        event_id=event_id,
        type=event_type,
        tenant_id=tenant_id,
        identity_id=identity_id,
        subject=subject,
        environment=environment,
        webhooks=endpoint_count,
        _outbox_location=(outbox_alias, outbox_id),
    )


def discard_calls(event_ids: Sequence[str]) -> None:
    """Delete and log the calls that are still waiting when their events are pruned."""
    count, _ = ListenerCall.objects.filter(InArray(F("event_id"), event_ids)).delete()
    if count:
        logger.error("notifier_handoff_failed: %d calls waited until their events were pruned", count)
