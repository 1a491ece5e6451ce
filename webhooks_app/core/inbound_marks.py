"""The mark of an inbound event for which some process has had a handler.

A worker without a handler ignores an event only if it has no mark.

The mark is a prefix of the query string in the event's stored headers, which parses as empty fields.
"""

from collections.abc import Mapping
from typing import Final

# The key of the signed query string in `InboundEvent.headers`. The colon prevents a clash with a real header.
QUERY_KEY: Final = ":query"
HANDLER_MARK: Final = "&&"
# A key that some stored events have. If its value is "batch", the body is an array around the event.
BODY_FORM_KEY: Final = ":legacy"
# The error of a request whose events a project's provider class could not list. It always gets the mark.
PROVIDER_CLASS_ERROR: Final = "provider_class_error"


def has_handler_mark(headers: Mapping[str, str]) -> bool:
    """Return whether the stored headers have the mark."""
    return headers.get(QUERY_KEY, "").startswith(HANDLER_MARK)


def add_handler_mark(headers: Mapping[str, str]) -> dict[str, str]:
    """Return a copy of the stored headers that has the mark."""
    query = headers.get(QUERY_KEY, "").removeprefix(HANDLER_MARK)
    return {**headers, QUERY_KEY: HANDLER_MARK + query}


def remove_handler_mark(headers: Mapping[str, str]) -> dict[str, str]:
    """Return a copy of the stored headers that lacks the mark."""
    others = {name: value for name, value in headers.items() if name != QUERY_KEY}
    query = headers.get(QUERY_KEY, "").removeprefix(HANDLER_MARK)
    return {**others, QUERY_KEY: query} if query else others
