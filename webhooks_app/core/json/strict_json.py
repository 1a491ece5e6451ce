"""Encode and parse the interoperable subset of JSON (RFC 8259). Errors include the invalid value's path.

A valid value needs one pass of the C encoder and a quick check of keys and depth. Only an invalid value is
traversed again to locate the error. That search is bounded because the input is untrusted.
"""

import json
import re
from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from functools import lru_cache
from math import isfinite
from typing import Any, Final

from ..text.untrusted import sanitize_name
from ..validation import InvalidValue
from .numbers import ExactEncoder, ExactNumber, NumberParser
from .structures import OBJECT_TYPES, is_enum_key, is_structure, to_builtins

MAX_DEPTH: Final = 100
Default = Callable[[Any], str | int | float | bool | None]

# The maximum number of lists and objects to search when locating an error.
MAX_SEARCHED_CONTAINERS: Final = 5_000
# Matches the NUL escape unless its backslash is itself escaped.
_NUL_ESCAPE: Final = re.compile(rb"(?<!\\)(?:\\\\)*\\u0000")
# A finding is the result of the quick check of a value. These three findings are error messages.
_UNWRITABLE: Final = "cannot be written as JSON"
_HAS_NUL: Final = "contains the character NUL (U+0000)"
_TOO_DEEP: Final = f"is nested deeper than {MAX_DEPTH} levels"
# These two findings are not errors. They mean that the value must be encoded again with `ExactEncoder`.
# Non-string keys must also be validated individually.
_NON_STRING_KEYS: Final = "has keys that are not strings"
_EXACT_NUMBERS: Final = "has numbers that must keep their digits"

_CONTAINERS: Final = (*OBJECT_TYPES, list, tuple)
_INSPECTED_TYPES: Final = (*_CONTAINERS, ExactNumber)
_SCALARS: Final = (str, int, float, type(None))
# Looking up the exact type is faster than an isinstance() check that fails.
_PLAIN_TYPES: Final = frozenset({*_SCALARS, bool})
_CONSTANT_KEYS: Final = {True: "true", False: "false", None: "null"}


class PayloadError(InvalidValue):
    """An invalid payload value. `path` is its JSON Pointer (RFC 6901). `message` never contains the value."""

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
        return _PARSER.parse(text)
    except PayloadError:
        raise
    except UnicodeDecodeError:
        problem = "Not UTF-8."
    except json.JSONDecodeError as error:
        problem = f"Not JSON: {error.msg} (line {error.lineno}, column {error.colno})."
    except RecursionError:
        problem = "Nested too deeply."
    except ValueError:
        problem = "An integer has too many digits."
    raise PayloadError("", problem)


def _reject_constant(name: str) -> Any:
    raise PayloadError("", f"{name} is not a JSON number.")


class _FiniteParser(NumberParser):
    def parse_float(self, text: str) -> float:
        value = super().parse_float(text)
        if not isfinite(value):
            raise PayloadError("", "A number is too large.")
        return value


def _build_object(pairs: Sequence[tuple[str, Any]]) -> dict[str, Any]:
    result = dict(pairs)
    if len(result) < len(pairs):
        duplicate, _ = Counter(name for name, _ in pairs).most_common(1)[0]
        raise PayloadError("", f"The key {sanitize_name(duplicate)} appears more than once in an object.")
    return result


_PARSER: Final = _FiniteParser(parse_constant=_reject_constant, object_pairs_hook=_build_object)


class UnserializableValue(ValueError):
    """Raised by a `default` function for an unserializable value. Its message is shown to the caller."""


class _StructureFound(Exception):
    """The value must be converted with `to_builtins()` before it is encoded."""


