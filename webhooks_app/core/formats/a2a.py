"""Agent2Agent (A2A) 1.0 push notifications. The body is the event's data, an A2A `StreamResponse`."""

from typing import Final

from ..events.relay import NO_DATA
from .base import Content, Event, FormatOptions

MEDIA_TYPE: Final = "application/a2a+json"


def render_notification(event: Event, options: FormatOptions) -> Content:
    """Return the data as it was emitted (A2A specification, section 4.3.3)."""
    return Content(b"" if NO_DATA in event.metadata else event.data, MEDIA_TYPE)
