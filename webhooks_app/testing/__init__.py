"""Test helpers that capture emitted events instead of sending them, and that pass events to handlers."""

import asyncio
import json
import logging
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from datetime import datetime
from typing import Any, overload
from unittest import mock

from django.db import connections
from django.db.backends.base.base import BaseDatabaseWrapper
from django.db.models import QuerySet
from django.utils import timezone

from .. import broadcasts, events
from ..actions.access.actor import Actor
from ..actions.jobs.broadcast import store_broadcast
from ..actions.jobs.job import parse_time_param
from ..conf import Settings
from ..connect.history import is_in_transaction
from ..core.events.context import NO_CONTEXT, EventContext
from ..core.matching.channels import split_channels
from ..models import Job, OutboxEntry
from ..pipeline.delays import cancellation
from ..pipeline.emitting.emit import Draft, EventRef, append_to_outbox
from .inbound import receive
from .providers import build_provider_request

__all__ = [
    "CapturedBroadcast",
    "CapturedEvent",
    "CapturedEvents",
    "build_provider_request",
    "captured_events",
    "receive",
]

logger = logging.getLogger("webhooks_app.testing")
logger.propagate = False  # Only a test that asks for this logger fails because of its warning.


@dataclass(frozen=True, slots=True)
class CapturedEvent:
    """A captured event, with its payload and routing attributes."""

    id: str
    type: str
    data: Any
    tenant: str | None
    identity: str | None
    owner: tuple[str, str] | None
    sequence: int | None
    subject: str | None
    environment: str
    occurred_at: datetime
    expires_at: datetime | None
    channels: tuple[str, ...] = ()
    deliver_at: datetime | None = None
    cancelled: bool = False
    context: EventContext = NO_CONTEXT


@dataclass(frozen=True, slots=True)
class CapturedBroadcast:
    """A captured call of `broadcast()`."""

    job_id: str
    type: str
    data: Any
    event_id: str | None
    environment: str
    expires_at: datetime | None
    channels: tuple[str, ...]


class CapturedEvents(Sequence[CapturedEvent]):
    """The events emitted so far, in order. Events from rolled-back transactions are excluded."""

    def __init__(self) -> None:
        self._event_ids_by_alias: dict[str, list[str]] = {}
        self._positions: dict[str, int] = {}
        self._frozen_events: list[CapturedEvent] | None = None
        self._broadcasts: dict[str, tuple[CapturedBroadcast, QuerySet[Any]]] = {}
        self._frozen_broadcasts: list[CapturedBroadcast] | None = None
        # The connections of the thread that has emitted last.
        self._connections: Sequence[BaseDatabaseWrapper] = ()

    @property
    def broadcasts(self) -> list[CapturedBroadcast]:
        """The broadcasts so far, in order. Those from rolled-back transactions are excluded."""
        if self._frozen_broadcasts is not None:
            return self._frozen_broadcasts
        return self._query(
            lambda: [captured for captured, rows in self._broadcasts.values() if rows.exists()]
        )

    def track_broadcast(self, job: Job, alias: str) -> None:
        """Track a new broadcast, and finish its job or its outbox entry so that it never runs."""
        rows: QuerySet[Any]
        if job.pk is None:
            rows = OutboxEntry.objects.using(alias).filter(event_id=job.public_id)
            rows.update(dispatched_at=timezone.now())
        else:
            rows = Job.objects.filter(public_id=job.public_id)
            rows.update(state=Job.State.CANCELLED, finished_at=job.created_at, payload=None)
        self._broadcasts.pop(job.public_id, None)  # An earlier call with this ID was rolled back.
        self._broadcasts[job.public_id] = (_build_captured_broadcast(job), rows)
        self._connections = connections.all(initialized_only=True)

    def track(self, alias: str, refs: Sequence[EventRef]) -> None:
        """Track events that were written to an outbox."""
        self._connections = connections.all(initialized_only=True)
        for ref in refs:
            if ref.created:
                self._event_ids_by_alias.setdefault(alias, []).append(ref.id)
                self._positions[ref.id] = len(self._positions)

    def finish(self) -> None:
        """Freeze the list and mark its events as dispatched, so that they are never sent."""
        self._frozen_events = self._get_events()
        self._frozen_broadcasts = self.broadcasts
        self._query(self._mark_dispatched)

    def _query[T](self, function: Callable[[], T]) -> T:
        """Call a function that uses the ORM, even from an event loop, in which Django forbids that."""
        try:
            asyncio.get_running_loop()
        except RuntimeError:
            pass
        else:
            with ThreadPoolExecutor(max_workers=1) as executor:
                return executor.submit(self._query_as_emitter, function).result()
        return function()

    def _query_as_emitter[T](self, function: Callable[[], T]) -> T:
        """Give a temporary thread the emitter's connections, because only they see the test's transaction."""
        with ExitStack() as stack:
            for connection in self._connections:
                connections[connection.alias] = connection
                connection.inc_thread_sharing()
                stack.callback(connection.dec_thread_sharing)
            return function()

    def _mark_dispatched(self) -> None:
        for alias, ids in self._event_ids_by_alias.items():
            OutboxEntry.objects.using(alias).filter(event_id__in=ids).update(dispatched_at=timezone.now())

    def _load_events(self) -> list[CapturedEvent]:
        entries: dict[str, OutboxEntry] = {}
        for alias, ids in self._event_ids_by_alias.items():
            entries |= OutboxEntry.objects.using(alias).in_bulk(ids, field_name="event_id")
        return [
            _build_captured_event(row)
            for row in sorted(entries.values(), key=lambda row: self._positions[row.event_id])
        ]

    def _get_events(self) -> list[CapturedEvent]:
        return self._query(self._load_events) if self._frozen_events is None else self._frozen_events

    def __iter__(self) -> Iterator[CapturedEvent]:
        return iter(self._get_events())

    def __len__(self) -> int:
        return len(self._get_events())

    @overload
    def __getitem__(self, index: int) -> CapturedEvent: ...
    @overload
    def __getitem__(self, index: slice) -> list[CapturedEvent]: ...
    def __getitem__(self, index: int | slice) -> CapturedEvent | list[CapturedEvent]:
        return self._get_events()[index]

    def __repr__(self) -> str:
        return repr(self._get_events())


