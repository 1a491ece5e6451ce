"""Select the rules of the REDACT setting that apply to an event type."""

from collections.abc import Collection, Mapping

from ..matching.subscriptions import matches
from .spelling import respell_pattern

# The REDACT setting, which has the form {event type pattern: {data path: action}}.
type Redactions = Mapping[str, Mapping[str, str]]


def select_rules(
    redactions: Redactions, event_type: str, intended_types: Collection[str] | None = None
) -> tuple[tuple[str, str], ...]:
    """Return the path and the action of each rule for an event type.

    For a type that is not registered, pass the registered types that it resembles as `intended_types`. It
    then also gets their rules, and those of the patterns that it misspells.
    """
    names = (event_type, *(intended_types or ()))
    misspelled = () if intended_types is None else list_misspelled_patterns(redactions, event_type)
    return tuple(
        rule
        for pattern, paths in redactions.items()
        if pattern in misspelled or any(matches(pattern, name) for name in names)
        for rule in paths.items()
    )


def list_misspelled_patterns(redactions: Redactions, event_type: str) -> list[str]:
    """Return the patterns that a type narrowly misses. A spelling that has its own rules is intended."""
    return [
        pattern
        for pattern in redactions
        if (spelling := respell_pattern(pattern, event_type)) and spelling not in redactions
    ]


def list_redacted_paths(redactions: Redactions, event_type: str) -> set[str]:
    """Return the paths that the rules for an event type name."""
    return {path for path, _ in select_rules(redactions, event_type)}
