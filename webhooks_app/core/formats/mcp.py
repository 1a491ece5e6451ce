"""MCP Events (SEP-3415). An event is sent as an `EventOccurrence`, and a permanent failure as a `gap`.

Delivery progress is tracked in the database, so a subscription's cursor never changes and every attempt has
the same body. The cursor is stored as the endpoint's `source`.
"""

from typing import Final

from ..matching import ATTEMPT_EXHAUSTED
from .base import Content, Event, FormatOptions

CURSOR_PREFIX: Final = "cursor_"
# These errors cause no gap, because the receiver declined the event or gets it when the subscription resumes.
NO_GAP_ERRORS: Final = frozenset(
    {"status_410", "aborted_by_consumer", "endpoint_disabled", "endpoint_deleted"}
)


def render_occurrence(event: Event, shape: FormatOptions) -> Content:
    """Render the event with its data unchanged. Only endpoints that are MCP subscriptions have a cursor."""
    id, event_type, occurred_at, _ = event.labels
    cursor = f',"cursor":"{shape.source}"' if shape.source.startswith(CURSOR_PREFIX) else ""
    if cursor and event_type == ATTEMPT_EXHAUSTED:
        return Content(f'{{"type":"gap"{cursor}}}'.encode())
    head = f'{{"eventId":"{id}","name":"{event_type}","timestamp":"{occurred_at}"{cursor},"data":'
    return Content(b"%b%b}" % (head.encode(), event.data))
