"""Give sequence numbers to the events that have a subject but no sequence owner.

These events are numbered during fan-out, because locking a subject's counter in `emit()` would make the
project's transactions wait for each other and deadlock. Only one worker at a time fans out an outbox, so no
transactions compete for the counters here.

The counters also keep the CloudEvents attribute `seq` increasing for each `subject` that receivers see.
Receivers do not see an event's sequence owner. They see its subject, or `kind/ID` if it has only an owner, so
events from different sequences can share a subject. Every event with a subject therefore advances that
subject's counter. If the counter has already reached an event's own sequence number, the event gets the
counter's next value as its `seq`. The sequence number in its envelope does not change.

An event that has only an owner uses the counter only if some event has had `kind/ID` as its subject.

An event whose fan-out failed can be overtaken by a later event of its owner. It then keeps its own number,
because a higher one would make receivers replace the newer state with the older one.
"""

import json
from collections.abc import Collection, Mapping, Sequence
from contextlib import nullcontext
from dataclasses import replace
from functools import partial
from typing import Final

from ...conf import current
from ...core.matching.ordering import SUBJECT_KIND, list_named_owners, subject_owner
from ...db.dialect import Fragment
from ...db.transactions import Tx, open_cursor, run_transaction
from ..emitting.sequences import CounterKey, SequenceOwner, allocate, read_counters
from .entries import Entry
from .match import PlannedEvent

_NUMBER_TYPES: Final = {"entry_id": "bigint", "number": "bigint"}
_SEQ: Final = "seq"
_FIND_LATER_EVENT: Final = """
    SELECT 1
    FROM {table}
    WHERE id > %(id)s
        AND dispatched_at IS NOT NULL
        AND owner_kind = %(kind)s
        AND owner_id = %(owner_id)s
        AND environment = %(environment)s
        AND COALESCE(tenant_id, '') = %(tenant)s
        AND COALESCE(subject, '') = %(subject)s
    LIMIT 1
"""


def number_subjects(tx: Tx, outbox_alias: str, events: list[PlannedEvent]) -> list[PlannedEvent]:
    """Store the missing sequence numbers in the outbox, and return the events with their numbers.

    If the outbox is in another database than `tx`, the numbers are committed immediately. They are reused if
    `tx` is rolled back and the fan-out is retried.
    """
    entries = [entry for event in events if (entry := event.item.entry) and _may_be_counted(event, entry)]
    if not entries:
        return events
    with nullcontext(tx) if tx.alias == outbox_alias else open_cursor(outbox_alias) as reader:
        counters = _find_counters(reader, entries)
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
        is_new and entry.owner_id is not None and current().SUBJECT_SEQUENCES
    )


def _store_numbers(
    tx: Tx, entries: Sequence[Entry], counters: Mapping[int, SequenceOwner], *, is_separate: bool
) -> dict[int, int | None]:
    ids = [entry.id for entry in entries]
    # A retry after a lost connection can find that the previous attempt was committed.
    tx.execute(
        f"""
        SELECT id, sequence
        FROM {tx.dialect.outbox_by_id_sql}
        WHERE id IN %(ids)s
        ORDER BY id
        {tx.dialect.row_lock_sql}
        """,
        {"ids": ids},
    )
    stored: dict[int, int | None] = dict(tx.fetchall())
    waiting = [entry for entry in entries if entry.id in stored and stored[entry.id] == entry.sequence]
    numbers = _advance_counters(tx, waiting, counters, is_separate=is_separate)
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


