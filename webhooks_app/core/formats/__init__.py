"""The built-in request body formats."""

from collections.abc import Mapping
from dataclasses import replace
from typing import Final

from ..http.headers import BACKFILL, REPLAY_OF
from . import a2a, chat, cloudevents, django_webhook, mcp, plain
from .base import BodyFormat, Content, Event, FormatOptions, FunctionFormat

# In the Model Context Protocol format, each endpoint receives an event under a different `webhook-id`.
# A receiver that serves several subscriptions would otherwise discard all requests but one as duplicates.
MCP: Final = "mcp"
FORMATS: Final[Mapping[str, BodyFormat]] = {
    body_format.name: body_format
    for body_format in (
        FunctionFormat("envelope", "Envelope", function=plain.render_envelope, marks_replays=True),
        FunctionFormat(
            "cloudevents", "CloudEvents", function=cloudevents.render_structured, marks_replays=True
        ),
        FunctionFormat(
            "cloudevents-binary",
            "CloudEvents (binary)",
            function=cloudevents.render_binary,
            marks_replays=True,
        ),
        FunctionFormat("raw", "Raw", function=plain.render_raw),
        FunctionFormat("a2a", "A2A", function=a2a.render_notification),
        FunctionFormat(MCP, "MCP", function=mcp.render_occurrence),
        django_webhook.DjangoWebhookFormat(),
        django_webhook.DjangoWebhook2Format(),
        *chat.CHAT_FORMATS.values(),
    )
}
# The other formats have no place for the mark of a backfill, so it is sent as a header.
_MARKING_BACKFILLS: Final = frozenset({"envelope", "cloudevents", "cloudevents-binary"})
# The default options, which select the `envelope` format.
ENVELOPE: Final = FormatOptions()


def render(event: Event, options: FormatOptions, body_format: BodyFormat | None = None) -> Content:
    """Render an event in an endpoint's format. The same input always produces the same bytes.

    Pass `body_format` if `options.format` names a custom format. Raises ValueError if the event's body is not
    a valid envelope.
    """
    body_format = body_format or FORMATS[options.format]
    content = body_format.render(event, options)
    if options.format not in _MARKING_BACKFILLS and event.is_backfill:
        content = replace(content, headers=(*content.headers, (BACKFILL, "true")))
    if not body_format.marks_replays and (original_id := event.original_id):
        return replace(content, headers=(*content.headers, (REPLAY_OF, original_id)))
    return content


def add_attributes(content: Content, attributes: Mapping[str, str | int]) -> Content:
    """Add attributes to rendered content.

    A CloudEvent gets them as CloudEvents attributes. Content in any other format gets them as `x-` headers.
    """
    if content.media_type == cloudevents.STRUCTURED:
        return cloudevents.prepend_attributes(content, attributes)
    prefix = "ce-" if any(name.startswith("ce-") for name, _ in content.headers) else "x-"
    extra_headers = tuple((f"{prefix}{name}", str(value)) for name, value in attributes.items())
    return replace(content, headers=content.headers + extra_headers)


__all__ = [
    "ENVELOPE",
    "FORMATS",
    "MCP",
    "BodyFormat",
    "Content",
    "Event",
    "FormatOptions",
    "add_attributes",
    "render",
]
