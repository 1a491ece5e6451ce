"""Recognize repeats of events that version 0.1.0 accepted through the API.

That version derived the public ID from the tenant and the caller's `event_id` only. Later versions also
include the environment and the partner.
"""

from collections.abc import Mapping, Sequence
from datetime import datetime
from typing import Any, Final

from django.db import connections
from django.db.migrations.recorder import MigrationRecorder

from .. import conf
from ..core.ids import tenant_event_id
from ..models import Event, OutboxEntry

_FIRST_MIGRATION_AFTER_0_1: Final = "0008_alarms_and_indexes"
_COLUMNS: Final = ("environment", "type", "recorded_at")


def find_legacy_ids(
    items: Sequence[Mapping[str, Any]], requested_ids: Sequence[str | None], *, is_partner: bool
) -> dict[int, str]:
    """Return the existing public ID of each item that repeats an event from version 0.1.0, by index.

    Args:
        items: The arguments for `emit()`.
        requested_ids: The `event_id` that the caller sent for each item.
    """
    candidates = {
        index: tenant_event_id(item["tenant"], requested)
        for index, (item, requested) in enumerate(zip(items, requested_ids, strict=True))
        if requested is not None and (is_partner or item["environment"] != "live")
    }
    if not candidates:
        return {}
    alias, ids = conf.current().DATABASE, list(candidates.values())
    entries = OutboxEntry.objects.using(alias).filter(event_id__in=ids).values_list("event_id", *_COLUMNS)
    events = Event.objects.using(alias).filter(public_id__in=ids).values_list("public_id", *_COLUMNS)
    rows = list(entries.union(events, all=True))
    # A tenant's live key still produces IDs of the old form. Those events must not suppress a partner's.
    upgraded_at = _upgraded_at(alias) if rows and is_partner else None
    legacy = {
        (public_id, environment, event_type)
        for public_id, environment, event_type, recorded_at in rows
        if environment != "live" or (upgraded_at is not None and recorded_at < upgraded_at)
    }
    return {
        index: public_id
        for index, public_id in candidates.items()
        if (public_id, items[index]["environment"], items[index]["type"]) in legacy
    }


def _upgraded_at(alias: str) -> datetime | None:
    recorder = MigrationRecorder(connections[alias])
    if not recorder.has_table():
        return None
    migration = recorder.migration_qs.filter(app="webhooks_app", name=_FIRST_MIGRATION_AFTER_0_1)
    return migration.values_list("applied", flat=True).first()
