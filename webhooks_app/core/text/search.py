"""Parse the text that a user enters in a search box."""

import re
from collections.abc import Sequence
from typing import Final
from uuid import UUID

from ..ids import PREFIXES, parse_id
from .trimming import trim

MAX_SEARCH_LENGTH: Final = 256
MAX_SEARCH_WORDS: Final = 6
# A shorter prefix of an ID would match too many rows. Generated event IDs start with a timestamp, so they
# need a longer prefix to be selective.
MIN_PREFIX_LENGTH: Final = 6
MIN_EVENT_ID_PREFIX_LENGTH: Final = 14
# Matches the whitespace in a list of event types such as "order.paid, bill.*", which must stay one search
# word.
_TYPE_LIST_GAP: Final = re.compile(r"(\.[\w*-]+,)\s+(?=[\w-]+\.)")

_HEADER_NAME: Final = re.compile(
    r"""^\W*(?:(?:django-webhook|webhook|svix|ce|nats)-[a-z-]+|traceparent)["']?\s*[:=]\s*""", re.IGNORECASE
)
# A NATS message ID is `endpoint:revision/event`, followed by a third part after a resend or a replay. The key
# ID of an RFC 9421 signature is `endpoint.version`.
_COMPOUND_ID: Final = re.compile(r"(whk_\w{26})(?::\d+/([\w-]+)(?:/[\w.]+)?|\.\d+)", re.IGNORECASE)
_UUID: Final = re.compile(r"(?:urn:uuid:)?\{?([0-9a-f]{8}(?:-?[0-9a-f]{4}){3}-?[0-9a-f]{12})\}?")
_TRACE_ID: Final = re.compile(r"([0-9a-f]{32})|[0-9a-f]{2}-([0-9a-f]{32})-[0-9a-f]{16}-[0-9a-f]{2}")


def unwrap_ids(text: str) -> str:
    """Remove the name from a pasted header, and write the IDs that a compound ID contains as words."""
    return _COMPOUND_ID.sub(r"\1 \2", _HEADER_NAME.sub("", text))


def split_words(text: str) -> list[str]:
    """Split a search into words, without the punctuation around them.

    The result has at most `MAX_SEARCH_WORDS` items. The last item holds all of the remaining text.
    """
    parts = _TYPE_LIST_GAP.sub(r"\1", text[:MAX_SEARCH_LENGTH]).split(None, MAX_SEARCH_WORDS - 1)
    words = (trim(word).strip("\"'“”„`,;()").removeprefix("#") for word in parts)
    return list(dict.fromkeys(filter(None, words)))


def has_digit(word: str) -> bool:
    """Return whether a word contains an ASCII digit."""
    return re.search("[0-9]", word) is not None


def is_long_prefix(text: str) -> bool:
    """Return whether the text is long enough to be searched for as the start of an ID."""
    return len(text) >= (MIN_EVENT_ID_PREFIX_LENGTH if text.startswith("evt_") else MIN_PREFIX_LENGTH)


def compile_whole_words(words: Sequence[str]) -> re.Pattern[str]:
    """Return a pattern that finds any of the words, unless it is part of a longer word or number."""
    return re.compile(rf"(?<![^\W_])(?:{'|'.join(map(re.escape, words))})(?![^\W_])", re.IGNORECASE)


def parse_uuid(text: str) -> UUID | None:
    """Return the UUID in any of its usual spellings, or None."""
    match = _UUID.fullmatch(text.lower())
    return UUID(match[1]) if match else None


def parse_trace_id(text: str) -> str | None:
    """Return the trace ID in a `traceparent` header or on its own, or None."""
    match = _TRACE_ID.fullmatch(text.lower())
    return (match[1] or match[2]) if match else None


def list_id_spellings(text: str) -> set[str]:
    """Return the spellings in which an ID may be stored. A receiver can log a UUID in any of them."""
    spellings = {text, normalize_id(text)}
    if uuid := parse_uuid(text):
        spellings |= {str(uuid), str(uuid).upper(), uuid.hex, uuid.hex.upper()}
    return spellings


def normalize_id(text: str) -> str:
    """Restore the letter case of a generated ID, such as `evt_01J…`. Return other text unchanged."""
    prefix, _, body = text.lower().partition("_")
    normalized = f"{prefix}_{body.upper()}"
    return normalized if prefix in PREFIXES and parse_id(prefix, normalized) is not None else text
