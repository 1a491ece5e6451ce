"""MCP Events (SEP-3415): an event as an `EventOccurrence`, and one that was given up as a `gap`.

A subscription's cursor stands for what its webhook has delivered, which the tables know. So it never changes,
and every attempt has the same bytes. It is kept as the webhook's `source`.
"""

from typing import Final

from ..matching import GIVEN_UP
from .base import Content, Event, Shape

CURSOR: Final = "cursor_"
# No gap follows from these: the receiver has declined the event, or gets it when the subscription is resumed.
NO_GAP: Final = frozenset({"status_410", "aborted_by_consumer", "endpoint_disabled", "endpoint_deleted"})


def occurrence(event: Event, shape: Shape) -> Content:
    """Return the event with its data as it was emitted; a webhook that is no subscription has no cursor."""
    id, event_type, occurred_at, _ = event.labels
    cursor = f',"cursor":"{shape.source}"' if shape.source.startswith(CURSOR) else ""
    if cursor and event_type == GIVEN_UP:
        return Content(f'{{"type":"gap"{cursor}}}'.encode())
    head = f'{{"eventId":"{id}","name":"{event_type}","timestamp":"{occurred_at}"{cursor},"data":'
    return Content(b"%b%b}" % (head.encode(), event.data))
