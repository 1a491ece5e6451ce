"""Select the rules of the REDACT setting that apply to an event type."""

from collections.abc import Mapping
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
