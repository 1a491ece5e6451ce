"""Write the event of a connected row to the outbox, and replace its data until the transaction commits.

If the model's database has no outbox and is neither PostgreSQL nor SQLite, the event is instead written to
the app's database after the commit.
"""

import logging
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field, replace
from typing import Final

from django.db import connections, transaction

from ..conf import current, require_valid
from ..core.events.context import EventContext
from ..core.json.numbers import loads_exact
from ..db.broken_transactions import is_broken
from ..db.routers import SUPPORTED_VENDORS
from ..events import get_outbox_alias, record_drafts
from ..pipeline.emitting.emit import Draft, EventRef, replace_data, serialize
from ..runtime.ids import new_id
from .contexts import run_with_variables
from .entries import Entry
from .history import TransactionHistory
from .internals.transactions import get_blocks
from .snapshots import Snapshot, with_previous_values
from .state import get_state

logger = logging.getLogger("webhooks_app.pipeline")

MAX_BATCH_BYTES: Final = 4 * 2**20
# The settings that storing a serialized event reads. If that is postponed, an error would lose the event.
_STORING_SETTINGS = (
    "DATABASE",
    "OUTBOX_DATABASES",
    "QUEUE",
    "REQUIRE_ATOMIC",
    "SUBJECT_SEQUENCES",
    "TRACING",
)


@dataclass(slots=True, eq=False)
class EventBatch:
    """Serialized events that are written with one statement.

    Attributes:
        depth: The number of atomic blocks that were open when the batch began.
        size: The bytes of the bodies that have not been written.
    """

    depth: int
    drafts: list[Draft] = field(default_factory=list)
    size: int = 0


# How many events of each batch have been written. A serializer can cause that in a block that it rolls back.
_written_counts: TransactionHistory[int] = TransactionHistory()


@contextmanager
def batch_events(using: str) -> Iterator[None]:
    """Write the events of a block together. With tracing, each needs the context of its own write."""
    state = get_state(using)
    if state.batch is not None or current().TRACING or writes_after_commit(using):
        yield
        return
    batch = state.batch = EventBatch(len(get_blocks(connections[using])))
    try:
        yield
    finally:
        try:
            if not is_broken(connections[using]):  # The project can catch a later row's error, and commit.
                write_batch(using, is_last=True)
        finally:
            state.batch = None
            batch.drafts.clear()


@contextmanager
def before_partial_write(using: str, function: Callable[[list[Draft]], None]) -> Iterator[None]:
    """Call `function` with the events of each statement in a block, unless they are all that remain."""
    state = get_state(using)
    outer_function = state.counter_lock
    state.counter_lock = outer_function or function
    try:
        yield
    finally:
        state.counter_lock = outer_function


def _record_part(drafts: list[Draft], using: str) -> list[EventRef]:
    if counter_lock := get_state(using).counter_lock:
        counter_lock(drafts)
    return record_drafts(drafts, using)


def write_batch(using: str, *, is_last: bool = False) -> None:
    """Write the events that wait in the current batch, if there is one."""
    if (batch := get_state(using).batch) is None:
        return
    start = next(_written_counts.newest_first(using, batch), 0)
    if drafts := batch.drafts[start:]:
        record = record_drafts if is_last else _record_part
        record(drafts, using)
        batch.size = 0
        if len(get_blocks(connections[using])) == batch.depth:
            batch.drafts.clear()
        _written_counts.add(using, batch, len(batch.drafts))


def _add_to_batch(batch: EventBatch, draft: Draft, using: str) -> str:
    """Serialize an event now, so that an error is raised for its own row, and return its ID."""
    get_outbox_alias(using)
    require_valid(*_STORING_SETTINGS)
    event_id = new_id("evt")
    parts = serialize(event_id, draft, current())
    batch.drafts.append(replace(draft, data=None, serialized=(event_id, parts)))
    batch.size += len(parts[1])
    if batch.size > MAX_BATCH_BYTES:
        write_batch(using)
    return event_id


def writes_after_commit(using: str) -> bool:
    """Return whether the events of a database's rows cannot be stored in their transaction."""
    return connections[using].vendor not in SUPPORTED_VENDORS and using not in current().OUTBOX_DATABASES


def write_event(entry: Entry, draft: Draft, using: str) -> None:
    """Store an event, and set the `event_id` of `entry` if its data can be replaced."""
    draft.context = entry.context
    batch = get_state(using).batch
    # Only the database knows whether a given ID is in use.
    if batch and draft.event_id is None and len(get_blocks(connections[using])) == batch.depth:
        entry.event_id = _add_to_batch(batch, draft, using)
        return
    if not writes_after_commit(using):
        write_batch(using)
        (ref,) = _record_part([draft], using)
        # If `created` is false, the event ID was already in use. That earlier event must not be changed.
        entry.event_id = ref.id if ref.created else None
        return
    # The event can be written only after the commit, but it is serialized now. Invalid data then makes the
    # save fail, and later changes to the instance do not affect the event. `serialize()` returns the body in
    # two parts, and "null" stands in for the sequence number between them.
    body = b"null".join(serialize(draft.event_id or new_id("evt"), draft, current()))
    require_valid(*_STORING_SETTINGS)
    frozen_draft = replace(draft, data=loads_exact(body)["data"])
    transaction.on_commit(lambda: _write_after_commit(entry, frozen_draft, using), using=using)


def _write_after_commit(entry: Entry, draft: Draft, using: str) -> None:
    alias = current().DATABASE
    try:
        if entry.is_stale:
            draft = run_with_variables(entry.variables, lambda: entry.take_new_snapshot(using)).draft or draft
            draft.context = entry.context
        with transaction.atomic(using=alias):
            record_drafts([draft], alias)
    except Exception:  # Raising would skip the remaining callbacks, and the change is already committed.
        logger.exception(
            "The %s event for %s %s is lost. The change was committed, but writing to database %r failed.",
            *(draft.type, entry.binding.model._meta.label, entry.pk, alias),
        )


def amend_event(entry: Entry, context: EventContext, using: str) -> Snapshot | None:
    """Make the event show the row's current state, and return that. None means that a new event is needed."""
    if writes_after_commit(using):
        if entry.binding.compares_states:
            return None
        entry.is_stale = True
        entry.context = context
        return entry.snapshot
    if entry.event_id is None:
        return None
    write_batch(using)
    snapshot = entry.take_new_snapshot(using)
    if snapshot.draft is None:
        return None
    draft = with_previous_values(entry.binding, snapshot.draft, entry.before, snapshot)
    draft.context = context
    return snapshot if replace_data(using, entry.event_id, draft, current()) else None
