"""Compare the event types with those in a lock file.

A lock file maps each type's name to its `version`, and to its `schema`, `personal` fields, `permission`,
currently `redacted` fields and `retired` flag if it has any. A committed file can lack some of these.
"""

from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from typing import Any

from ..events.changed_fields import PREVIOUS
from ..events.field_names import find_unreplaced_fields, is_covered
from ..events.redaction import Redactions, list_redacted_paths
from .changes import find_breaking_changes
from .paths import contains_path
from .previous_values import declare_previous_values
from .refs import normalize

type LockEntries = Mapping[str, Mapping[str, Any]]


@dataclass(frozen=True, slots=True)
class LockChanges:
    """The changes since a lock file was written.

    Attributes:
        breaking: A message for each change that breaks receivers without increasing the type's version.
        exposing: A message for each personal field, redaction or permission that was lost.
        superseded_versions: The locked version of each type whose version has increased.
    """

    breaking: list[str]
    exposing: list[str]
    superseded_versions: dict[str, int]


def compare_with_lock(locked: LockEntries, current: LockEntries, redactions: Redactions) -> LockChanges:
    """Return the changes. Raise AttributeError, KeyError or TypeError if `locked` is malformed."""
    changes = LockChanges([], [], {})
    added = {name: entry for name, entry in current.items() if name not in locked}
    for name, old in locked.items():
        new = current.get(name, {"version": old["version"]})
        changes.breaking.extend(_find_breaking_changes(name, old, new))
        changes.exposing.extend(_find_lost_protections(name, old, new))
        if old.get("redacted"):
            rules = list_redacted_paths(redactions, name)
            changes.exposing.extend(_find_lost_redactions(name, old, new, rules))
            is_replaced = name not in current or ("retired" in new and "retired" not in old)
            changes.exposing.extend(_find_unredacted_types(name, old, added, is_replaced=is_replaced))
        if new["version"] > old["version"]:
            changes.superseded_versions[name] = old["version"]
    return changes


def _find_breaking_changes(name: str, old: Mapping[str, Any], new: Mapping[str, Any]) -> Iterator[str]:
    if "schema" in old and "schema" not in new:
        yield f"{name} was removed or no longer has a schema"
    elif new["version"] < old["version"]:
        yield f"{name}: the version decreased from {old['version']} to {new['version']}"
    elif new["version"] == old["version"] and "schema" in old:
        # The app adds `_previous` to the data even if the schema forbids other fields.
        schema = declare_previous_values(old["schema"]) if _declares(new, PREVIOUS) else old["schema"]
        yield from (f"{name}: {change}" for change in find_breaking_changes(schema, new["schema"]))


def _find_lost_protections(name: str, old: Mapping[str, Any], new: Mapping[str, Any]) -> Iterator[str]:
    for path in old.get("personal", ()):
        if not is_covered(path, new.get("personal", ())):
            yield f"{name}: {path} is no longer personal"
    if "permission" in old and old["permission"] != new.get("permission"):
        yield f"{name} no longer requires the permission {old['permission']}"


def _find_lost_redactions(
    name: str, old: Mapping[str, Any], new: Mapping[str, Any], rules: set[str]
) -> Iterator[str]:
    still_covered = {path for path in old["redacted"] if is_covered(path, rules)}
    yield from (
        f"{name}: {path} is no longer redacted" for path in old["redacted"] if path not in still_covered
    )
    if "schema" not in old or "schema" not in new:
        return
    gone = {path for path in still_covered if not _declares(new, path)} - set(new.get("redacted", ()))
    new_fields = {path for path in new.get("redacted", ()) if not _declares(old, path)}
    for path in find_unreplaced_fields(gone, new_fields):
        yield f"{name}: the redacted field {path} is gone, and REDACT has no rule for a new name"


def _find_unredacted_types(
    name: str, old: Mapping[str, Any], added: LockEntries, *, is_replaced: bool
) -> Iterator[str]:
    """Yield a message for each added type that may be a new name of a type, but lacks its redaction."""
    old_fields = set(old["redacted"])
    unreplaced = {
        other: find_unreplaced_fields(old_fields, set(entry.get("redacted", ())))
        for other, entry in added.items()
    }
    lacks_successor = is_replaced and all(unreplaced.values())
    for other, entry in added.items():
        for path in old["redacted"]:
            is_exposed = _declares(entry, path) and not is_covered(path, entry.get("redacted", ()))
            if is_exposed or (lacks_successor and path in unreplaced[other]):
                yield f"{other} is new, and does not redact {path} as {name} does"


def _declares(entry: Mapping[str, Any], path: str) -> bool:
    return "schema" in entry and contains_path(normalize(entry["schema"]), path)
