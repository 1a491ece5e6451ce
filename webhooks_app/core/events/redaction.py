"""Select the rules of the REDACT setting, and notice when a new name escapes them."""

from collections.abc import Collection, Mapping, Set
from typing import TypeAlias

from ..matching.subscriptions import matches

# The REDACT setting, which has the form {event type pattern: {data path: action}}.
Redactions: TypeAlias = Mapping[str, Mapping[str, str]]


def select_rules(redactions: Redactions, event_type: str) -> tuple[tuple[str, str], ...]:
    """Return the path and the action of each rule for an event type."""
    return tuple(
        rule
        for pattern, paths in redactions.items()
        if matches(pattern, event_type)
        for rule in paths.items()
    )


def list_redacted_paths(redactions: Redactions, event_type: str) -> set[str]:
    """Return the paths that the rules for an event type name."""
    return {path for path, _ in select_rules(redactions, event_type)}


def is_covered(path: str, paths: Collection[str]) -> bool:
    """Return whether `paths` has the path, or an object that contains it."""
    return (path + ".").startswith(tuple(f"{other}." for other in paths))


def find_unreplaced_fields(old: Set[str], new: Set[str]) -> list[str]:
    """Return the redacted fields of an old version that may have a new name without a rule.

    A schema does not say which field was renamed. The fields that are gone count as replaced if the new
    version has as many other redacted fields.
    """
    gone = sorted(path for path in old if not is_covered(path, new))
    return gone if len(gone) > len(new - old) else []
