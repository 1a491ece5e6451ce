"""Functions of the host that hear of each event once it is fanned out, for example to notify people.

They run in a thread of their own, after the event's deliveries are made, and can neither delay nor repeat
these. Nothing is tried again: what fails or does not fit into the queue is logged, and the event goes on.
"""

import json
import logging
import os
import queue
import threading
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Any, Final, TypeAlias, TypeVar

from django.db import connections

from ..core.faults import Fault
from ..core.matching import EVERYTHING, check_patterns, matches
from ..exceptions import ConfigurationError
from ..models import OutboxEntry
from .fan_out.match import Planned

logger = logging.getLogger("webhooks_app.listeners")

# Events that may wait for slow listeners.
MOST: Final = 10_000


@dataclass(frozen=True, slots=True)
class FannedOut:
    """An event that is on its way to `webhooks` of them."""

    event_id: str
    type: str
    tenant_id: str | None
    identity_id: str | None
    subject: str | None
    environment: str
    webhooks: int
    _place: tuple[str, int]

    def data(self) -> Any:
        """Read its data; None when its payload is gone."""
        alias, key = self._place
        rows = OutboxEntry.objects.using(alias).filter(pk=key, event_id=self.event_id)
        body = rows.values_list("body", flat=True).first()
        return json.loads(bytes(body))["data"] if body else None


Listener: TypeAlias = Callable[[FannedOut], object]
L = TypeVar("L", bound=Listener)
_listeners: list[tuple[list[str], Listener]] = []


def on_event(*patterns: str) -> Callable[[L], L]:
    """Have a function called with each event of these types, or of all, after it is fanned out.

        @on_event("message.*")
        def notify(event): ...

    Raises ConfigurationError for a pattern that is none.
    """
    wanted = list(patterns) or [EVERYTHING]
    try:
        check_patterns(wanted)
    except Fault as fault:
        raise ConfigurationError(f"on_event: {fault}") from None

    def register(function: L) -> L:
        _listeners.append((wanted, function))
        return function

    return register


_waiting: queue.Queue[tuple[Listener, FannedOut]] = queue.Queue(MOST)


def begin() -> None:
    """Start the thread that calls listeners; for workers, once in a process."""
    threading.Thread(target=_run, args=[_waiting], name="webhooks-listeners", daemon=True).start()


def _run(waiting: queue.Queue[tuple[Listener, FannedOut]]) -> None:
    while True:
        _call(*waiting.get())
        if waiting.empty():
            connections.close_all()


def run_waiting() -> None:
    """Call listeners here and now with everything that waits; for tests and scripts."""
    while True:
        try:
            _call(*_waiting.get_nowait())
        except queue.Empty:
            return


def _call(listener: Listener, event: FannedOut) -> None:
    try:
        listener(event)
    except KeyboardInterrupt:
        raise
    except BaseException as error:  # also `sys.exit()`, which would end the thread of all
        _log(event, type(error).__name__, error)


def _after_fork() -> None:
    global _waiting
    _waiting = queue.Queue(MOST)


os.register_at_fork(after_in_child=_after_fork)


def tell(outbox_alias: str, events: Sequence[Planned]) -> None:
    """Tell listeners of events whose fan-out is committed. Never waits, never raises."""
    for each in events if _listeners else ():
        entry = each.item.entry
        if entry is None or not each.finished:
            continue
        event = FannedOut(
            event_id=entry.event_id,
            type=entry.type,
            tenant_id=entry.tenant_id,
            identity_id=entry.identity_id,
            subject=entry.subject,
            environment=entry.environment,
            webhooks=len(each.endpoint_ids),
            _place=(outbox_alias, entry.id),
        )
        for patterns, listener in _listeners:
            if any(matches(pattern, entry.type) for pattern in patterns):
                _put(listener, event)


def _put(listener: Listener, event: FannedOut) -> None:
    try:
        _waiting.put_nowait((listener, event))
    except queue.Full:
        _log(event, "too many wait")


def _log(event: FannedOut, why: str, error: BaseException | None = None) -> None:
    told = "notifier_handoff_failed: event %s of tenant %s: %s"
    logger.error(told, event.event_id, event.tenant_id, why, exc_info=error)
