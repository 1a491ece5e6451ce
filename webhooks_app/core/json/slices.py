"""Split a JSON document into parts that keep their original bytes, including the digits of numbers."""

import json
import re
from collections.abc import Iterator
from typing import Final

# A string, which is skipped as a whole, or a structural character.
_TOKEN: Final = re.compile(rb'"(?:[^"\\]++|\\.)*+"?|[][{},:]', re.DOTALL)
_BYTE_ORDER_MARK: Final = b"\xef\xbb\xbf"


def array_items(document: bytes) -> list[bytes]:
    """Return the items of an array. They are not validated, so an invalid item does not affect the others.

    Raises:
        ValueError: The document is not an array.
    """
    return [item for item in _split(document, b"[]", b",") if item]


def object_field(document: bytes, name: str) -> bytes:
    """Return the value of a field. If the name is repeated, the last value is used, as in `json.loads()`.

    Raises:
        ValueError: The document is not an object.
        KeyError: The object does not have the field.
    """
    parts = [part for part in _split(document, b"{}", b",:") if part]
    return {json.loads(key): value for key, value in zip(parts[::2], parts[1::2], strict=True)}[name]


def _split(document: bytes, brackets: bytes, separators: bytes) -> Iterator[bytes]:
    """Yield the parts between the top-level `separators` of a document that is enclosed in `brackets`."""
    document = document.removeprefix(_BYTE_ORDER_MARK).strip()
    if document[:1] + document[-1:] != brackets:
        raise ValueError(f"the document is not enclosed in {brackets.decode()}")
    depth, start = 0, 1
    for token in _TOKEN.finditer(document, 1, len(document) - 1):
        character = document[token.start()]
        depth += (character in b"[{") - (character in b"]}")
        if depth == 0 and character in separators:
            yield document[start : token.start()].strip()
            start = token.end()
    yield document[start:-1].strip()
