"""Event types in the reader's language.

A registered type keeps its lazy title and description. Its schema is plain JSON, in the language that was
active at startup.
"""

from collections.abc import Iterable, Mapping
from dataclasses import replace
from functools import cache
from typing import Any

from django.utils.translation import override

from . import EventType
from .schemas import build_schema


def translate_event_types(types: Iterable[EventType], language: str | None) -> tuple[EventType, ...]:
    """Return the types with plain texts in a language. Unlike lazy texts, those can be cache keys."""
    return tuple(_translate(event_type, language) for event_type in types)


@cache
def _translate(event_type: EventType, language: str | None) -> EventType:
    with override(language):
        translated_schema = event_type.schema and build_schema(event_type.name, event_type.schema_source)
        return replace(
            event_type,
            title=event_type.title and str(event_type.title),
            description=event_type.description and str(event_type.description),
            schema=_copy_texts(event_type.schema, translated_schema),
        )


def _copy_texts(schema: Any, translated: Any) -> Any:
    """Return `schema` with the titles and descriptions that `translated` has in the same places."""
    if isinstance(schema, list) and isinstance(translated, list) and len(schema) == len(translated):
        return list(map(_copy_texts, schema, translated, strict=True))
    if not isinstance(schema, Mapping) or not isinstance(translated, Mapping):
        return schema
    result = {key: _copy_texts(value, translated.get(key)) for key, value in schema.items()}
    for keyword in ("title", "description"):
        if isinstance(schema.get(keyword), str) and isinstance(translated.get(keyword), str):
            result[keyword] = translated[keyword]
    return result
