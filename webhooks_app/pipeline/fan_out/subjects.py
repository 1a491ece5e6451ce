"""Give sequence numbers to the events that have a subject but no sequence owner.

These events are numbered during fan-out, because locking a subject's counter in `emit()` would make the
project's transactions wait for each other and deadlock. Only one worker at a time fans out an outbox, so no
transactions compete for the counters here. See `subject_counters` for subjects that several sequences share.
"""

from collections.abc import Mapping, Sequence
from contextlib import nullcontext
from dataclasses import replace
from functools import partial
from typing import Final

from ...conf import current
from ...core.matching.ordering import SUBJECT_KIND
from ...db.transactions import Tx, open_cursor, run_transaction
from ..emitting.sequences import SequenceOwner
from .entries import Entry
from .match import PlannedEvent
from .subject_counters import advance_counters, find_counters

_NUMBER_TYPES: Final = {"entry_id": "bigint", "number": "bigint"}


def number_subjects(tx: Tx, outbox_alias: str, events: list[PlannedEvent]) -> list[PlannedEvent]:
    """Store the missing sequence numbers in the outbox, and return the events with their numbers.

    If the outbox is in another database than `tx`, the numbers are committed immediately. They are reused if
    `tx` is rolled back and the fan-out is retried.
    """
    entries = [entry for event in events if (entry := event.item.entry) and _may_be_counted(event, entry)]
    if not entries:
        return events
    with nullcontext(tx) if tx.alias == outbox_alias else open_cursor(outbox_alias) as reader:
        counters = find_counters(reader, entries)
    if not counters:
        return events
    counted = [entry for entry in entries if entry.id in counters]
    store = partial(_store_numbers, entries=counted, counters=counters, is_separate=tx.alias != outbox_alias)
    numbers = store(tx) if tx.alias == outbox_alias else run_transaction(outbox_alias, store)

    def with_number(event: PlannedEvent) -> PlannedEvent:
        entry = event.item.entry
        if entry is None or entry.owner_kind != SUBJECT_KIND or entry.id not in numbers:
            return event
        entry = replace(entry, owner_kind=None, sequence=numbers[entry.id])
        return replace(event, item=replace(event.item, entry=entry))

    return [with_number(event) for event in events]


def _may_be_counted(event: PlannedEvent, entry: Entry) -> bool:
    """Return whether the entry waits for a number, or is new and has an owner."""
    is_new = event.item.key is None
    return entry.owner_kind == SUBJECT_KIND or (
        is_new and entry.owner_id is not None and current().numbers_subjects
    )


def _store_numbers(
    tx: Tx, entries: Sequence[Entry], counters: Mapping[int, SequenceOwner], *, is_separate: bool
) -> dict[int, int | None]:
    ids = [entry.id for entry in entries]
    # A retry after a lost connection can find that the previous attempt was committed.
    tx.execute(
        f"""SELECT id, sequence FROM {tx.dialect.outbox_by_id_sql} WHERE id IN %(ids)s
        ORDER BY id {tx.dialect.row_lock_sql}""",
        {"ids": ids},
    )
    stored: dict[int, int | None] = dict(tx.fetchall())
    waiting = [entry for entry in entries if entry.id in stored and stored[entry.id] == entry.sequence]
    numbers = advance_counters(tx, waiting, counters, is_separate=is_separate)
    if numbers:
        # The first occurrence of `"sequence":null` is the envelope's field. Earlier string values cannot
        # contain that text, because their quotes are escaped.
        field = tx.dialect.concat_sql("""'"sequence":'""", "v.number")
        body = tx.dialect.replace_first_sql("body", """'"sequence":null'""", field)
        # The join repeats the IDs, so that PostgreSQL uses the primary key even with outdated statistics.
        statement = tx.dialect.update_outbox_sql(
            f"owner_kind = NULL, sequence = v.number, body = {body}",
            "%(numbers)s",
            "id = v.entry_id AND id IN %(ids)s",
        )
        tx.execute(
            statement, {"numbers": tx.dialect.values_table(_NUMBER_TYPES, list(numbers.items())), "ids": ids}
        )
    return stored | numbers
