"""Parse and write JSON without changing the digits of its numbers.

Python reads `10.50` as `10.5` and rounds `1.123456789012345678`. `NumberParser` returns such numbers as a
subclass of `float` that remembers the original text, and `ExactEncoder` writes that text again.
"""

import json
import re
from decimal import Decimal, InvalidOperation
from hashlib import sha256
from typing import Any, Final

from .structures import OBJECT_TYPES

_NEGATIVE_ZERO: Final = re.compile(r"-0\s*(?:[,\]}]|\Z)")
_MARKER: Final = "<exact number>"


class ExactNumber:
    """A parsed number that Python would write differently. `text` is the original spelling."""

    __slots__ = ()
    text: str


class _ExactFloat(ExactNumber, float):
    __slots__ = ("text",)


class _NegativeZero(ExactNumber, int):
    text = "-0"


class NumberParser:
    """A JSON parser that preserves digits. `found_exact` is true once it has created an `ExactNumber`."""

    def __init__(self, **options: Any) -> None:
        """Accept the options of `json.JSONDecoder`."""
        self.found_exact = False
        self._options = options
        self._decoder = json.JSONDecoder(parse_float=self.parse_float, **options)

    def parse(self, document: str | bytes) -> Any:
        """Return the value of a UTF-8 document. The exceptions are those of `json.loads()`."""
        text = document if isinstance(document, str) else document.decode()
        if _NEGATIVE_ZERO.search(text):  # The integer hook is slow, and only -0 needs it.
            return json.loads(text, parse_float=self.parse_float, parse_int=self._parse_int, **self._options)
        return self._decoder.decode(text)

    def parse_float(self, text: str) -> float:
        """Return the value of a number that has a fraction or an exponent."""
        value = float(text)
        if repr(value) == text:
            return value
        self.found_exact = True
        exact = _ExactFloat(value)
        exact.text = text
        return exact

    def _parse_int(self, text: str) -> int:
        if text != "-0":
            return int(text)
        self.found_exact = True
        return _NegativeZero()


# This parser is shared, so its `found_exact` flag is not meaningful.
_PARSER: Final = NumberParser()


def loads_exact(document: str | bytes) -> Any:
    """Parse stored JSON so that `ExactEncoder` can write its numbers unchanged."""
    return _PARSER.parse(document)


def parse_exact_float(text: str) -> float:
    """The `parse_float` argument of `json.loads()` that keeps a number's digits for `ExactEncoder`."""
    return _PARSER.parse_float(text)


class ExactEncoder(json.JSONEncoder):
    """A JSON encoder that writes each `ExactNumber` with its original digits."""

    def encode(self, o: Any) -> str:
        """Return `o` as JSON."""
        # The json module has no hook for writing numbers. They pass through it as strings between two
        # markers, and are unquoted afterwards.
        marker = _MARKER
        while True:
            marked: list[ExactNumber] = []
            text = super().encode(self._mark_numbers(o, marker, marked))
            if text.count(marker) <= 2 * len(marked):
                return text.replace(f'"{marker}', "").replace(f'{marker}"', "")
            # The data contains the marker, but it cannot contain its own hash.
            marker = sha256(text.encode(errors="surrogatepass")).hexdigest()

    def keeps_text(self, number: ExactNumber) -> bool:
        """Return whether `number` is written as its original text."""
        return True

    def _mark_numbers(self, value: Any, marker: str, marked: list[ExactNumber]) -> Any:
        if isinstance(value, OBJECT_TYPES):
            return {key: self._mark_numbers(item, marker, marked) for key, item in value.items()}
        if isinstance(value, list | tuple):
            return [self._mark_numbers(item, marker, marked) for item in value]
        if isinstance(value, ExactNumber) and self.keeps_text(value):
            marked.append(value)
            return f"{marker}{value.text}{marker}"
        return value


class HashingEncoder(ExactEncoder):
    """A JSON encoder for values that are hashed.

    Numbers with the same value, such as `10.50` and `10.5`, are written identically. A number that Python
    would round keeps its original digits, so that different numbers never get the same hash.
    """

    def keeps_text(self, number: ExactNumber) -> bool:
        """Return whether Python's spelling of `number` has a different value."""
        try:
            return Decimal(number.text) != Decimal(repr(number))
        except InvalidOperation:  # The exponent is out of Decimal's range.
            return True
