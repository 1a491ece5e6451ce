"""Predict the sequence counters that waiting changes need, so that all of them can be locked in order."""

from collections.abc import Collection, Iterable
from contextlib import suppress
from functools import cache, partial
from itertools import batched
from typing import Any

from django.db.models import Manager, Model

from ..pipeline.emitting.emit import Draft
from ..pipeline.emitting.sequences import CounterKey, list_locked_keys
from .arguments import prepare_draft
from .attributes import copy_row
from .bindings import DELETED, Binding, ConnectedRow
from .contexts import run_with_variables
from .entries import find_last_entry
from .instances import ROWS_PER_QUERY, keep_row, load_row, read_ahead
from .participants import Participants
from .recipients import RowNeeded, build_unreadable_row, read_argument
from .recording import Change, get_known_state
from .snapshots import read_stored_rows, suppress_serializer_errors


@cache
def has_shared_owner(binding: Binding) -> bool:
    """Return whether the events of several rows can have the same counter."""
    if "owner" not in binding.getters:
        return False
    row = build_unreadable_row()
    with suppress(RowNeeded), suppress_serializer_errors():
        return binding.getters["owner"](row) is not row
    return True


def list_draft_counters(drafts: Iterable[Draft | None]) -> set[CounterKey]:
    """Return the counters that these events lock."""
    return list_locked_keys(draft.sequence_owner() for draft in drafts if draft)


def predict_counters(
    participants: Participants, rows: Collection[ConnectedRow], *, keeps_rows: bool = False
) -> set[CounterKey]:
    """Return the counters for the current state of each row, and for the state that its receivers have.

    Args:
        keeps_rows: Whether the rows are locked, and need not be read again for their events.
    """
    using = participants.using
    counters: set[CounterKey] = set()
    for binding, group in participants.group([row for row in rows if "owner" in row.binding.getters]):
        for part in batched(group, ROWS_PER_QUERY, strict=False):
            pks = [row.pk for row in part if participants.changes[row][-1].action != DELETED]
            stored: list[Model] = []
            with (
                participants.activate(part[0]),
                read_ahead(binding.model, pks, using, joins=list_joins(binding)),
            ):
                for row in part:
                    changes = participants.changes[row]
                    list_drafts = partial(_list_drafts, changes, stored, using)
                    counters |= list_draft_counters(run_with_variables(changes[-1].variables, list_drafts))
            for instance in stored if keeps_rows else ():
                keep_row(instance, using)
    return counters


@cache
def list_joins(binding: Binding) -> list[str]:
    """Return the foreign keys on the paths of `tenant` and `owner`, as lookups for `select_related()`."""
    joins = []
    for path in (binding.declared.get("tenant"), binding.declared.get("owner")):
        model: Any = binding.model
        steps = []
        for name in path.split(".") if isinstance(path, str) else ():
            key: Any = next((field for field in model._meta.concrete_fields if field.name == name), None)
            if not (key and key.is_relation and key.db_constraint):
                break
            model = key.related_model
            if type(model._base_manager) is not Manager:  # A join would bypass it.
                break
            steps.append(name)
        if steps:
            joins.append("__".join(steps))
    return joins


def _list_drafts(changes: list[Change], stored: list[Model], using: str) -> list[Draft | None]:
    """Return the events that a row's changes can have, and add the row to `stored` if it is read."""
    last = changes[-1]
    binding = last.binding
    known = get_known_state(binding, last.pk, using, find_last_entry(binding, last.pk, using))
    drafts = [known.draft if known else None, *(change.draft for change in changes)]
    with suppress_serializer_errors():  # The error is raised for the event.
        if last.action != DELETED and (row := load_row(binding.model, last.pk, using)):
            stored.append(row)
            with read_stored_rows(using):
                drafts.append(_build_draft(last, row, using))
    return drafts


def _build_draft(change: Change, stored: Model, using: str) -> Draft:
    binding = change.binding
    row = copy_row(stored)
    change.attributes.copy_to(row)
    values = {
        name: read_argument(binding, name, row) for name in ("tenant", "owner") if name in binding.getters
    }
    return prepare_draft(binding, next(iter(binding.events.values())), values, using)
