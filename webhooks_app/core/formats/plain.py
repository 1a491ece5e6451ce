"""The `envelope` format, which wraps the data with its ID, type and time, and the `raw` format."""

from .base import Content, Event, Shape


def envelope(event: Event, shape: Shape) -> Content:
    """Return the stored bytes."""
    return Content(event.envelope)


def raw(event: Event, shape: Shape) -> Content:
    """Return only the data. The request headers identify the event."""
    return Content(event.data)
