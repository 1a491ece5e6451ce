"""An event's context: a few strings that say who or what caused it, such as `actor` and `request_id`."""

import json
import re
from collections.abc import Iterable, Mapping
from typing import Final

from ..ids import stringify_id
from ..validation import InvalidValue

EventContext = frozendict[str, str]

NO_CONTEXT: Final[EventContext] = frozendict()
MAX_BYTES: Final = 1_024
# A name has no dots, so that a filter's path can refer to it.
NAME: Final = re.compile(r"[A-Za-z][A-Za-z0-9_]{0,63}")
_TOO_LARGE: Final = f"must have at most {MAX_BYTES} bytes as JSON"
_SURROGATE: Final = re.compile("[\ud800-\udfff]")
_FIELD: Final = b',"context":'
_encode_json = json.JSONEncoder(ensure_ascii=False, separators=(",", ":"), default=dict).encode


def clean_context(values: Mapping[str, object]) -> EventContext:
    """Convert the values to strings, and omit those that are None. Raise InvalidValue if one is invalid."""
    cleaned = {}
    length = 0
    for name, value in values.items():
        if not NAME.fullmatch(name):
            message = "must have names of at most 64 letters, digits and underscores that start with a letter"
            raise InvalidValue("context", message)
        if value is None:
            continue
        text = stringify_id(value)
        if not isinstance(text, str):
            raise InvalidValue(f"context/{name}", "must be a string, an integer or a UUID")
        length += len(name) + len(text)
        if length > MAX_BYTES:
            raise InvalidValue("context", _TOO_LARGE)
        if _SURROGATE.search(text):
            raise InvalidValue(f"context/{name}", "must not contain an unpaired surrogate")
        cleaned[name] = text
    if len(_encode_json(cleaned).encode()) > MAX_BYTES:
        raise InvalidValue("context", _TOO_LARGE)
    return frozendict(cleaned)


def merge_contexts(contexts: Iterable[EventContext]) -> EventContext:
    """Return the context of an event that stands for several writes: the values that all of them share.

    A receiver that ignores its own changes thus never ignores another actor's.
    """
    shared, *others = contexts
    for other in others:
        if other != shared:
            shared = frozendict({name: value for name, value in shared.items() if other.get(name) == value})
    return shared


def encode_context(context: Mapping[str, str]) -> str | None:
    """Return the JSON to store, or None for an empty context."""
    return _encode_json(context) if context else None


def measure_context(context: EventContext) -> int:
    """Return the number of bytes that a context adds to an envelope."""
    return len(_FIELD) + len(_encode_json(context).encode()) if context else 0


def add_context(envelope: bytes, stored: str | None) -> bytes:
    """Return the envelope with the field `context` before `data`, if the event has a context.

    Add the other fields first, because a context can contain the name `data`.
    """
    if stored is None:
        return envelope
    return envelope.replace(b',"data":', b'%b%b,"data":' % (_FIELD, stored.encode()), 1)
