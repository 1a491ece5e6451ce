"""Convert a model event's `_previous` and `_omitted` with a converter that only knows the other fields."""

from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from copy import deepcopy
from typing import Any, Final

from ..json.numbers import loads_exact
from .changed_fields import PREVIOUS, find_previous_values
from .large_fields import OMITTED, read_omitted_paths

type Converter = Callable[[Any], Any]

# The start of the text that stands in for an omitted value. The field's path follows.
_PLACEHOLDER: Final = "<omitted> "


def convert_data(source: bytes, convert: Converter) -> Any:
    """Parse and convert JSON data. If the converter changes `_previous` or `_omitted`, its value is kept."""
    data = loads_exact(source)
    if not (isinstance(data, dict) and data.keys() & {PREVIOUS, OMITTED}):
        return convert(data)
    converted = convert(loads_exact(source))  # The converter can change its argument.
    if not isinstance(converted, Mapping):
        return converted
    result = dict(converted)
    previous = data.get(PREVIOUS)
    if isinstance(previous, dict) and converted.get(PREVIOUS, previous) == previous:
        result[PREVIOUS] = _convert_previous_values(data, converted, convert)
    omitted = read_omitted_paths(data)
    if omitted and converted.get(OMITTED, omitted) == omitted:
        result[OMITTED] = _convert_omitted_paths(data, convert)
    return result


def _convert_previous_values(
    data: dict[str, Any], after: Mapping[str, Any], convert: Converter
) -> dict[str, Any]:
    """Convert the complete earlier data, because a converter can require fields or combine them."""
    previous = data[PREVIOUS]
    try:
        before = dict(convert(deepcopy(data | previous))) if previous else after
    except Exception:  # The earlier data may never have been valid in an event, as with an empty field.
        converted_names = find_previous_values(data, after)
        return {name: value for name, value in previous.items() if name in after.keys() - converted_names}
    changed = find_previous_values(before, after)
    return {name: value for name, value in before.items() if name in changed or name in previous}


def _convert_omitted_paths(data: dict[str, Any], convert: Converter) -> list[str]:
    """Return the paths to which the converter moves placeholders for the omitted fields.

    A path stays as it is if its placeholder is not in the result.
    """
    fields = {path: path.removeprefix(f"{PREVIOUS}.") for path in data[OMITTED]}
    filled = deepcopy(data)
    new_paths: dict[str, str] = {}
    with suppress(Exception):  # The converter can need a real value.
        for path in fields.values():
            *parents, name = path.split(".")
            parent = filled
            for key in parents:
                parent = parent.setdefault(key, {})
            parent[name] = _PLACEHOLDER + path
        new_paths = dict(_find_placeholders(convert(filled)))
    return sorted({path.removesuffix(field) + new_paths.get(field, field) for path, field in fields.items()})


def _find_placeholders(data: Mapping[str, Any], prefix: str = "") -> Iterator[tuple[str, str]]:
    """Yield the original path and the present path of each placeholder."""
    for name, value in data.items():
        if isinstance(value, Mapping):
            yield from _find_placeholders(value, f"{prefix}{name}.")
        elif isinstance(value, str) and value.startswith(_PLACEHOLDER):
            yield value.removeprefix(_PLACEHOLDER), prefix + name