def encode(value: object, *, default: Default | None = None, envelope_depth: int = 0) -> bytes:
    """Return `value` as compact UTF-8 JSON.

    Keys can be strings, integers, booleans or None, and are converted as in the `json` module. Dataclass
    instances and pydantic models are written as objects, and enum members as their values.

    Args:
        default: Converts a value of an unsupported type to a string, number, boolean or None. It raises
            TypeError or `UnserializableValue` if it cannot.
        envelope_depth: The number of outer levels that only wrap the caller's data. These levels do not count
            toward MAX_DEPTH.

    Raises:
        PayloadError: The value contains any of the following:

            - NaN, Infinity, or an integer with more digits than the interpreter allows (4300).
            - A lone surrogate or a NUL character.
            - A key or a value of an unsupported type.
            - Two keys that are equal as strings, such as 1 and "1".
            - A cycle, or more than MAX_DEPTH levels of lists and objects.
    """
    try:
        return _encode(value, default, envelope_depth)
    except _StructureFound:
        return _encode(_convert_structures(value), default, envelope_depth)


def _convert_structures(value: object) -> Any:
    try:
        return to_builtins(value)
    except RecursionError:
        raise PayloadError("", f"contains itself or {_TOO_DEEP}") from None
    except InvalidValue as problem:
        raise PayloadError(problem.path, problem.message) from None


def _encode(value: object, default: Default | None, envelope_depth: int) -> bytes:
    body = _dump(value, default)
    finding = _UNWRITABLE if body is None else None
    # The substring test comes first because the regex alone would double the encoding time.
    if body and rb"\u0000" in body and _NUL_ESCAPE.search(body):
        finding = _HAS_NUL
    finding = finding or _inspect(value, MAX_DEPTH + envelope_depth)
    if finding and finding != _EXACT_NUMBERS:
        _ErrorLocator(default, MAX_DEPTH + envelope_depth, finding).visit(value)
    if body is None or finding not in (None, _NON_STRING_KEYS, _EXACT_NUMBERS):
        raise PayloadError("", str(finding))
    # `body` does not preserve the digits of exact numbers, so such a value is encoded again. The same applies
    # after a non-string key, because `_inspect()` stops there and may have missed exact numbers.
    return _get_encoder(default, ExactEncoder).encode(value).encode() if finding else body


def encode_unchecked(value: object, encoder: Callable[..., json.JSONEncoder] = json.JSONEncoder) -> bytes:
    """Return compact JSON for a value parsed from the output of `encode()`, without validating it again."""
    return _get_encoder(None, encoder).encode(value).encode()


def _dump(value: object, default: Default | None) -> bytes | None:
    try:
        return _get_encoder(default).encode(value).encode()
    except TypeError, ValueError, RecursionError:
        return None


@lru_cache(maxsize=8)
def _get_encoder(
    default: Default | None, cls: Callable[..., json.JSONEncoder] = json.JSONEncoder
) -> json.JSONEncoder:
    return cls(
        separators=(",", ":"),
        ensure_ascii=False,
        allow_nan=False,
        default=lambda unknown: _apply_default(unknown, default),
    )


def _inspect(value: object, max_depth: int) -> str | None:
    """Return the finding for non-string keys, excessive nesting or exact numbers, or otherwise None."""
    finding = _EXACT_NUMBERS if isinstance(value, ExactNumber) else None
    level: list[Any] = [value] if isinstance(value, _CONTAINERS) else []
    while level and max_depth:
        max_depth -= 1
        children = []
        for node in level:
            if isinstance(node, OBJECT_TYPES):
                try:
                    "".join(node)  # This is the fastest check that every key is a string.
                except TypeError:
                    return _NON_STRING_KEYS
                node = node.values()
            for child in node:  # A comprehension per node would be a third slower.
                if type(child) not in _PLAIN_TYPES and isinstance(child, _INSPECTED_TYPES):
                    if isinstance(child, _CONTAINERS):
                        children.append(child)
                    else:
                        finding = _EXACT_NUMBERS
        level = children
    return _TOO_DEEP if level else finding


def _apply_default(value: object, default: Default | None) -> str | int | float | None:
    with suppress(TypeError):
        if default is not None and isinstance(replacement := default(value), _SCALARS):
            return replacement
    raise _StructureFound if is_structure(value) else TypeError


