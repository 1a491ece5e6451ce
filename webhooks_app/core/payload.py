"""Which members of an event's data are sent: paths are names joined by full stops, through lists too.

A name that has a full stop itself is covered by the path that it looks like: more is withheld, never less.
"""

from collections.abc import Callable, Mapping
from dataclasses import dataclass
from functools import lru_cache
from typing import Any, Final

from .json_numbers import ExactEncoder, HashingEncoder, NumberParser
from .strict_json import rewritten

# In place of a value of which nothing is left.
_NOTHING: Final = object()

DROP, HASH = "drop", "hash"


@dataclass(frozen=True, slots=True)
class Rules:
    """What is done to data, in this order. `only`: nothing else is sent; None: everything is.

    `redact` says for a path whether it is dropped or hashed. Texts of more bytes than `max_text` are cut.
    """

    without: frozenset[str] = frozenset()
    only: frozenset[str] | None = None
    redact: tuple[tuple[str, str], ...] = ()
    max_text: int | None = None


def applied(data: bytes, rules: Rules, hashed: Callable[[bytes], str]) -> bytes:
    """Return the JSON of data as the rules leave it; `hashed` makes a text of what is to be hashed."""
    if not _may_change(data, rules):
        return data
    parser = NumberParser()
    value = parser.parse(data)

    def hash_of(found: Any) -> str:
        return hashed(rewritten(found, HashingEncoder) if parser.found_exact else rewritten(found))

    if rules.without:
        value = _changed(value, rules.without, lambda _: _NOTHING)
    if rules.only is not None:
        found = _only(value, rules.only)
        value = {} if found is _NOTHING else found
    for path, how in rules.redact:
        change = hash_of if how == HASH else (lambda _: _NOTHING)
        value = _changed(value, frozenset([path]), change)
    if rules.max_text is not None:
        value = _cut(value, rules.max_text)
    return rewritten(value, ExactEncoder) if parser.found_exact else rewritten(value)


def _may_change(data: bytes, rules: Rules) -> bool:
    """Whether data has any of the names that the rules are about; most has none, and is not parsed."""
    if rules.only is not None or rules.max_text is not None:
        return True
    paths = (*rules.without, *(path for path, _ in rules.redact))
    return any(rewritten(path.rpartition(".")[2])[1:] in data for path in paths)


@lru_cache(maxsize=1024)
def _leading(paths: frozenset[str]) -> frozenset[str]:
    """Return the beginnings of paths, each with its full stop: only there one has to look further."""
    return frozenset(path[: place + 1] for path in paths for place, each in enumerate(path) if each == ".")


def _changed(value: Any, paths: frozenset[str], change: Callable[[Any], Any], at: str = "") -> Any:
    """Return a value in which `change` was applied to what the paths name."""
    if isinstance(value, list):
        return [_changed(each, paths, change, at) for each in value]
    if not isinstance(value, dict):
        return value
    found = {}
    for name, each in value.items():
        path = at + name
        if path in paths:
            each = change(each)
        elif f"{path}." in _leading(paths):
            each = _changed(each, paths, change, f"{path}.")
        if each is not _NOTHING:
            found[name] = each
    return found


def _only(value: Any, paths: frozenset[str], at: str = "") -> Any:
    """Return what the paths name; of a value where they expect an object nothing is left."""
    if isinstance(value, list):
        return [found for each in value if (found := _only(each, paths, at)) is not _NOTHING]
    if not isinstance(value, dict):
        return _NOTHING
    found = {}
    for name, each in value.items():
        path = at + name
        if path not in paths:
            each = _only(each, paths, f"{path}.") if f"{path}." in _leading(paths) else _NOTHING
        if each is not _NOTHING:
            found[name] = each
    return found


def _cut(value: Any, most: int) -> Any:
    """Cut texts, never within a character."""
    if isinstance(value, str):
        return value if len(value) * 4 <= most else value.encode()[:most].decode(errors="ignore")
    if isinstance(value, list):
        return [_cut(each, most) for each in value]
    if isinstance(value, Mapping):
        return {name: _cut(each, most) for name, each in value.items()}
    return value
