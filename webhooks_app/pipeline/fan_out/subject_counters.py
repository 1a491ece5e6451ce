"""Keep the CloudEvents attribute `seq` increasing for each `subject` that receivers see.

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
from typing import Final

from ...core.matching.ordering import SUBJECT_KIND, list_named_owners, subject_owner
from ...db.dialect import Fragment
from ...db.transactions import Tx
from ..emitting.sequences import CounterKey, SequenceOwner, allocate, read_counters
from .entries import Entry

_SEQ: Final = "seq"
_LATER_EVENT: Final = """SELECT 1 FROM {} WHERE id > %(id)s AND dispatched_at IS NOT NULL
AND owner_kind = %(kind)s AND owner_id = %(owner_id)s AND environment = %(environment)s
AND COALESCE(tenant_id, '') = %(tenant)s AND COALESCE(subject, '') = %(subject)s ORDER BY id LIMIT 1"""


def find_counters(tx: Tx, entries: Sequence[Entry]) -> dict[int, SequenceOwner]:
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


def advance_counters(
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
        _LATER_EVENT.format(tx.dialect.outbox_by_id_sql),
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
            f"""UPDATE {tx.dialect.outbox_by_id_sql} SET attributes = CASE id %(cases)s END
            WHERE id IN %(ids)s""",
            {"cases": Fragment.repeat("WHEN %s THEN %s", texts.items(), " "), "ids": texts},
        )
