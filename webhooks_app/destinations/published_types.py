"""Describe event types with the rules that `payload.py` applies to their events."""

from collections.abc import Iterable

from ..conf import current
from ..core.formats import ENVELOPE
from ..event_types import EventType
from ..event_types.connections import find_connections
from ..event_types.published import PublishedType, build_published_type
from ..event_types.translation import translate_event_types
from .payload import get_payload_rules


def publish_event_type(event_type: EventType) -> PublishedType:
    """Return a type as endpoints receive it under the current settings."""
    settings = current()
    rules = get_payload_rules(event_type.name, ENVELOPE, settings)
    return build_published_type(
        event_type,
        rules,
        has_converter=settings.PAYLOAD_CONVERTER is not None,
        is_model_event=bool(find_connections(event_type.name)),
    )


def publish_event_types(types: Iterable[EventType], language: str | None) -> tuple[PublishedType, ...]:
    """Return the types as endpoints receive them, with plain texts in a language."""
    return tuple(map(publish_event_type, translate_event_types(types, language)))
