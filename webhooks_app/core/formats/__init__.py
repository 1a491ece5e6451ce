"""Request body formats. To add a format, write a module and register it in `FORMATS`."""

from collections.abc import Mapping
from dataclasses import replace
from typing import Final

from . import a2a, cloudevents, mcp, plain
from .base import Content, Event, Render, Shape

# In this format, each endpoint receives an event under a different `webhook-id`.
MCP: Final = "mcp"
FORMATS: Final[Mapping[str, Render]] = {
    "envelope": plain.envelope,
    "cloudevents": cloudevents.structured,
    "cloudevents-binary": cloudevents.binary,
    "raw": plain.raw,
    "a2a": a2a.notification,
    MCP: mcp.occurrence,
}
ENVELOPE: Final = Shape()


def render(event: Event, shape: Shape) -> Content:
    """Render an event in an endpoint's format. The same input always produces the same bytes.

    Raises ValueError if the event's body is not a valid envelope.
    """
    return FORMATS[shape.format](event, shape)


def marked(content: Content, attributes: Mapping[str, str | int]) -> Content:
    """Add CloudEvents attributes to rendered content. Other formats get them as `x-` headers."""
    if content.media_type == cloudevents.STRUCTURED:
        return cloudevents.extended(content, attributes)
    prefix = "ce-" if any(name.startswith("ce-") for name, _ in content.headers) else "x-"
    extra_headers = tuple((f"{prefix}{name}", str(value)) for name, value in attributes.items())
    return replace(content, headers=content.headers + extra_headers)


__all__ = ["ENVELOPE", "FORMATS", "MCP", "Content", "Event", "Shape", "marked", "render"]
