"""Request body formats. To add a format, write a module and register it in `FORMATS`."""

from collections.abc import Mapping
from dataclasses import replace
from typing import Final

from . import a2a, cloudevents, mcp, plain
from .base import Content, Event, FormatOptions, Render

# In this format, each endpoint receives an event under a different `webhook-id`.
MCP: Final = "mcp"
FORMATS: Final[Mapping[str, Render]] = {
    "envelope": plain.render_envelope,
    "cloudevents": cloudevents.render_structured,
    "cloudevents-binary": cloudevents.render_binary,
    "raw": plain.render_raw,
    "a2a": a2a.render_notification,
    MCP: mcp.render_occurrence,
}
ENVELOPE: Final = FormatOptions()


def render(event: Event, shape: FormatOptions) -> Content:
    """Render an event in an endpoint's format. The same input always produces the same bytes.

    Raises ValueError if the event's body is not a valid envelope.
    """
    return FORMATS[shape.format](event, shape)


def add_attributes(content: Content, attributes: Mapping[str, str | int]) -> Content:
    """Add CloudEvents attributes to rendered content. Other formats get them as `x-` headers."""
    if content.media_type == cloudevents.STRUCTURED:
        return cloudevents.prepend_attributes(content, attributes)
    prefix = "ce-" if any(name.startswith("ce-") for name, _ in content.headers) else "x-"
    extra_headers = tuple((f"{prefix}{name}", str(value)) for name, value in attributes.items())
    return replace(content, headers=content.headers + extra_headers)


__all__ = ["ENVELOPE", "FORMATS", "MCP", "Content", "Event", "FormatOptions", "add_attributes", "render"]
