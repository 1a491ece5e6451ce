"""Filter and redact the fields of an event's data.

A path consists of field names separated by dots. At a list, the rest of the path applies to every item, so
`lines.sku` refers to the `sku` of each line.

The path `a.b` matches both the nested field and a key that is literally named "a.b". An ambiguous path in
`without` or `redact` therefore withholds both values.

A path also leads into a string that contains JSON text. If a rule changes that text, it stays a string.
"""

import re
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass, replace
from functools import lru_cache, partial
from json import JSONDecodeError
from typing import Any, Final

from ..json.numbers import ExactEncoder, HashingEncoder, NumberParser, loads_exact
from ..json.strict_json import encode_unchecked
from .changed_fields import PREVIOUS
from .field_names import is_covered
from .large_fields import OMITTED, read_omitted_paths

# Marks a value that is removed completely.
_REMOVED: Final = sentinel("_REMOVED")
# The JSON of the scalars that disclose nothing.
_EMPTY_SCALARS: Final = frozenset({b"null", b'""'})
# The start of JSON text that can contain a field. Text that was encoded twice starts with a quote.
_JSON_TEXT_START: Final = re.compile(r'\ufeff?\s*[{\["]')
# The end of a key in JSON text, as it appears in an encoded string.
_KEY_IN_JSON_TEXT: Final = re.compile(rb'\\"(?: |\\+[nrt])*:')

DROP, HASH = "drop", "hash"


@dataclass(frozen=True, slots=True)
class Rules:
    """Transformations of event data, which are applied in this order.

    Attributes:
        without: The paths to remove.
        only: The paths to keep, or None to keep everything.
        redact: Pairs of a path and either `DROP` or `HASH`.
        max_text: The number of bytes at which strings are truncated.
    """

    without: frozenset[str] = frozenset()
    only: frozenset[str] | None = None
    redact: tuple[tuple[str, str], ...] = ()
    max_text: int | None = None


def apply_rules(
    data: bytes, rules: Rules, compute_hash: Callable[[bytes], str], *, source: bytes | None = None
) -> bytes:
    """Apply the rules to JSON data.

    `compute_hash` takes the JSON of a value that is redacted with `HASH`, and returns the replacement string.
    If a converter has built the data, `source` is its redacted input, whose hashes are not hashed again.
    """
    if not _may_change(data, rules):
        return data
    parser = NumberParser()
    value = parser.parse(data)
    if not isinstance(value, dict) or PREVIOUS in value:
        rules = extend_to_previous_values(rules)
    omitted = read_omitted_paths(value)

    hashes = None if source is None else _collect_hashes(source, rules)

    def hash_value(item: Any) -> Any:
        if hashes is not None and _is_hashed_or_empty(item, hashes):
            return item
        return compute_hash(encode_unchecked(item, HashingEncoder))

    if rules.without:
        value = remove_paths(value, rules.without)
    if rules.only is not None:
        result = _select_paths(value, rules.only)
        value = {} if result is _REMOVED else result
    for path, action in rules.redact:
        change = hash_value if action == HASH else (lambda _: _REMOVED)
        value = _transform_paths(value, frozenset([path]), change)
    if rules.max_text is not None:
        value = _truncate_strings(value, rules.max_text)
    if omitted:
        _list_visible_paths(value, omitted, rules)
    return encode_unchecked(value, ExactEncoder) if parser.found_exact else encode_unchecked(value)


def _list_visible_paths(data: dict[str, Any], omitted: list[str], rules: Rules) -> None:
    """Name only the omitted fields that the rules would let through, and no key inside a hashed value."""
    hashed = [path for path, action in rules.redact if action == HASH]
    removed = rules.without.union(path for path, action in rules.redact if action != HASH)
    visible = set()
    for path in () if OMITTED in (*removed, *hashed) else omitted:
        is_selected = (
            rules.only is None
            or is_covered(path, rules.only)
            or any(is_covered(selected, [path]) for selected in rules.only)
        )
        if is_selected and not is_covered(path, removed):
            visible.add(min([path, *(other for other in hashed if is_covered(path, [other]))], key=len))
    data.pop(OMITTED, None)
    if visible:
        data[OMITTED] = sorted(visible)


def remove_paths(value: Any, paths: frozenset[str]) -> Any:
    """Return a copy of parsed JSON data without the fields at `paths`."""
    return _transform_paths(value, paths, lambda _: _REMOVED)


def _collect_hashes(redacted: bytes, rules: Rules) -> set[bytes]:
    """Return the JSON of the hashes in data to which the rules have been applied."""
    hashes: set[bytes] = set()
    if paths := frozenset(path for path, action in rules.redact if action == HASH):
        _transform_paths(
            loads_exact(redacted), _add_previous_paths(paths), lambda item: hashes.update(_iter_scalars(item))
        )
    return hashes


def _is_hashed_or_empty(value: Any, hashes: set[bytes]) -> bool:
    scalars = set(_iter_scalars(value)) - _EMPTY_SCALARS
    return scalars <= hashes if scalars else value in (None, "", [], {})


