"""A2A 1.0 push notifications. The body is the event's data, which is an A2A `StreamResponse`."""

from typing import Final

from .base import Content, Event, FormatOptions

MEDIA_TYPE: Final = "application/a2a+json"


def render_notification(event: Event, shape: FormatOptions) -> Content:
    """Return the data as it was emitted (section 4.3.3)."""
    return Content(event.data, MEDIA_TYPE)
