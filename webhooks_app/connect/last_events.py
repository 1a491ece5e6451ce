"""Find out from the outbox what receivers know of a row that another transaction may have reported."""

from collections.abc import Collection
from dataclasses import replace
from functools import partial
from itertools import chain
from typing import Any, Final, NamedTuple

from django.utils import timezone

from ..core.events.changed_fields import PREVIOUS
from ..core.events.personal import read_personal_fields
from ..core.json.numbers import loads_exact
from ..db.dialect import Fragment
from ..db.dialect.postgresql import format_array_literal
from ..models import OutboxEntry
from ..pipeline.emitting.emit import Draft
from . import locks, moves
from .attributes import NO_ATTRIBUTES
from .bindings import DELETED, Binding, ConnectedRow
from .contexts import run_with_variables
from .entries import Entry, find_last_entry, remember
from .instances import load_row, select_by_keys
from .locks import Read
from .participants import Participants
from .recording import Change, get_known_state
from .shared_rows import SharedWrite, list_writes, restore_related_rows
from .snapshots import (
    EXCLUDED,
    Occasion,
    Snapshot,
    build_deleted_draft,
    read_stored_rows,
    suppress_serializer_errors,
    take_snapshot,
)

# The range keeps the planner from following the primary key through the events of all other rows.
_FIND_LAST_EVENTS: Final = """
    SELECT event.id
    FROM unnest(%s::text[]) AS wanted (row_key),
    LATERAL (
        SELECT id, transaction_id
        FROM webhooks_app_outboxentry
        WHERE row_key BETWEEN wanted.row_key AND wanted.row_key AND row_key > '' AND type = ANY(%s::text[])
        ORDER BY row_key DESC, id DESC
        LIMIT 1
    ) AS event
"""
_IS_RECENT: Final = f"WHERE ({locks.IS_CONCURRENT}) OR (%s AND transaction_id = txid_current())"


class Lookup(NamedTuple):
    """A read of the IDs of the last events of one binding's rows, with those rows by their `row_key`."""

    read: Read
    rows: dict[str, ConnectedRow]


def build_lookups(
    participants: Participants,
    rows: Collection[ConnectedRow],
    since: str | None = None,
    *,
    includes_own: bool = False,
) -> list[Lookup]:
    """Return the reads for these rows. A model and its proxy have the same `row_key`, but their own types.

    Args:
        since: A moment after which another transaction must have committed the event. An earlier one is less
            certain than the row itself, because writes can be suppressed, and events skipped or erased.
        includes_own: Whether an event of the current transaction also counts.
    """
    using = participants.using
    lookups = []
    for binding, group in participants.group(rows):
        with participants.activate(group[0]):
            by_key = {binding.get_row_key(row.pk, using): row for row in group}
        arrays = [format_array_literal("text", values) for values in (by_key, binding.events.values())]
        if since is None:
            query = Fragment(_FIND_LAST_EVENTS, arrays)
        else:
            query = Fragment(_FIND_LAST_EVENTS + _IS_RECENT, [*arrays, since, includes_own])
        lookups.append(Lookup(locks.read(query, using), by_key))
    return lookups


def read_event(binding: Binding, event: OutboxEntry, template: Draft | None = None) -> Snapshot:
    """Return the state that an event has reported. `template` has the values that the outbox lacks."""
    actions = {action for action, name in binding.events.items() if name == event.type}
    if actions == {DELETED}:
        return EXCLUDED
    data = loads_exact(bytes(event.body))["data"]
    if binding.include_previous and isinstance(data, dict):
        data.pop(PREVIOUS, None)
    owner = (event.owner_kind, event.owner_id) if event.owner_kind and event.owner_id else None
    draft = Draft(
        type=event.type,
        data=data,
        tenant_id=event.tenant_id,
        identity_id=event.identity_id,
        owner=owner,
        subject=event.subject,
        event_id=None,
        occurred_at=timezone.now(),
        expires_at=template.expires_at if template else None,
        environment=event.environment,
        channels=event.channels,
        deliver_at=template.deliver_at if template else None,
        row_key=event.row_key or "",
        owner_kinds=template.owner_kinds if template and template.owner == owner else (),
        owner_app=event.owner_app,
        schema_class=binding.schema_class,
        personal_paths=frozenset(read_personal_fields(event.attributes)),
        is_model_event=True,
    )
    # If deletions have the same type, receivers may not have the row.
    return Snapshot(True, draft, event.tenant_id or "", data, has_waiting_change=DELETED in actions)


