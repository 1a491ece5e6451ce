"""Parse the text that a user enters in a search box."""

import re
from typing import Final

from .ids import PREFIXES, parse_id
from .trimming import trim

MAX_SEARCH_LENGTH: Final = 256
MAX_SEARCH_WORDS: Final = 6
# Matches the whitespace in a list of event types such as "order.paid, bill.*", which must stay one search
# word.
_TYPE_LIST_GAP: Final = re.compile(r"(\.[\w*-]+,)\s+(?=[\w-]+\.)")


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


def normalize_id(text: str) -> str:
    """Restore the letter case of a generated ID, such as `evt_01J…`. Return other text unchanged."""
    prefix, _, body = text.lower().partition("_")
    normalized = f"{prefix}_{body.upper()}"
    return normalized if prefix in PREFIXES and parse_id(prefix, normalized) is not None else text