def _build_captured_event(row: OutboxEntry) -> CapturedEvent:
    owner = None if row.owner_kind is None or row.owner_id is None else (row.owner_kind, row.owner_id)
    return CapturedEvent(
        id=row.event_id,
        type=row.type,
        data=json.loads(bytes(row.body))["data"],
        tenant=row.tenant_id,
        identity=row.identity_id,
        owner=owner,
        sequence=row.sequence,
        subject=row.subject,
        environment=row.environment,
        occurred_at=row.occurred_at,
        expires_at=row.expires_at,
        channels=split_channels(row.channels),
        deliver_at=row.deliver_at,
        cancelled=row.cancelled_at is not None,
        context=frozendict(json.loads(row.context or "{}")),
    )


def _build_captured_broadcast(job: Job) -> CapturedBroadcast:
    return CapturedBroadcast(
        job_id=job.public_id,
        type=job.params["type"],
        data=json.loads(b"{" + bytes(job.payload or b"").removeprefix(b","))["data"],
        event_id=job.params["event_id"],
        environment=str(job.environment),
        expires_at=parse_time_param(job.params, "expires_at"),
        channels=split_channels(job.params["channels"]),
    )


def _warn_if_outside_transaction(alias: str, drafts: Sequence[Draft]) -> None:
    """Log a warning if only the transaction of a `TestCase` prevented an `OutboxError`."""
    if events.requires_transaction(alias) and not is_in_transaction(alias):
        logger.warning(
            'Only the transaction of the test was open on database "%s" when %s was emitted. In production, '
            "this raises OutboxError. Wrap the change and its event in transaction.atomic(). If the test "
            "stands in for a caller that has a transaction, wrap the call in the test.",
            alias,
            ", ".join(sorted({draft.type for draft in drafts})),
        )


def _write_waiting_events() -> None:
    """Let a capture inside an atomic block have the events of exactly its own saves."""
    for connection in connections.all(initialized_only=True):
        events.write_waiting_events(connection.alias)


@contextmanager
def captured_events() -> Iterator[CapturedEvents]:
    """Capture the events and broadcasts of the block. They are never sent, even after the block ends.

    The `webhooks_app.testing` logger warns about a call that would have no transaction outside the test.
    """
    captured = CapturedEvents()

    def append_and_capture(alias: str, drafts: Sequence[Draft], settings: Settings) -> list[EventRef]:
        _warn_if_outside_transaction(alias, drafts)
        refs = append_to_outbox(alias, drafts, settings)
        captured.track(alias, refs)
        return refs

    def store_and_capture(actor: Actor, draft: Draft, alias: str) -> tuple[Job, bool]:
        _warn_if_outside_transaction(alias, [draft])
        job, is_created = store_broadcast(actor, draft, alias)
        if is_created:
            captured.track_broadcast(job, alias)
        return job, is_created

    _write_waiting_events()
    with (
        mock.patch.object(broadcasts, "store_broadcast", store_and_capture),
        mock.patch.object(events, "append_to_outbox", append_and_capture),
        mock.patch.object(broadcasts, "publisher"),
        mock.patch.object(events, "publisher"),
        mock.patch.object(cancellation, "publisher"),
    ):
        yield captured
        _write_waiting_events()
    captured.finish()