def apply_events(participants: Participants, lookups: Collection[Lookup]) -> set[ConnectedRow]:
    """Let the rows' changes start from the events that have been found, and return the rows that have one."""
    reported = set()
    for read, rows in lookups:
        for event in chain.from_iterable(select_by_keys(OutboxEntry, read.values, participants.using)):
            row = rows[event.row_key]
            with participants.activate(row):
                _apply_event(row, participants.find_deletion(row), event, participants.using)
            reported.add(row)
    return reported


def apply_last_events(participants: Participants, rows: Collection[ConnectedRow]) -> set[ConnectedRow]:
    """Do what `apply_events()` does with each row's last event, however old that is."""
    if lookups := build_lookups(participants, rows):
        locks.run(participants.using, [], [lookup.read for lookup in lookups])
    return apply_events(participants, lookups)


def _apply_event(row: ConnectedRow, deletion: Change | None, event: OutboxEntry, using: str) -> None:
    binding, pk, _ = row
    if deletion:
        draft = deletion.draft
        known = read_event(binding, event, draft)
        if draft is None or known.tenant != (draft.tenant_id or ""):
            deletion.draft = build_deleted_draft(binding, known)
        return
    last = find_last_entry(binding, pk, using)
    if last and last.is_deleted:
        return
    assumed = get_known_state(binding, pk, using, last)
    known = read_event(binding, event, assumed.draft if assumed else None)
    if binding.compares_states or assumed is None or assumed.tenant != known.tenant:
        _set_known_state(binding, pk, known, using)


def find_earlier_states(participants: Participants, rows: set[ConnectedRow]) -> None:
    """Find out what receivers know of rows that were not read before the writes through their anchors."""
    using = participants.using
    unreported = rows - apply_last_events(participants, rows)
    writes = list_writes(using) if unreported else []
    for row in unreported:
        with participants.activate(row):
            run_with_variables(
                participants.changes[row][-1].variables, partial(_restore_state, row, writes, using)
            )


def lacks_earlier_state(participants: Participants, row: ConnectedRow) -> bool:
    """Return whether a row may not have been read before the transaction's writes through anchors."""
    if not row.binding.compares_states:
        return True  # Nothing records when its state was read.
    with participants.activate(row):
        last = find_last_entry(row.binding, row.pk, participants.using)
    return last is None or last.follows_shared_write or participants.find_deletion(row) is not None


def _restore_state(row: ConnectedRow, writes: Collection[SharedWrite], using: str) -> None:
    """Let the changes of a row that has no event start from its state before `writes`."""
    binding, pk, _ = row
    if not binding.compares_states and moves.get_earlier_state(binding, pk, using):
        return  # The stored row can include its own move.
    known = EXCLUDED if binding.condition and find_last_entry(binding, pk, using) is None else None
    stored = load_row(binding.model, pk, using)
    own_writes = [write for write in writes if write.change.binding is binding]
    with suppress_serializer_errors(), read_stored_rows(using):
        if stored is not None and restore_related_rows(stored, own_writes):
            types = binding.events.values()
            snapshot = take_snapshot(
                binding, stored, using, types, attributes=NO_ATTRIBUTES, occasion=Occasion.OTHER
            )
            known = replace(
                snapshot, has_waiting_change=True
            )  # It can include the transaction's other writes.
    if known is not None:
        _set_known_state(binding, pk, known, using)


def _set_known_state(binding: Binding, pk: Any, known: Snapshot, using: str) -> None:
    if binding.compares_states:
        remember(Entry(binding, pk, known), using)
    else:
        moves.set_earlier_state(binding, pk, using, known)
