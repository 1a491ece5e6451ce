"""Write the event of a connected row to the outbox, and replace its data until the transaction commits.

If the model's database has no outbox and is neither PostgreSQL nor SQLite, the event is instead written to
the app's database after the commit.
"""

import logging
from dataclasses import replace

from django.db import connections, transaction

from ..conf import current, require_valid
from ..core.json.numbers import loads_exact
from ..db.routers import SUPPORTED_VENDORS
from ..events import record_drafts
from ..pipeline.emitting.emit import Draft, replace_data, serialize
from ..runtime.ids import new_id
from .contexts import run_with_variables
from .entries import Entry
from .snapshots import Snapshot, with_previous_values

logger = logging.getLogger("webhooks_app.pipeline")

# The settings that `_write_after_commit()` reads. An error at that time would lose the event.
_SETTINGS_AFTER_COMMIT = (
    "DATABASE",
    "OUTBOX_DATABASES",
    "QUEUE",
    "REQUIRE_ATOMIC",
    "SUBJECT_SEQUENCES",
    "TRACING",
)


def writes_after_commit(using: str) -> bool:
    """Return whether the events of a database's rows cannot be stored in their transaction."""
    return connections[using].vendor not in SUPPORTED_VENDORS and using not in current().OUTBOX_DATABASES


def write_event(entry: Entry, draft: Draft, using: str) -> None:
    """Store an event, and set the `event_id` of `entry` if its data can be replaced."""
    if not writes_after_commit(using):
        (ref,) = record_drafts([draft], using)
        # If `created` is false, the event ID was already in use. That earlier event must not be changed.
        entry.event_id = ref.id if ref.created else None
        return
    # The event can be written only after the commit, but it is serialized now. Invalid data then makes the
    # save fail, and later changes to the instance do not affect the event. `serialize()` returns the body in
    # two parts, and "null" stands in for the sequence number between them.
    body = b"null".join(serialize(draft.event_id or new_id("evt"), draft, current()))
    require_valid(*_SETTINGS_AFTER_COMMIT)
    frozen_draft = replace(draft, data=loads_exact(body)["data"])
    transaction.on_commit(lambda: _write_after_commit(entry, frozen_draft, using), using=using)


def _write_after_commit(entry: Entry, draft: Draft, using: str) -> None:
    alias = current().DATABASE
    try:
        if entry.is_stale:
            draft = run_with_variables(entry.variables, lambda: entry.take_new_snapshot(using)).draft or draft
        with transaction.atomic(using=alias):
            record_drafts([draft], alias)
    except Exception:  # Raising would skip the remaining callbacks, and the change is already committed.
        logger.exception(
            "The %s event for %s %s is lost. The change was committed, but writing to database %r failed.",
            *(draft.type, entry.binding.model._meta.label, entry.pk, alias),
        )


def amend_event(entry: Entry, using: str) -> Snapshot | None:
    """Make the event show the row's current state, and return that. None means that a new event is needed."""
    if writes_after_commit(using):
        entry.is_stale = not entry.binding.compares_states
        return entry.snapshot if entry.is_stale else None
    if entry.event_id is None:
        return None
    snapshot = entry.take_new_snapshot(using)
    if snapshot.draft is None:
        return None
    draft = with_previous_values(entry.binding, snapshot.draft, entry.before, snapshot)
    return snapshot if replace_data(using, entry.event_id, draft, current()) else None
