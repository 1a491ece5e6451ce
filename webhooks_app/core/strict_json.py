"""JSON bytes any receiver can read: RFC 8259 without its traps, or an error that names the value's path.

One pass of the C encoder and one cheap check of keys and depth serve the good case; only a refused
value is looked for again, to name it, and not for long: strangers choose how much comes before it.
"""

import json
import re
from collections import Counter
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import lru_cache
from math import isfinite
from typing import Any, Final

from .faults import Fault
from .json_numbers import ExactEncoder, ExactNumber, NumberParser
from .structures import is_enum_key, is_structure, to_builtins
from .untrusted import shown

MAX_DEPTH: Final = 100
Default = Callable[[Any], str | int | float | bool | None]

# Lists and objects that are looked through to name the place of a fault.
MOST_SEARCHED: Final = 5_000
# The escape without a backslash before it, which would make it innocent text.
_NUL: Final = re.compile(rb"(?<!\\)(?:\\\\)*\\u0000")
_UNWRITABLE: Final = "cannot be written as JSON"
_HAS_NUL: Final = "contains the character NUL (U+0000)"
_TOO_DEEP: Final = f"is nested deeper than {MAX_DEPTH} levels"
_ODD_KEYS: Final = "has keys that are not strings"
_EXACT_NUMBERS: Final = "has numbers that must keep their digits"

_CONTAINERS: Final = (dict, list, tuple)
_INSPECTED: Final = (*_CONTAINERS, ExactNumber)
_SCALARS: Final = (str, int, float, type(None))
_CONSTANT_KEYS: Final = {True: "true", False: "false", None: "null"}


class PayloadError(Fault):
    """A value that cannot travel. `path` is its JSON Pointer (RFC 6901), `message` never holds the value."""

    def __init__(self, path: str, message: str, *, code: str = "invalid_payload") -> None:
        super().__init__(path, message)
        self.code = code


def loads(text: str | bytes) -> Any:
    """Parse a JSON document (RFC 8259), ignoring a leading byte order mark.

    `encode()` writes the numbers in the result with their original digits.

    Raises:
        PayloadError: The document is not valid JSON, or it contains NaN, Infinity, a number outside the range
            of a double, or a duplicate key. The message is a complete sentence.
    """
    try:
        text = (text if isinstance(text, str) else text.decode()).removeprefix("\ufeff")
        return _FiniteParser().parse(text, parse_constant=_no_constant, object_pairs_hook=_members)
    except PayloadError:
        raise
    except UnicodeDecodeError:
        fault = "Not UTF-8."
    except json.JSONDecodeError as error:
        fault = f"Not JSON: {error.msg} (line {error.lineno}, column {error.colno})."
    except RecursionError:
        fault = "Nested too deeply."
    except ValueError:
        fault = "An integer has too many digits."
    raise PayloadError("", fault)


def _no_constant(name: str) -> Any:
    raise PayloadError("", f"{name} is not a JSON number.")


class _FiniteParser(NumberParser):
    def parse_float(self, text: str) -> float:
        value = super().parse_float(text)
        if not isfinite(value):
            raise PayloadError("", "A number is too large.")
        return value


def _members(pairs: Sequence[tuple[str, Any]]) -> dict[str, Any]:
    found = dict(pairs)
    if len(found) < len(pairs):
        twice, _ = Counter(name for name, _ in pairs).most_common(1)[0]
        raise PayloadError("", f"The key {shown(twice)} appears more than once in an object.")
    return found


class Unfit(ValueError):
    """Why a value of a known type has no JSON form: what a `default` raises with it is told."""


class _StructureFound(Exception):
    """The value must be converted with `to_builtins()` before it is encoded."""


def encode(value: object, *, default: Default | None = None, outer: int = 0) -> bytes:
    """Return `value` as compact UTF-8 JSON.

    `default` gives the str, number, bool or None to write for a value of a type that JSON does not know, or
    raises TypeError or Unfit. Keys are strings, integers, booleans or None, written as `json` does.
    Dataclass instances and pydantic models are written as objects, and enum members as their values.

    Raises PayloadError for: NaN and Infinity, lone surrogates, NUL characters, integers above the
    interpreter's limit (4300 digits), other keys, keys that are equal once written, other types, cycles, and
    more than MAX_DEPTH levels of lists and objects; the `outer` first levels do not count.
    """
    try:
        return _encode(value, default, outer)
    except _StructureFound:
        return _encode(_converted(value), default, outer)


def _converted(value: object) -> Any:
    try:
        return to_builtins(value)
    except RecursionError:
        raise PayloadError("", f"contains itself or {_TOO_DEEP}") from None
    except Fault as fault:
        raise PayloadError(fault.path, fault.message) from None


def _encode(value: object, default: Default | None, outer: int) -> bytes:
    body = _dump(value, default)
    doubt = _UNWRITABLE if body is None else None
    if body and rb"\u0000" in body and _NUL.search(body):  # a pattern alone takes as long as all the rest
        doubt = _HAS_NUL
    doubt = doubt or _doubt(value, MAX_DEPTH + outer)
    if doubt and doubt != _EXACT_NUMBERS:
        _Search(default, MAX_DEPTH + outer, doubt).visit(value)
    if body is None or doubt not in (None, _ODD_KEYS, _EXACT_NUMBERS):
        raise PayloadError("", str(doubt))
    # The inspection stops at the first non-string key, so such a value can also contain exact numbers.
    return _encoder(default, ExactEncoder).encode(value).encode() if doubt else body


