"""Compare the records of a scenario. Each function yields the name of a step and a fault."""

import json
from dataclasses import asdict

from .database import mask

COLUMNS = ("id", "name", "is_public", "price")
# The keys of an event's data that do not show the stored row.
UNSTORED_KEYS = ("notes", "_previous")


def check_no_errors(steps):
    for step in steps:
        if step.traceback:
            yield step.name, f"The case is broken: {step.traceback}"


def compare_outcomes(expected_steps, steps):
    """Statement 1: each operation returns, raises and stores the same as in `expected_steps`."""
    for expected, step in zip(expected_steps, steps, strict=False):
        if step.outcome != expected.outcome:
            yield step.name, f"1: It {step.outcome}, but should have {expected.outcome}.\n{step.traceback}"
            return
        if step.stored != expected.stored:
            extra = sorted(set(step.stored) - set(expected.stored))
            missing = sorted(set(expected.stored) - set(step.stored))
            yield step.name, f"1: It stored {extra} instead of {missing}."
            return
        for message in step.logs:
            yield step.name, f"1: The app logged: {message}"


def check_mirror(options, steps):
    """Statement 2: a receiver that applies the events has each tenant's stored rows after every operation.

    The mirror holds one tenant for each row, so a row that moves must be deleted for its previous tenant.
    """
    mirror = {}
    for step in steps:
        for event in step.events:
            if fault := _apply_event(mirror, event):
                yield step.name, f"2: {fault}: {event}"
        stored = {row.data["id"]: (row.tenant, data) for row, data in _list_visible(options, step.rows)}
        for pk in sorted(mirror.keys() | stored.keys()):
            if mirror.get(pk) != stored.get(pk):
                yield step.name, f"2: The mirror has {mirror.get(pk)}, but the database has {stored.get(pk)}."
        mirror = stored  # Report each fault only once.


def _apply_event(mirror, event):
    """Update the mirror, and return a fault if the event does not follow from the earlier ones."""
    data = _get_stored_data(event)
    tenant, known = mirror.pop(data["id"], (None, None))
    if event.action != "deleted":
        mirror[data["id"]] = (event.tenant, data)
    if event.action == "created":
        return "The row already exists" if known and (tenant or not event.tenant) else None
    if known is None:
        return "The row does not exist"
    if event.tenant != tenant:
        return f"The row belongs to {tenant}"
    if "_previous" in event.data:
        previous = {key: value for key, value in event.data["_previous"].items() if key not in UNSTORED_KEYS}
        changed = {key: value for key, value in known.items() if data.get(key) != value}
        if previous != changed:
            return f"The previous values are {changed}"
    return None


def check_data_was_committed(options, unconnected_steps, steps):
    """Statement 2: each event shows a version that was committed during the operation, for its tenant.

    A deleted row is shown as it was before the deletion, which can be in the same transaction.
    """
    for unconnected, step in zip(unconnected_steps, steps, strict=False):
        for event in step.events:
            stored = unconnected.versions if event.action == "deleted" else unconnected.committed
            versions = {_to_text([version.tenant, data]) for version, data in _list_visible(options, stored)}
            if _to_text([event.tenant, _get_stored_data(event)]) not in versions:
                yield step.name, f"2: This was never committed: {event}"


def check_unchanged_rows(options, unconnected_steps, steps):
    """With `only_if_changed`, an operation that changes no row emits nothing, unless the project asks."""
    if not options.only_if_changed:
        return
    before = []
    for unconnected, step in zip(unconnected_steps, steps, strict=False):
        is_unchanged = unconnected.rows == before and all(row in before for row in unconnected.versions)
        if is_unchanged and step.events and not step.is_explicit and step.notes is None:
            yield step.name, f"2: Nothing changed, but it emitted {step.events}"
        before = unconnected.rows


def compare_events(expected_steps, steps):
    """Statement 3: each operation emits the same events as in `expected_steps`."""
    for expected, step in zip(expected_steps, steps, strict=False):
        if _to_text(list(map(asdict, step.events))) != _to_text(list(map(asdict, expected.events))):
            yield step.name, f"3: It emitted {step.events} instead of {expected.events}."


def check_notes(steps):
    """Statement 4: the serializer saw what the project had set on the instance."""
    for step in steps:
        notes = [event.data.get("notes") for event in step.events]
        if step.notes is not None and notes[-1:] != [step.notes]:
            yield step.name, f"4: The events have the notes {notes}, but the last must have {step.notes!r}."


def _list_visible(options, versions):
    """Return the versions that receivers may see, each with the data that they should get."""
    return [
        (version, {key: version.data[key] for key in COLUMNS} if options.columns_only else version.data)
        for version in versions
        if version.meets_condition or not options.condition
    ]


def _get_stored_data(event):
    return {key: value for key, value in event.data.items() if key not in UNSTORED_KEYS}


def _to_text(value):
    return mask(json.dumps(value, sort_keys=True))
