"""Decide whether an event type is probably a misspelling of another one.

A catalog has many names that look alike, such as `issue.locked` and `issue.unlocked`, or `v1.order.paid` and
`v2.order.paid`. A similarity ratio cannot tell those from typos, so the rule compares single words.
"""

import re
from collections.abc import Iterable
from functools import lru_cache
from typing import Final

from ..matching.subscriptions import WILDCARDS

_WORD: Final = re.compile(r"[A-Z]+(?![a-z])|[A-Z]?[a-z]+|[0-9]+")
_SEPARATOR: Final = re.compile(r"[./:]")
# Shorter words, such as the regions `us` and `uk`, differ by one letter on purpose.
MIN_WORD_LENGTH: Final = 3
# Two edits count as a typo only after this many equal letters. Otherwise, they can be a prefix such as "un".
MIN_COMMON_PREFIX_LENGTH: Final = 2
# A long word with another prefix is another word, as in `deactivated` and `reactivated`.
_PREFIXES: Final = ("", "de", "re")
MIN_STEM_LENGTH: Final = 8


def list_intended_types(name: str, known_names: Iterable[str]) -> list[str]:
    """Return the known names that `name` resembles, the closest first."""
    words = _split_words(name)
    matches = (
        (edit_count, known_name)
        for known_name in known_names
        if (edit_count := _count_typos(words, _split_words(known_name))) is not None
    )
    return [known_name for _, known_name in sorted(matches)]


def find_intended_type(name: str, known_names: Iterable[str]) -> str | None:
    """Return the known name that `name` most closely resembles, or None if it resembles none."""
    return next(iter(list_intended_types(name, known_names)), None)


@lru_cache(maxsize=4_096)
def respell_pattern(pattern: str, name: str) -> str | None:
    """Return a pattern as `name` spells it, or None if the name does not resemble the pattern.

    For example, `orders.paid` spells `order.*` as `orders.*`, and `order.paid` as `orders.paid`.
    """
    if not pattern.endswith(WILDCARDS):
        return name if find_intended_type(name, [pattern]) else None
    prefixes = (name[: separator.end()] for separator in _SEPARATOR.finditer(name))
    return next((f"{prefix}*" for prefix in prefixes if find_intended_type(prefix, [pattern])), None)


@lru_cache(maxsize=4_096)
def _split_words(name: str) -> tuple[str, ...]:
    return tuple(word.lower() for word in _WORD.findall(name))


def _count_typos(words: tuple[str, ...], known_words: tuple[str, ...]) -> int | None:
    """Return the number of edits, without those of case and separators. Return None for different names."""
    if "".join(words) == "".join(known_words):
        return 0 if _list_numbers(words) == _list_numbers(known_words) else None
    if len(words) != len(known_words):
        return None
    differences = [pair for pair in zip(words, known_words, strict=True) if pair[0] != pair[1]]
    if len(differences) > 1:
        return None
    word, known_word = differences[0]
    if not (word + known_word).isalpha() or len(known_word) < MIN_WORD_LENGTH:
        return None
    if _list_stems(word) & _list_stems(known_word):
        return None
    if _is_within_edits(word, known_word, 1):
        return 1
    starts_alike = _count_common_prefix(word, known_word) >= MIN_COMMON_PREFIX_LENGTH
    return 2 if starts_alike and _is_within_edits(word, known_word, 2) else None


def _list_stems(word: str) -> set[str]:
    stems = (word.removeprefix(prefix) for prefix in _PREFIXES)
    return {stem for stem in stems if len(stem) >= MIN_STEM_LENGTH}


def _list_numbers(words: tuple[str, ...]) -> list[str]:
    return [word for word in words if word.isdigit()]


def _count_common_prefix(first: str, second: str) -> int:
    length = min(len(first), len(second))
    return next((index for index in range(length) if first[index] != second[index]), length)


def _is_within_edits(first: str, second: str, max_edits: int) -> bool:
    """An edit adds, removes or replaces a letter, or swaps two adjacent ones."""
    if first == second:
        return True
    if max_edits == 0 or abs(len(first) - len(second)) > max_edits:
        return False
    start = _count_common_prefix(first, second)
    first = first[start:]
    second = second[start:]
    remainders = [(first[1:], second), (first, second[1:]), (first[1:], second[1:])]
    if first[:2] == second[:2][::-1]:
        remainders.append((first[2:], second[2:]))
    return any(_is_within_edits(*pair, max_edits - 1) for pair in remainders)