def rewritten(value: object, encoder: Callable[..., json.JSONEncoder] = json.JSONEncoder) -> bytes:
    """Return compact JSON for a value parsed from the output of `encode()`, without validating it again."""
    return _encoder(None, encoder).encode(value).encode()


def _dump(value: object, default: Default | None) -> bytes | None:
    try:
        return _encoder(default).encode(value).encode()
    except (TypeError, ValueError, RecursionError):
        return None


@lru_cache(maxsize=8)
def _encoder(
    default: Default | None, cls: Callable[..., json.JSONEncoder] = json.JSONEncoder
) -> json.JSONEncoder:
    return cls(
        separators=(",", ":"),
        ensure_ascii=False,
        allow_nan=False,
        default=lambda unknown: _replace(unknown, default),
    )


def _doubt(value: object, max_depth: int) -> str | None:
    """Report non-string keys, nesting deeper than `max_depth` or exact numbers. Return None otherwise."""
    found = _EXACT_NUMBERS if isinstance(value, ExactNumber) else None
    level: list[Any] = [value] if isinstance(value, _CONTAINERS) else []
    while level and max_depth:
        max_depth -= 1
        below = []
        for node in level:
            if isinstance(node, dict):
                try:
                    "".join(node)  # the fastest proof that every key is a string
                except TypeError:
                    return _ODD_KEYS
                node = node.values()
            for child in node:  # a comprehension per node costs a third more
                if isinstance(child, _INSPECTED):
                    if isinstance(child, _CONTAINERS):
                        below.append(child)
                    else:
                        found = _EXACT_NUMBERS
        level = below
    return _TOO_DEEP if level else found


def _replace(value: object, default: Default | None) -> str | int | float | None:
    with suppress(TypeError):
        if default is not None and isinstance(replacement := default(value), _SCALARS):
            return replacement
    raise _StructureFound if is_structure(value) else TypeError


class _Search:
    """Walks a value in document order and raises PayloadError at the first part that cannot travel.

    Odd keys may be fine, so they are looked at to the end; all other doubts are certain, and end it early.
    """

    def __init__(self, default: Default | None, max_depth: int, doubt: str) -> None:
        self._doubt = doubt
        self._left = MOST_SEARCHED
        self._default = default
        self._max_depth = max_depth
        self._open: set[int] = set()
        self._path: list[object] = []

    def visit(self, value: object) -> None:
        if not isinstance(value, _CONTAINERS):
            _refuse(self._scalar_fault(value), self._path)
            return
        if id(value) in self._open:
            _refuse("contains itself", self._path)
        if len(self._path) >= self._max_depth:
            _refuse(_TOO_DEEP, self._path)
        self._left -= 1
        if self._left < 0 and self._doubt != _ODD_KEYS:
            _refuse(self._doubt, ())
        self._open.add(id(value))
        self._visit_children(value)
        self._open.remove(id(value))

    def _visit_children(self, value: Any) -> None:
        if isinstance(value, dict):
            _check_keys(value, self._path)
        for key, child in value.items() if isinstance(value, dict) else enumerate(value):
            if not _is_harmless(child):
                self._path.append(key)
                self.visit(child)
                self._path.pop()

    def _scalar_fault(self, value: object) -> str | None:
        if isinstance(value, _SCALARS):
            return _scalar_fault(value)
        try:
            return _scalar_fault(_replace(value, self._default))
        except Unfit as fault:
            return str(fault)
        except (TypeError, ValueError, RecursionError):
            return f"a value of type {type(value).__qualname__} is not JSON serializable"


def _is_harmless(value: object) -> bool:
    """Pass the common scalars at once: strangers choose how many the search meets before the fault."""
    if isinstance(value, str):
        return value.isprintable()
    if isinstance(value, int | float):
        return -1e15 < value < 1e15
    return value is None


def _check_keys(value: dict[Any, Any], path: Sequence[object]) -> None:
    written = set()
    for key in value:
        text = _key_text(key)
        if text is None and is_enum_key(key):
            raise _StructureFound
        fault = (
            "a key must be a string, a serializable integer, a boolean or null"
            if text is None
            else _text_fault(text)
        )
        _refuse(
            fault or ("two keys are equal after conversion to strings" if text in written else None),
            (*path, key),
        )
        written.add(text)


def _key_text(key: object) -> str | None:
    if isinstance(key, str):
        return key
    if key is None or isinstance(key, bool):
        return _CONSTANT_KEYS[key]
    if isinstance(key, int):
        return _digits(key)
    return None


def _scalar_fault(value: str | int | float | None) -> str | None:
    if isinstance(value, str):
        return _text_fault(value)
    if isinstance(value, float):
        return None if isfinite(value) else "NaN and Infinity are not valid JSON numbers"
    if isinstance(value, int) and _digits(value) is None:
        return "an integer has too many digits"
    return None


def _text_fault(text: str) -> str | None:
    if "\0" in text:
        return _HAS_NUL
    try:
        text.encode()
    except UnicodeEncodeError:
        return "contains a lone surrogate (U+D800 to U+DFFF)"
    return None


def _digits(value: int) -> str | None:
    try:
        return int.__repr__(value)
    except ValueError:
        return None


def _refuse(fault: str | None, path: Sequence[object]) -> None:
    if fault is not None:
        raise PayloadError("".join(f"/{_segment(key)}" for key in path), fault)


def _segment(key: object) -> str:
    """Return a step of a JSON Pointer that is safe to log and to send: printable and short."""
    text = key if isinstance(key, str) else _key_text(key) or type(key).__qualname__
    return shown(text).replace("~", "~0").replace("/", "~1")
