"""The `envelope` format, which wraps the data with its ID, type and time, and the `raw` format."""

from .base import Content, Event, FormatOptions


def render_envelope(event: Event, options: FormatOptions) -> Content:
    """Return the stored bytes."""
    return Content(event.envelope)


def render_raw(event: Event, options: FormatOptions) -> Content:
    """Return only the data. The request headers identify the event."""
    return event.raw_content
