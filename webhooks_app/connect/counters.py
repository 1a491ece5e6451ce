"""Predict the sequence counters that waiting changes need, so that all of them can be locked in order."""

from collections.abc import Collection, Iterable
from contextlib import suppress
from functools import cache, partial
from typing import Any

from django.db.models import Model

from ..pipeline.emitting.emit import Draft
from ..pipeline.emitting.sequences import CounterKey, list_locked_keys
from .arguments import prepare_draft
from .attributes import copy_row
from .bindings import DELETED, Binding, ConnectedRow
from .contexts import run_with_variables
from .entries import find_last_entry
from .instances import for_each_row, keep_row, load_row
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
    participants: Participants, rows: Collection[ConnectedRow], *, keeps_row: bool = False
) -> set[CounterKey]:
    """Return the counters for the current state of each row, and for the state that its receivers have.

    Args:
        keeps_row: Whether there is only one row, which is locked, and need not be read again for its event.
    """
    using = participants.using
    counters: set[CounterKey] = set()

    def add(binding: Binding, pk: Any) -> None:
        changes = participants.changes[binding.identify_row(pk, using)]
        list_drafts = partial(_list_drafts, changes, using, keeps_row=keeps_row)
        counters.update(list_draft_counters(run_with_variables(changes[-1].variables, list_drafts)))

    for binding, group in participants.group([row for row in rows if "owner" in row.binding.getters]):
        with participants.activate(group[0]):
            for_each_row(binding.model, [row.pk for row in group], using, partial(add, binding))
    return counters


def _list_drafts(changes: list[Change], using: str, *, keeps_row: bool) -> list[Draft | None]:
    last = changes[-1]
    binding = last.binding
    known = get_known_state(binding, last.pk, using, find_last_entry(binding, last.pk, using))
    drafts = [known.draft if known else None, *(change.draft for change in changes)]
    with suppress_serializer_errors():  # The error is raised for the event.
        if last.action != DELETED and (row := load_row(binding.model, last.pk, using)):
            if keeps_row:
                keep_row(row, using)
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
