"""The events that a backfill creates for existing rows. `connect` reads the rows, and a job sends them.

Such an event is stored as already fanned out. It has no sequence number, so that other endpoints see no gap,
and no `row_key`, so that it never supersedes an event about its row, or counts as that row's last one.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from datetime import datetime
from typing import Final, NamedTuple, Protocol

from ...db.dialect import get_column_types
from ...db.transactions import Tx
from ...models import Event, OutboxEntry
from .emit import Draft

# The text of each column of a row's primary key.
type RowKey = Sequence[str]


class Audience(NamedTuple):
    """The rows that an endpoint can receive. A platform endpoint has no `tenant_id`, and receives all."""

    tenant_id: str | None
    environment: str


class RowEvent(NamedTuple):
    """A serialized row. `parts` is the result of `emit.serialize()`."""

    event_id: str
    draft: Draft
    parts: tuple[bytes, bytes]
    attributes: str | None

    @property
    def envelope(self) -> bytes:
        """The uncompressed body."""
        return b"null".join(self.parts)


@dataclass(slots=True)
class ReadRows:
    """The result for the first `count` keys. A row that is gone or fails the condition has no entry."""

    count: int = 0
    events: list[RowEvent] = field(default_factory=list)
    errors: dict[str, Exception] = field(default_factory=dict)


class Source(Protocol):
    """The existing rows of a model that allows backfills."""

    @property
    def label(self) -> str:
        """The model's label."""

    @property
    def event_type(self) -> str:
        """The type with which the rows are sent."""

    @property
    def live_types(self) -> Sequence[str]:
        """All types that the model emits."""

    def serves(self, audience: Audience) -> bool:
        """Return whether the audience's rows can be selected, and can exist."""

    def count(self, audience: Audience, limit: int, seconds: float) -> int:
        """Count the rows, even those that fail the condition. At either limit, return a `LowerBound`."""

    def list_keys(self, audience: Audience, after: RowKey | None, limit: int) -> list[RowKey]:
        """Return the next keys, in order."""

    def read(self, audience: Audience, keys: Sequence[RowKey]) -> ReadRows:
        """Serialize at least the first of these rows, and as many more as fit into a batch."""


_SHARED_COLUMNS: Final = """
    type, tenant_id, identity_id, owner_kind, owner_id, owner_app, subject, channels, environment,
    occurred_at, recorded_at, expires_at, deliver_at
"""
_ENTRY_TYPES: Final = get_column_types(
    OutboxEntry, f"event_id, {_SHARED_COLUMNS}, body, attributes, dispatched_at, failures"
)
_EVENT_TYPES: Final = get_column_types(
    Event,
    f"""public_id, {_SHARED_COLUMNS}, partner_id, outbox_alias, outbox_id, body_bytes, fanned_out_at,
    fan_out_cursor, backfill_endpoint_id""",
)


def store_events(
    tx: Tx, endpoint_id: int, events: Sequence[RowEvent], *, partners: Mapping[str, str], now: datetime
) -> list[int]:
    """Write the outbox entries and the events to the delivery database, and return the events' keys."""
    shared = [_list_shared_values(event.draft, now) for event in events]
    entries = [
        (event.event_id, *values, b"null".join(tx.dialect.encode_body(event.parts)), event.attributes, now, 0)
        for event, values in zip(events, shared, strict=True)
    ]
    tx.insert("webhooks_app_outboxentry", _ENTRY_TYPES, entries)
    entry_keys = _find_keys(tx, "webhooks_app_outboxentry", "event_id", events)
    rows = [
        (
            *(event.event_id, *values, partners.get(event.draft.tenant_id or "")),
            *(tx.alias, entry_key, len(event.envelope), now, 0, endpoint_id),
        )
        for event, values, entry_key in zip(events, shared, entry_keys, strict=True)
    ]
    tx.insert("webhooks_app_event", _EVENT_TYPES, rows)
    return _find_keys(tx, "webhooks_app_event", "public_id", events)


def _list_shared_values(draft: Draft, now: datetime) -> tuple[object, ...]:
    """The stored `occurred_at` is the start of the retention period, and differs from the envelope's."""
    owner_kind, owner_id = draft.owner or (None, None)
    return (
        *(
            draft.type,
            draft.tenant_id,
            draft.identity_id,
            owner_kind,
            owner_id,
            draft.owner_app,
            draft.subject,
        ),
        *(draft.channels, draft.environment, now, now, draft.expires_at, draft.deliver_at),
    )


def _find_keys(tx: Tx, table: str, column: str, events: Sequence[RowEvent]) -> list[int]:
    ids = tx.dialect.values_table({"known": "text"}, [(event.event_id,) for event in events])
    query = f"SELECT {column}, id FROM %(ids)s JOIN {table} ON {column} = LOOKUP(v.known)"
    keys = dict(tx.query(query, {"ids": ids}))
    return [keys[event.event_id] for event in events]
