"""The buckets of the delivery latency histogram, and the event classes that label it.

An event class is a named group of event types, which the EVENT_CLASSES setting defines.
"""

import re
from collections.abc import Mapping
from functools import lru_cache
from typing import Any, Final

from ..matching.subscriptions import check_patterns, matches

# The upper bounds in seconds. Stored counters refer to a bucket by its index, so the list cannot change.
LATENCY_BOUNDS: Final = (0.1, 0.25, 0.5, 1, 2.5, 5, 10, 30, 60, 120, 300, 900, 3_600, 21_600, 86_400, 259_200)
DEFAULT_CLASS: Final = "other"
_CLASS_NAME: Final = re.compile(r"[a-z0-9_-]{1,24}")

# The name and the event type patterns of each class.
EventClasses = tuple[tuple[str, tuple[str, ...]], ...]


def parse_event_classes(value: Any) -> EventClasses:
    """Parse the EVENT_CLASSES setting. Raise TypeError or ValueError if it is invalid."""
    if not isinstance(value, Mapping):
        raise TypeError("must be a dict that maps class names to lists of event types")
    for name, patterns in value.items():
        if not isinstance(name, str) or not _CLASS_NAME.fullmatch(name):
            raise ValueError("must have names with 1 to 24 characters of a-z, 0-9, '_' and '-'")
        if not isinstance(patterns, list | tuple):
            raise TypeError(f"must have a list of event types for {name}")
        try:
            check_patterns(patterns)
        except ValueError as error:
            raise ValueError(f"has an invalid event type for {name}: {error}") from None
    return tuple((name, tuple(patterns)) for name, patterns in value.items())


@lru_cache(maxsize=1_024)
def get_event_class(classes: EventClasses, event_type: str) -> str:
    """Return the name of the first class that matches an event type."""
    for name, patterns in classes:
        if any(matches(pattern, event_type) for pattern in patterns):
            return name
    return DEFAULT_CLASS
