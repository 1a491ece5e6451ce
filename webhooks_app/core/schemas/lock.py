"""Compare the event types with those in a lock file.

A lock file maps each type's name to its `version`, and to its `schema`, `personal` fields and `permission` if
it has any. Files of earlier releases have only versions and schemas.
"""

from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from typing import Any, TypeAlias

from .changes import find_breaking_changes

LockEntries: TypeAlias = Mapping[str, Mapping[str, Any]]


@dataclass(frozen=True, slots=True)
class LockChanges:
    """The changes since a lock file was written.

    Attributes:
        breaking: A message for each change that breaks receivers without increasing the type's version.
        exposing: A message for each personal field or permission that was lost.
        superseded_versions: The locked version of each type whose version has increased.
    """

    breaking: list[str]
    exposing: list[str]
    superseded_versions: dict[str, int]


def compare_with_lock(locked: LockEntries, current: LockEntries) -> LockChanges:
    """Return the changes. Raise AttributeError, KeyError or TypeError if `locked` is malformed."""
    changes = LockChanges([], [], {})
    for name, old in locked.items():
        new = current.get(name, {"version": old["version"]})
        changes.breaking.extend(_find_breaking_changes(name, old, new))
        changes.exposing.extend(_find_lost_protections(name, old, new))
        if new["version"] > old["version"]:
            changes.superseded_versions[name] = old["version"]
    return changes


def _find_breaking_changes(name: str, old: Mapping[str, Any], new: Mapping[str, Any]) -> Iterator[str]:
    if "schema" in old and "schema" not in new:
        yield f"{name} was removed or no longer has a schema"
    elif new["version"] < old["version"]:
        yield f"{name}: the version decreased from {old['version']} to {new['version']}"
    elif new["version"] == old["version"] and "schema" in old:
        yield from (f"{name}: {change}" for change in find_breaking_changes(old["schema"], new["schema"]))


def _find_lost_protections(name: str, old: Mapping[str, Any], new: Mapping[str, Any]) -> Iterator[str]:
    # A field also stays withheld if an object that contains it is personal.
    withheld_prefixes = tuple(f"{path}." for path in new.get("personal", ()))
    for path in old.get("personal", ()):
        if not (path + ".").startswith(withheld_prefixes):
            yield f"{name}: {path} is no longer personal"
    if "permission" in old and old["permission"] != new.get("permission"):
        yield f"{name} no longer requires the permission {old['permission']}"