class _ErrorLocator:
    """Traverses a value in document order and raises PayloadError at the first invalid part.

    The search stops after MAX_SEARCHED_CONTAINERS lists and objects, and `finding` is then raised without a
    path. This limit does not apply if the finding is `_NON_STRING_KEYS`, because those keys may all be valid.
    """

    def __init__(self, default: Default | None, max_depth: int, finding: str) -> None:
        self._finding = finding
        self._remaining_containers = MAX_SEARCHED_CONTAINERS
        self._default = default
        self._max_depth = max_depth
        self._ancestor_ids: set[int] = set()
        self._path: list[object] = []

    def visit(self, value: object) -> None:
        if not isinstance(value, _CONTAINERS):
            _raise_if_error(self._find_scalar_error(value), self._path)
            return
        if id(value) in self._ancestor_ids:
            _raise_if_error("contains itself", self._path)
        if len(self._path) >= self._max_depth:
            _raise_if_error(_TOO_DEEP, self._path)
        self._remaining_containers -= 1
        if self._remaining_containers < 0 and self._finding != _NON_STRING_KEYS:
            _raise_if_error(self._finding, ())
        self._ancestor_ids.add(id(value))
        self._visit_children(value)
        self._ancestor_ids.remove(id(value))

    def _visit_children(self, value: Any) -> None:
        if isinstance(value, OBJECT_TYPES):
            _check_keys(value, self._path)
        for key, child in value.items() if isinstance(value, OBJECT_TYPES) else enumerate(value):
            if not _is_common_scalar(child):
                self._path.append(key)
                self.visit(child)
                self._path.pop()

    def _find_scalar_error(self, value: object) -> str | None:
        if isinstance(value, _SCALARS):
            return _find_scalar_error(value)
        try:
            return _find_scalar_error(_apply_default(value, self._default))
        except UnserializableValue as problem:
            return str(problem)
        except TypeError, ValueError, RecursionError:
            return f"a value of type {type(value).__qualname__} is not JSON serializable"


def _is_common_scalar(value: object) -> bool:
    """Return whether a value is an ordinary scalar that is certainly valid.

    This shortcut keeps the search fast, because untrusted input can have many scalars before the error.
    """
    if isinstance(value, str):
        return value.isprintable()
    if isinstance(value, int | float):
        return -1e15 < value < 1e15
    return value is None


def _check_keys(value: Mapping[Any, Any], path: Sequence[object]) -> None:
    seen_keys = set()
    for key in value:
        text = _format_key(key)
        if text is None and is_enum_key(key):
            raise _StructureFound
        problem = (
            "a key must be a string, a serializable integer, a boolean or null"
            if text is None
            else _find_string_error(text)
        )
        _raise_if_error(
            problem or ("two keys are equal after conversion to strings" if text in seen_keys else None),
            (*path, key),
        )
        seen_keys.add(text)


def _format_key(key: object) -> str | None:
    if isinstance(key, str):
        return key
    if key is None or isinstance(key, bool):
        return _CONSTANT_KEYS[key]
    if isinstance(key, int):
        return _format_integer(key)
    return None


def _find_scalar_error(value: str | int | float | None) -> str | None:
    if isinstance(value, str):
        return _find_string_error(value)
    if isinstance(value, float):
        return None if isfinite(value) else "NaN and Infinity are not valid JSON numbers"
    if isinstance(value, int) and _format_integer(value) is None:
        return "an integer has too many digits"
    return None


def _find_string_error(text: str) -> str | None:
    if "\0" in text:
        return _HAS_NUL
    try:
        text.encode()
    except UnicodeEncodeError:
        return "contains a lone surrogate (U+D800 to U+DFFF)"
    return None


def _format_integer(value: int) -> str | None:
    try:
        return int.__repr__(value)
    except ValueError:
        return None


def _raise_if_error(problem: str | None, path: Sequence[object]) -> None:
    if problem is not None:
        raise PayloadError("".join(f"/{_format_segment(key)}" for key in path), problem)


def _format_segment(key: object) -> str:
    """Return a short, printable JSON Pointer segment that is safe for logs and responses."""
    text = key if isinstance(key, str) else _format_key(key) or type(key).__qualname__
    return sanitize_name(text).replace("~", "~0").replace("/", "~1")
