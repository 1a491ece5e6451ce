"""Find out from the outbox what receivers know of a row that another transaction may have reported."""

from collections.abc import Collection
from dataclasses import replace
from typing import Any, Final

from django.utils import timezone

from ..core.events.changed_fields import PREVIOUS
from ..core.json.numbers import loads_exact
from ..db.dialect import Fragment
from ..db.dialect.postgresql import format_array_literal
from ..models import OutboxEntry
from ..pipeline.emitting.emit import Draft
from . import moves
from .attributes import NO_ATTRIBUTES
from .bindings import DELETED, Binding, ConnectedRow, registry
from .entries import Entry, find_last_entry, remember
from .instances import load_row, select_by_keys
from .participants import Participants
from .recording import Change, get_known_state
from .relations import get_concrete_model
from .shared_rows import SharedWrite, restore_related_rows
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
        SELECT id, row_key, transaction_id
        FROM webhooks_app_outboxentry
        WHERE row_key <= wanted.row_key AND row_key > ''
        ORDER BY row_key DESC, id DESC
        LIMIT 1
    ) AS event
    WHERE event.row_key = wanted.row_key
"""
_IS_CONCURRENT: Final = """
    AND event.transaction_id <> txid_current()
    AND NOT txid_visible_in_snapshot(event.transaction_id, %s::txid_snapshot)
"""


def find_last_events(row_keys: Collection[str], since: str | None = None) -> Fragment:
    """Return a query for the ID of each row's last event.

    Args:
        since: A moment after which another transaction must have committed the event. An earlier one is less
            certain than the row itself, because writes can be suppressed, and events skipped or erased.
    """
    keys = format_array_literal("text", row_keys)
    if since is None:
        return Fragment(_FIND_LAST_EVENTS, [keys])
    return Fragment(_FIND_LAST_EVENTS + _IS_CONCURRENT, [keys, since])


def read_event(binding: Binding, event: OutboxEntry, template: Draft | None = None) -> Snapshot:
    """Return the state that an event has reported. `template` has the values that the outbox lacks."""
    actions = {
        action
        for other in registry.values()
        if get_concrete_model(other.model) is get_concrete_model(binding.model)
        for action, name in other.events.items()
        if name == event.type
    }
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
        schema_class=binding.schema_class,
        is_model_event=True,
    )
    # If deletions have the same type, receivers may not have the row.
    return Snapshot(True, draft, event.tenant_id or "", data, has_waiting_change=DELETED in actions)


def apply_events(
    participants: Participants, rows: Collection[ConnectedRow], ids: Collection[int]
) -> set[ConnectedRow]:
    """Let the rows' changes start from these events, and return the rows that have one."""
    by_key = index_by_row_key(participants, rows) if ids else {}
    reported = set()
    for events in select_by_keys(OutboxEntry, ids, participants.using):
        for event in events:
            for row in by_key[event.row_key]:
                with participants.activate(row):
                    _apply_event(row, participants.changes[row], event, participants.using)
                reported.add(row)
    return reported


def index_by_row_key(
    participants: Participants, rows: Collection[ConnectedRow]
) -> dict[str, list[ConnectedRow]]:
    """Return the rows by the `row_key` of their events. A model and its proxy have the same one."""
    by_key: dict[str, list[ConnectedRow]] = {}
    for row in rows:
        with participants.activate(row):
            by_key.setdefault(row.binding.get_row_key(row.pk, participants.using), []).append(row)
    return by_key


def _apply_event(row: ConnectedRow, changes: list[Change], event: OutboxEntry, using: str) -> None:
    binding, pk, _ = row
    if changes[0].action == DELETED:
        draft = changes[0].draft
        known = read_event(binding, event, draft)
        if draft is None or known.tenant != (draft.tenant_id or ""):
            changes[0].draft = build_deleted_draft(binding, known)
        return
    last = find_last_entry(binding, pk, using)
    if last and last.is_deleted:
        return
    assumed = get_known_state(binding, pk, using, last)
    known = read_event(binding, event, assumed.draft if assumed else None)
    if binding.compares_states or assumed is None or assumed.tenant != known.tenant:
        _set_known_state(binding, pk, known, using)


def restore_state(row: ConnectedRow, writes: Collection[SharedWrite], using: str) -> None:
    """Let the changes of a row that has no event start from its state before `writes`."""
    binding, pk, _ = row
    known = EXCLUDED if binding.condition else None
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
