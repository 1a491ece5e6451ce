"""The record that describes an endpoint to import. All sources, such as files and Svix, produce records."""

from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any


class SourceError(Exception):
    """The source cannot be read any further. The message contains no secrets."""


@dataclass(repr=False)
class Record:
    """An endpoint in another system.

    Attributes:
        location: Where to find the endpoint in the source, such as "line 7".
        fields: Arguments for `register_endpoint()`.
        errors: Reasons why the endpoint cannot be imported.
        incomplete_reasons: Reasons why the endpoint cannot receive events yet, such as a header that the
            source does not export. If there are any, the endpoint is imported in the disabled state.
        warnings: Differences from the source that do not prevent delivery.
        load_details: A function that adds the values that are slow to read, such as Svix's secrets, to the
            record. The importer usually skips this call for an endpoint that is already imported.
        has_unordered_lists: Whether the source returns headers, event types and channels in a random order.
    """

    location: str
    fields: dict[str, Any] = field(default_factory=dict)
    errors: list[str] = field(default_factory=list)
    incomplete_reasons: list[str] = field(default_factory=list)
    warnings: list[str] = field(default_factory=list)
    load_details: Callable[[Record], None] | None = None
    has_unordered_lists: bool = False
