"""Map the IDs that callers choose to public event IDs.

A caller's ID is unique within a tenant and environment, but a public ID is unique across all of them. The
first event with an ID keeps it. If another tenant or environment uses the same ID later, that event gets its
public ID from `alternate_event_id()`.
"""

import logging
from collections.abc import Collection, Iterable
from datetime import datetime
from typing import Final, NamedTuple

from django.utils import timezone

from ...core.compression import decode_body
from ...core.events.envelope import replace_id
from ...core.ids import alternate_event_id
from ...db.transactions import Tx, open_committed_cursor, open_cursor
from ...models import OutboxEntry

logger = logging.getLogger("webhooks_app.pipeline")

# Each ID is passed twice, and SQLite accepts 32,766 parameters per statement.
_IDS_PER_STATEMENT: Final = 16_000
# It does not name the other type, which an API caller may not be permitted to read.
REUSED_ID_MESSAGE: Final = "is already used by an event of another type; make the type a part of the ID"
_FIND_ENTRIES: Final = """
    SELECT
        event_id,
        tenant_id,
        environment,
        type,
        sequence,
        deliver_at,
        cancelled_at IS NOT NULL AS is_cancelled
    FROM webhooks_app_outboxentry
    WHERE event_id IN %(ids)s
"""
# An Event row can outlive its outbox entry after pruning or erasure, or come from another outbox.
_FIND_ENTRIES_AND_EVENTS: Final = f"""
    {_FIND_ENTRIES}
    UNION ALL
    SELECT
        public_id AS event_id,
        tenant_id,
        environment,
        type,
        sequence,
        deliver_at,
        cancelled_at IS NOT NULL AS is_cancelled
    FROM webhooks_app_event
    WHERE public_id IN %(ids)s
"""


class EventKey(NamedTuple):
    """The deduplication key of an event."""

    event_id: str
    tenant_id: str | None
    environment: str

    def alternate(self) -> EventKey:
        """Return the key to use if this ID belongs to another tenant or environment."""
        return EventKey(alternate_event_id(*self), self.tenant_id, self.environment)


class StoredEvent(NamedTuple):
    """The values of an existing event that matter when it is emitted again."""

    type: str
    sequence: int | None
    deliver_at: datetime | None
    is_cancelled: bool = False


def describe_reuse(stored: StoredEvent, deliver_at: datetime | None) -> str | None:
    """Return why the stored event cannot stand in for a duplicate, or None if it can."""
    if stored.is_cancelled:
        return "was canceled"
    if deliver_at is None:  # A draft has no `deliver_at` once that time has passed.
        is_same_time = stored.deliver_at is None or stored.deliver_at <= timezone.now()
    else:
        is_same_time = (
            stored.deliver_at is not None and stored.deliver_at.timestamp() == deliver_at.timestamp()
        )
    return None if is_same_time else "has another deliver_at"


def resolve_ids(
    tx: Tx, keys: Iterable[EventKey], *, read_committed: bool = False
) -> dict[EventKey, tuple[str, StoredEvent | None]]:
    """Return the public ID for each key, and the existing event if the key is a duplicate.

    With `read_committed`, also look for events that were committed after the snapshot of `tx`.
    """
    resolved: dict[EventKey, tuple[str, StoredEvent | None]] = {}
    taken_ids: set[str] = set()
    pending = {key: key for key in keys}
    while pending:
        # Always look up the alternate ID too. The key's event may be stored under the alternate ID even
        # though the event that held the original ID has been pruned.
        candidates = {key: (preferred, preferred.alternate()) for key, preferred in pending.items()}
        ids = [candidate.event_id for pair in candidates.values() for candidate in pair]
        stored = _find_stored_events(tx, ids)
        if read_committed:
            with open_committed_cursor(tx.alias) as committed:
                stored |= _find_stored_events(committed, ids)
        taken_ids.update(each.event_id for each in stored)
        pending = {}
        for key, (preferred, alternate_key) in candidates.items():
            if preferred in stored or (alternate_key not in stored and preferred.event_id not in taken_ids):
                chosen = preferred
            elif alternate_key in stored or alternate_key.event_id not in taken_ids:
                chosen = alternate_key
            else:
                pending[key] = alternate_key.alternate()
                continue
            resolved[key] = chosen.event_id, stored.get(chosen)
            taken_ids.add(chosen.event_id)
    return resolved


def _find_stored_events(tx: Tx, ids: list[str]) -> dict[EventKey, StoredEvent]:
    query = _FIND_ENTRIES_AND_EVENTS if tx.dialect.has_delivery_tables else _FIND_ENTRIES
    found: dict[EventKey, StoredEvent] = {}
    for start in range(0, len(ids), _IDS_PER_STATEMENT):
        tx.execute(query, {"ids": ids[start : start + _IDS_PER_STATEMENT]})
        for event_id, tenant_id, environment, event_type, sequence, deliver_at, is_cancelled in tx.fetchall():
            key = EventKey(event_id, tenant_id, environment)
            # A cancellation marks the outbox entry first, and the Event row later.
            if is_cancelled or key not in found:
                deliver_at = tx.dialect.parse_datetime(deliver_at)
                found[key] = StoredEvent(event_type, sequence, deliver_at, bool(is_cancelled))
    return found


def rename_collisions(tx: Tx, outbox_alias: str, entry_ids: Collection[int]) -> dict[int, str]:
    """Rename the outbox entries whose ID belongs to an event of another tenant or environment.

    `emit()` reads only its own database, so a collision between two outboxes is first detected during
    fan-out. `tx` is the fan-out transaction on the delivery database. A rename stays valid if `tx` is rolled
    back.

    Return the new event IDs by the primary key of the entry.
    """
    renamed = {}
    entries = OutboxEntry.objects.using(outbox_alias)
    for entry_id in entry_ids:
        entry = entries.filter(pk=entry_id).first()
        if entry is None or (new_id := _get_replacement_id(tx, outbox_alias, entry)) is None:
            continue
        body = replace_id(decode_body(entry.body), entry.event_id, new_id)
        entries.filter(pk=entry_id).update(event_id=new_id, body=body)
        renamed[entry_id] = new_id
        logger.info(
            "Event %s in outbox %s is sent as %s, because another tenant or environment uses its ID.",
            *(entry.event_id, outbox_alias, new_id),
        )
    return renamed


def _get_replacement_id(tx: Tx, outbox_alias: str, entry: OutboxEntry) -> str | None:
    """Return the ID to give to `entry`, or None if the entry is a duplicate and keeps its ID."""
    key = EventKey(entry.event_id, entry.tenant_id, entry.environment)
    if _find_stored_events(tx, [key.event_id]).keys() <= {key}:
        return None
    with open_cursor(outbox_alias) as outbox:
        new_id, existing = resolve_ids(outbox, [key.alternate()])[key.alternate()]
    return None if existing else new_id
