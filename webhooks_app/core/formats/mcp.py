"""The Events extension of the Model Context Protocol (MCP, SEP-3415).

An event is sent as an `EventOccurrence`. A failed delivery is reported with a `gap` message, which tells the
client that it has missed events.

In MCP, a cursor marks a subscription's position in the event stream. This app tracks delivery progress in the
database instead, so the cursor never changes and every attempt has the same body. The cursor is stored as the
endpoint's `source`.
"""

from typing import Final

from ..matching.subscriptions import ATTEMPT_EXHAUSTED
from .base import Content, Event, FormatOptions

CURSOR_PREFIX: Final = "cursor_"
# No `gap` message is sent after these errors. Either the receiver declined the event, or the receiver gets
# the event when the subscription resumes.
ERRORS_WITHOUT_GAP_NOTICE: Final = frozenset(
    {"status_410", "aborted_by_consumer", "endpoint_disabled", "endpoint_deleted"}
)


def render_occurrence(event: Event, options: FormatOptions) -> Content:
    """Render the event with its data unchanged. Only endpoints that are MCP subscriptions have a cursor."""
    id, event_type, occurred_at, _ = event.labels
    cursor = f',"cursor":"{options.source}"' if options.source.startswith(CURSOR_PREFIX) else ""
    if cursor and event_type == ATTEMPT_EXHAUSTED:
        return Content(f'{{"type":"gap"{cursor}}}'.encode())
    head = f'{{"eventId":"{id}","name":"{event_type}","timestamp":"{occurred_at}"{cursor},"data":'
    return Content(b"%b%b}" % (head.encode(), event.data))
