"""Compare two versions of an event's data."""

from collections.abc import Collection, Mapping
from typing import Any, Final

# The key in an event's data that holds the previous values of the changed fields.
PREVIOUS: Final = "_previous"


def has_changed(before: Any, after: Any, paths: Collection[str]) -> bool:
    """Return whether the JSON values differ at one of the dotted paths, or anywhere if there are no paths.

    A path that neither value has counts as changed, so that a misspelled name does not suppress events.
    """
    if not paths:
        return _differ(before, after)
    pairs = [(_select(before, path.split(".")), _select(after, path.split("."))) for path in paths]
    return any(_differ(old, new) or (new is ... and _differ(before, after)) for old, new in pairs)


def has_lasting_change(before: Any, after: Any, again: Any) -> bool:
    """Return whether the JSON values differ, ignoring what differs in every serialization, such as the time.

    `after` and `again` are two serializations of the same state.
    """
    if not _differ(after, again):
        return _differ(before, after)
    values = (before, after, again)
    if all(isinstance(value, dict) for value in values) and before.keys() == after.keys() == again.keys():
        return any(has_lasting_change(before[name], after[name], again[name]) for name in before)
    if all(isinstance(value, list) for value in values) and len(before) == len(after) == len(again):
        return any(map(has_lasting_change, before, after, again, strict=True))
    return isinstance(after, dict | list) or type(before) is not type(after)


def _differ(old: Any, new: Any) -> bool:
    """Compare JSON values. Python's own comparison treats `true` and `1` as equal."""
    if old != new:
        return True
    if isinstance(old, dict):
        return any(_differ(item, new[name]) for name, item in old.items())
    if isinstance(old, list):
        return any(map(_differ, old, new, strict=True))
    return isinstance(old, bool) != isinstance(new, bool)


def _select(value: Any, names: list[str]) -> Any:
    if not names or value is None:
        return value
    if isinstance(value, list):
        return [_select(item, names) for item in value]
    return _select(value[names[0]], names[1:]) if isinstance(value, dict) and names[0] in value else ...


def find_omitted_values(complete: Any, sent: Any, paths: Collection[str]) -> dict[str, Any]:
    """Return the value at each path that names a string, or a list of strings, that `sent` has lost."""
    values = {path: _select(complete, path.split(".")) for path in paths}
    return {
        path: value
        for path, value in values.items()
        if _has_no_objects(value) and value != _select(sent, path.split("."))
    }


def _has_no_objects(value: Any) -> bool:
    return all(map(_has_no_objects, value)) if isinstance(value, list) else not isinstance(value, dict)


def find_previous_values(before: Mapping[str, Any], after: Mapping[str, Any]) -> dict[str, Any]:
    """Return the previous values of the changed top-level fields. A new field's is None."""
    return {
        name: before.get(name) for name in {**before, **after} if _differ(before.get(name), after.get(name))
    }
