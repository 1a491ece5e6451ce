"""Copy an event under a new ID, so that an endpoint can have another delivery of it."""

from collections.abc import Sequence
from datetime import datetime

from django.db import connections

from ...core.events.envelope import encode, format_timestamp
from ...db.dialect import get_column_types
from ...db.transactions import Tx
from ...models.event import REPLAY_COPY_ALIAS, Event

_COPIED_FIELDS = (
    "type",
    "tenant_id",
    "partner_id",
    "identity_id",
    "channels",
    "owner_kind",
    "owner_id",
    "owner_app",
    "sequence",
    "subject",
    "row_key",
    "actor_key",
    "environment",
    "occurred_at",
    "expires_at",
    "deliver_at",
    "about_endpoint_id",
    "backfill_endpoint_id",
    "body_bytes",
)


def build_copy(event: Event, public_id: str, now: datetime, request_id: str | None = None) -> Event:
    """Return an unsaved copy of an original event. It shares that event's body and is never fanned out."""
    replay = {
        "original_event_id": event.public_id,
        "replayed_at": format_timestamp(now),
        "request_id": request_id,
    }
    return Event(
        **{name: getattr(event, name) for name in _COPIED_FIELDS},
        public_id=public_id,
        recorded_at=now,
        fanned_out_at=now,
        replay_of=event.pk,
        outbox_alias=REPLAY_COPY_ALIAS,
        replay=encode(replay).decode(),
    )


def insert_copies(tx: Tx, copies: Sequence[Event]) -> None:
    """Insert the copies that do not exist yet. A pipeline transaction cannot use `bulk_create()`."""
    if not copies:
        return
    fields = [field for field in Event._meta.concrete_fields if not field.primary_key]
    connection = connections[tx.alias]
    rows = [
        tuple(field.get_db_prep_save(getattr(copy, field.attname), connection) for field in fields)
        for copy in copies
    ]
    types = get_column_types(Event, ", ".join(field.attname for field in fields))
    tx.insert("webhooks_app_event", types, rows, suffix="ON CONFLICT (public_id) DO NOTHING")
