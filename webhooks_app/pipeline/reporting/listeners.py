"""Register the project's `on_event` functions, called listeners, and store their calls.

Fan-out stores a `ListenerCall` for each matching listener, in the transaction that creates the deliveries.
`listener_calls` takes them. A process without listeners runs no statement for them.
"""

import json
import logging
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from datetime import datetime
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from django.db.models import F

from ...core.compression import decode_body
from ...core.matching.subscriptions import ALL_EVENTS_PATTERN, check_patterns, matches
from ...core.validation import InvalidValue
from ...db.keyset import InArray
from ...db.transactions import Tx
from ...exceptions import ConfigurationError
from ...models import Delivery, ListenerCall, OutboxEntry
from ...runtime.callbacks import get_function_name

if TYPE_CHECKING:
    from ..fan_out.match import PlannedEvent

logger = logging.getLogger("webhooks_app.listeners")

_COLUMN_TYPES: Final = {
    "listener": "text",
    "event_id": "text",
    "endpoint_count": "int",
    "created_at": "timestamptz",
}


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


class Registration(NamedTuple):
    """A listener, and the name that identifies it in every process."""

    name: str
    patterns: Sequence[str]
    function: Listener

    def matches(self, event_type: str) -> bool:
        return any(matches(pattern, event_type) for pattern in self.patterns)


_listeners: list[Registration] = []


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
        _listeners.append(Registration(name, type_patterns, function))
        return function

    return register


def has_listener(event_type: str) -> bool:
    """Return whether an `on_event()` function is registered for an event type."""
    return any(listener.matches(event_type) for listener in _listeners)


def list_listeners() -> Sequence[Registration]:
    """Return this process's listeners, in the order of their registration."""
    return _listeners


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


def discard_calls(event_ids: Sequence[str]) -> None:
    """Delete and log the calls that are still waiting when their events are pruned."""
    count, _ = ListenerCall.objects.filter(InArray(F("event_id"), event_ids)).delete()
    if count:
        logger.error("notifier_handoff_failed: %d calls waited until their events were pruned", count)