def withhold_after_conversion(
    converted: bytes, source: bytes, withheld: frozenset[str]
) -> tuple[bytes, list[str]]:
    """Remove the `withheld` paths from the JSON data that a converter has built.

    A field stays if it discloses nothing: it is empty, or has only values from `source`, the part of the
    converter's input that the endpoint may receive. Return the data, and the paths that lost a value.
    """
    if not _may_change(converted, Rules(without=withheld)):
        return converted, []
    harmless = _EMPTY_SCALARS.union(_iter_scalars(loads_exact(source)))
    removed = []

    def withhold(path: str, item: Any) -> Any:
        if harmless.issuperset(_iter_scalars(item, path.rpartition(".")[2])):
            return item
        removed.append(path)
        return _REMOVED

    value = loads_exact(converted)
    # A field sorts after the object that contains it, which is judged by the values that then remain.
    for path in sorted(withheld, reverse=True):
        value = _transform_paths(value, _add_previous_paths(frozenset([path])), partial(withhold, path))
    return encode_unchecked(value, ExactEncoder), sorted(set(removed))


def _iter_scalars(value: Any, name: str = "") -> Iterator[bytes]:
    """Yield the JSON of each value, at any depth, that is not an object or a list.

    Two booleans are too often equal by chance, so a boolean is followed by the name of its field.
    """
    if isinstance(value, dict):
        for key, item in value.items():
            yield from _iter_scalars(item, key)
    elif isinstance(value, list):
        for item in value:
            yield from _iter_scalars(item, name)
    else:
        yield encode_unchecked([value, name] if isinstance(value, bool) else value, ExactEncoder)


def _add_previous_paths(paths: frozenset[str]) -> frozenset[str]:
    return paths | {f"{PREVIOUS}.{path}" for path in paths}


def extend_to_previous_values(rules: Rules) -> Rules:
    """Make each rule for a field also apply to the field's previous value."""
    return replace(
        rules,
        without=_add_previous_paths(rules.without),
        only=None if rules.only is None else _add_previous_paths(rules.only),
        redact=(*rules.redact, *((f"{PREVIOUS}.{path}", action) for path, action in rules.redact)),
    )


def _may_change(data: bytes, rules: Rules) -> bool:
    """Return whether the rules could affect the data. This avoids parsing most payloads."""
    if rules.only is not None or rules.max_text is not None:
        return True
    paths = (*rules.without, *(path for path, _ in rules.redact))
    # JSON text can spell a name with escape sequences, and an omitted path can continue after the name.
    if paths and (_KEY_IN_JSON_TEXT.search(data) or OMITTED.encode() in data):
        return True
    # Search for the last name of each path, as JSON. The opening quote is left out, because the name can also
    # be the end of a dotted key.
    return any(encode_unchecked(path.rpartition(".")[2])[1:] in data for path in paths)


@lru_cache(maxsize=1024)
def _get_prefixes(paths: frozenset[str]) -> frozenset[str]:
    """Return the parent prefixes of the paths, each with its trailing dot."""
    return frozenset(path[: index + 1] for path in paths for index, item in enumerate(path) if item == ".")


def _transform_paths(
    value: Any, paths: frozenset[str], change: Callable[[Any], Any], prefix: str = ""
) -> Any:
    """Return a copy of `value` with `change` applied at each path."""
    if isinstance(value, list):
        return [_transform_paths(item, paths, change, prefix) for item in value]
    if isinstance(value, str) and _JSON_TEXT_START.match(value):
        return _transform_text(value, paths, change, prefix)
    if not isinstance(value, dict):
        return value
    result = {}
    for name, item in value.items():
        path = f"{prefix}{name}"
        if path in paths:
            item = change(item)
        elif f"{path}." in _get_prefixes(paths):
            item = _transform_paths(item, paths, change, f"{path}.")
        if item is not _REMOVED:
            result[name] = item
    return result


def _transform_text(text: str, paths: frozenset[str], change: Callable[[Any], Any], prefix: str) -> str:
    """Apply `change` inside JSON text. Other text, and text without the paths, is returned unchanged."""
    try:
        value = NumberParser(strict=False).parse(text.removeprefix("\ufeff"))
        result = _transform_paths(value, paths, change, prefix)
        return text if result == value else ExactEncoder(separators=(",", ":")).encode(result)
    except JSONDecodeError:
        return text
    except RecursionError, ValueError:  # The text is JSON that exceeds a limit, and may have the fields.
        return ""


def _select_paths(value: Any, paths: frozenset[str], prefix: str = "") -> Any:
    """Keep only the listed paths. A scalar is removed where a path expects an object."""
    if isinstance(value, list):
        return [result for item in value if (result := _select_paths(item, paths, prefix)) is not _REMOVED]
    if not isinstance(value, dict):
        return _REMOVED
    result = {}
    for name, item in value.items():
        path = prefix + name
        if path not in paths:
            item = _select_paths(item, paths, f"{path}.") if f"{path}." in _get_prefixes(paths) else _REMOVED
        if item is not _REMOVED:
            result[name] = item
    return result


def _truncate_strings(value: Any, max_bytes: int) -> Any:
    """Truncate all strings to `max_bytes` at a character boundary."""
    if isinstance(value, str):
        # A character has at most four bytes in UTF-8, so a short string does not have to be encoded.
        return value if len(value) * 4 <= max_bytes else value.encode()[:max_bytes].decode(errors="ignore")
    if isinstance(value, list):
        return [_truncate_strings(item, max_bytes) for item in value]
    if isinstance(value, Mapping):
        return {name: _truncate_strings(item, max_bytes) for name, item in value.items()}
    return value