def _find_counters(tx: Tx, entries: Sequence[Entry]) -> dict[int, SequenceOwner]:
    """Return the subject counter of each entry that uses one, by entry ID. This locks nothing."""
    keys = {entry.id: _get_subject_key(entry) for entry in entries}
    named_owners = {entry.id: _get_named_owner_keys(entry) for entry in entries if entry.subject is not None}
    used = {keys[entry_id] for entry_id in named_owners}
    stored = read_counters(tx, (set(keys.values()) - used).union(*named_owners.values()))
    used |= stored.keys()
    # An owner's counter includes the numbers of this batch, which receivers have not seen yet.
    for entry in entries:
        owner_key = (entry.tenant_id or "", entry.owner_kind or "", entry.owner_id or "")
        if entry.sequence is not None and owner_key in stored:
            stored[owner_key] = min(stored[owner_key], entry.sequence - 1)
    counters = {}
    for entry in entries:
        if keys[entry.id] in used:
            minimums = [stored.get(key, 0) + 1 for key in named_owners.get(entry.id, ())]
            counters[entry.id] = SequenceOwner(keys[entry.id], minimum=max([entry.sequence or 1, *minimums]))
    return counters


def _get_subject_key(entry: Entry) -> CounterKey:
    subject = f"{entry.owner_kind}/{entry.owner_id}" if entry.subject is None else entry.subject
    return entry.tenant_id or "", *subject_owner(subject, entry.environment)


def _get_named_owner_keys(entry: Entry) -> list[CounterKey]:
    return [(entry.tenant_id or "", *owner) for owner in list_named_owners(entry.subject or "")]


def _advance_counters(
    tx: Tx, entries: Sequence[Entry], counters: Mapping[int, SequenceOwner], *, is_separate: bool
) -> dict[int, int | None]:
    """Advance the counters in the order of `entries`, and return the numbers of the entries without an owner.

    `is_separate` means that `tx` commits even if the fan-out is then rolled back. Every `seq` is stored in
    that case, so that a retry recognizes the entries that have been counted.
    """
    attributes, failed_ids = _read_state(
        tx, [entry.id for entry in entries if entry.owner_kind != SUBJECT_KIND]
    )
    entries = [
        entry
        for entry in entries
        if _SEQ not in attributes.get(entry.id, ())
        and not (entry.id in failed_ids and _is_overtaken(tx, entry))
    ]
    numbers = {}
    changed = {}
    for entry, number in zip(entries, allocate(tx, [counters[entry.id] for entry in entries]), strict=True):
        if entry.owner_kind == SUBJECT_KIND:
            numbers[entry.id] = number
        elif is_separate or number != entry.sequence:
            # Stored attributes replace the generated ones. A relayed event keeps its producer's `sequence`.
            values = {"sequence": str(number).zfill(20), **attributes.get(entry.id, {}), _SEQ: str(number)}
            changed[entry.id] = json.dumps(values)
    _write_attributes(tx, changed)
    return numbers


def _read_state(tx: Tx, entry_ids: Collection[int]) -> tuple[dict[int, dict[str, object]], set[int]]:
    """Return the stored attributes by entry ID, and the IDs of the entries whose fan-out has failed."""
    if not entry_ids:
        return {}, set()
    query = f"SELECT id, attributes, failures FROM {tx.dialect.outbox_by_id_sql} WHERE id IN %(ids)s"
    rows = list(tx.query(query, {"ids": entry_ids}))
    attributes = {entry_id: json.loads(text) for entry_id, text, _ in rows if text}
    return attributes, {entry_id for entry_id, _, failures in rows if failures}


def _is_overtaken(tx: Tx, entry: Entry) -> bool:
    """Return whether a later event with the same owner and subject has been fanned out."""
    tx.execute(
        _FIND_LATER_EVENT.format(table=tx.dialect.outbox_by_id_sql),
        {
            "id": entry.id,
            "kind": entry.owner_kind,
            "owner_id": entry.owner_id,
            "environment": entry.environment,
            "tenant": entry.tenant_id or "",
            "subject": entry.subject or "",
        },
    )
    return bool(tx.fetchall())


def _write_attributes(tx: Tx, texts: Mapping[int, str]) -> None:
    if texts:
        tx.execute(
            f"""
            UPDATE {tx.dialect.outbox_by_id_sql}
            SET attributes = CASE id %(cases)s END
            WHERE id IN %(ids)s
            """,
            {"cases": Fragment.repeat("WHEN %s THEN %s", texts.items(), " "), "ids": texts},
        )
