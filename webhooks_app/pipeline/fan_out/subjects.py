"""Give sequence numbers to the events that have a subject but no sequence owner.

These events are numbered during fan-out, because locking a subject's counter in `emit()` would make the
project's transactions wait for each other and deadlock. Only one worker at a time fans out an outbox, so no
transactions compete for the counters here.
"""

from collections.abc import Sequence
from dataclasses import replace
from typing import Final

from ...core.ordering import SUBJECT_KIND, subject_owner
from ...db.transactions import Tx, run_transaction
from ..sequences import SequenceOwner, allocate
from .entries import Entry
from .match import PlannedEvent

_NUMBER_TYPES: Final = {"entry_id": "bigint", "number": "bigint"}
_LOCK: Final = "SELECT id, sequence FROM {} WHERE {} ORDER BY id {}"
_ASSIGNMENTS: Final = "owner_kind = NULL, sequence = v.number, body = {}"


def number_subjects(tx: Tx, outbox_alias: str, events: list[PlannedEvent]) -> list[PlannedEvent]:
    """Store the missing sequence numbers in the outbox, and return the events with their numbers.

    If the outbox is in another database than `tx`, the numbers are committed immediately. They are reused if
    `tx` is rolled back and the fan-out is retried.
    """
    entries = [entry for each in events if (entry := each.item.entry) and entry.owner_kind == SUBJECT_KIND]
    if not entries:
        return events
    if tx.alias == outbox_alias:
        numbers = _store_numbers(tx, entries)
    else:
        numbers = run_transaction(outbox_alias, lambda outbox: _store_numbers(outbox, entries))

    def with_number(event: PlannedEvent) -> PlannedEvent:
        entry = event.item.entry
        if entry is None or entry.id not in numbers:
            return event
        entry = replace(entry, owner_kind=None, sequence=numbers[entry.id])
        return replace(event, item=replace(event.item, entry=entry))

    return [with_number(event) for event in events]


def _store_numbers(tx: Tx, entries: Sequence[Entry]) -> dict[int, int | None]:
    condition, ids = tx.dialect.in_condition("id", [entry.id for entry in entries])
    # A retry after a lost connection can find that the previous attempt was committed.
    tx.execute(_LOCK.format(tx.dialect.outbox_by_id_sql, condition, tx.dialect.row_lock_sql), ids)
    stored: dict[int, int | None] = dict(tx.fetchall())
    owners = {
        entry.id: SequenceOwner((entry.tenant_id or "", *subject_owner(entry.subject, entry.environment)))
        for entry in entries
        if entry.subject is not None and entry.id in stored and stored[entry.id] is None
    }
    numbers = dict(zip(owners, allocate(tx, list(owners.values())), strict=True))
    if numbers:
        source, params = tx.dialect.values_table(_NUMBER_TYPES, list(numbers.items()))
        # The first occurrence of `"sequence":null` is the envelope's field. Earlier string values cannot
        # contain that text, because their quotes are escaped.
        field = tx.dialect.concat_sql("""'"sequence":'""", "v.number")
        body = tx.dialect.replace_first_sql("body", """'"sequence":null'""", field)
        # The join repeats the IDs, so that PostgreSQL uses the primary key even with outdated statistics.
        join = f"id = v.entry_id AND {condition}"
        tx.execute(tx.dialect.update_outbox_sql(_ASSIGNMENTS.format(body), source, join), [*params, *ids])
    return stored | numbers
