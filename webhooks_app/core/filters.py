"""Validate and compile payload filters, such as `{"data.total": {"$gte": 100}}`."""

import json
import operator
import re
from collections.abc import Callable, Mapping, Sequence
from typing import Any, Final

from .filter_values import Values, to_key, to_number, to_timestamp
from .texts import translatable
from .trimming import trim
from .validation import InvalidValue

Predicate = Callable[[Values], bool]
Path = tuple[str, ...]

MAX_BYTES: Final = 8_192
MAX_DEPTH: Final = 10
MAX_CONDITIONS: Final = 50
MAX_LIST_LENGTH: Final = 100
MAX_PATH_SEGMENTS: Final = 16
MAX_NUMBER: Final = 10**100
_COMPARISONS: Final = {"$gt": operator.gt, "$gte": operator.ge, "$lt": operator.lt, "$lte": operator.le}
_FIELD_OPERATORS: Final = ("$eq", "$ne", "$in", "$nin", *_COMPARISONS, "$startsWith", "$exists")
# Other query languages select list items with `*`, `[]`, `[*]` or `[0]`. A filter would read such a selector
# as a field name and silently match nothing, so selectors are rejected.
_ITEM_SELECTOR: Final = re.compile(r"^\*$|\[(?:\*|-?[0-9]*)\]$")


def clean_filter(value: object) -> dict[str, Any] | None:
    """Validate a filter and return the value to store. None and `{}` mean that there is no filter."""
    if value is None or value == {}:
        return None
    compile_filter(value)
    text = json.dumps(value, ensure_ascii=False, separators=(",", ":"), default=dict)
    if len(text.encode()) > MAX_BYTES:
        raise InvalidValue("filter", translatable("must have at most {limit} bytes", limit=MAX_BYTES))
    return dict(json.loads(text))


def format_filter(value: object) -> str:
    """Return a filter as text for display or comparison.

    Compare filters as text, because in a comparison of dictionaries, `true` would equal `1`.
    """
    return "" if value is None else json.dumps(value, ensure_ascii=False, indent=2, sort_keys=True)


def compile_filter(value: object) -> Predicate:
    """Return a function that tests an event. Raise InvalidValue with the location of the first error."""
    return _Compiler().compile_object(value, (), "filter", 1)


class _Compiler:
    """Compiles one filter. `path` refers to a field of the event, and `location` to a part of the filter."""

    def __init__(self) -> None:
        self._condition_count = 0

    def compile_object(self, value: object, path: Path, location: str, depth: int) -> Predicate:
        if not isinstance(value, Mapping) or not value:
            raise InvalidValue(location, translatable("must be an object with at least one condition"))
        if depth > MAX_DEPTH:
            raise InvalidValue(
                location, translatable("must be nested at most {limit} levels deep", limit=MAX_DEPTH)
            )
        predicates = []
        for key, operand in value.items():
            if not isinstance(key, str) or not key.isprintable() or len(key) > MAX_BYTES:
                raise InvalidValue(location, translatable("must have only printable field names"))
            escaped_key = key.replace("~", "~0").replace("/", "~1")
            predicates.append(
                self._compile_entry(key, operand, path, f"{location}/{escaped_key}", depth=depth + 1)
            )
        return _combine(predicates, is_any=False)

    def _compile_entry(self, key: str, operand: Any, path: Path, location: str, *, depth: int) -> Predicate:
        if key == "$not":
            negated = self.compile_object(operand, path, location, depth)
            return lambda event: not negated(event)
        if key in ("$and", "$or"):
            predicates = [
                self.compile_object(item, path, f"{location}/{index}", depth)
                for index, item in enumerate(_check_list(operand, location))
            ]
            return _combine(predicates, is_any=key == "$or")
        if not key.startswith("$"):
            path = _check_path((*path, *key.split(".")), location)
            if isinstance(operand, Mapping):
                return self.compile_object(operand, path, location, depth)
            key = "$eq"
        if key not in _FIELD_OPERATORS or not path:
            names = ", ".join((*(_FIELD_OPERATORS if path else ()), "$and", "$or", "$not"))
            raise InvalidValue(
                location, translatable("must be a field or one of the operators {names}", names=names)
            )
        self._condition_count += 1
        if self._condition_count > MAX_CONDITIONS:
            raise InvalidValue(
                location, translatable("exceeds the limit of {limit} conditions", limit=MAX_CONDITIONS)
            )
        return _compile_condition(key, operand, path, location)


def _combine(predicates: Sequence[Predicate], *, is_any: bool) -> Predicate:
    combine = any if is_any else all
    return (
        predicates[0]
        if len(predicates) == 1
        else lambda event: combine(predicate(event) for predicate in predicates)
    )


def _compile_condition(operator_name: str, operand: Any, path: Path, location: str) -> Predicate:
    if operator_name == "$exists":
        if not isinstance(operand, bool):
            raise InvalidValue(location, translatable("must be true or false"))
        return lambda event: event.find(path).exists is operand
    if operator_name == "$startsWith":
        if not isinstance(operand, str):
            raise InvalidValue(location, translatable("must be a string"))
        _check_scalar(operand, location)
        return lambda event: event.find(path).has_prefix(operand)
    if operator_name in _COMPARISONS:
        return _compile_comparison(operator_name, operand, path, location)
    if operator_name in ("$in", "$nin"):
        items = enumerate(_check_list(operand, location))
        operand_keys = {to_key(_check_scalar(item, f"{location}/{index}")) for index, item in items}
    else:
        operand_keys = {to_key(_check_scalar(operand, location))}
    is_negated = operator_name in ("$ne", "$nin")
    return lambda event: operand_keys.isdisjoint(event.find(path).scalars) is is_negated


def _compile_comparison(operator_name: str, operand: object, path: Path, location: str) -> Predicate:
    if isinstance(operand, bool) or not isinstance(operand, str | int | float):
        raise InvalidValue(location, translatable("must be a number or a string"))
    number = to_number(_check_scalar(operand, location))
    timestamp = to_timestamp(operand)
    # The condition holds if any value at the path satisfies it. The values are sorted, so it is enough to
    # compare the largest value for $gt and $gte, and the smallest value for $lt and $lte.
    compare, extreme_index = _COMPARISONS[operator_name], -1 if operator_name in ("$gt", "$gte") else 0

    def test(event: Values) -> bool:
        values = event.find(path)
        if timestamp and values.timestamps:
            return bool(compare(values.timestamps[extreme_index], timestamp))
        sorted_values: Sequence[Any] = values.strings if number is None else values.numbers
        return bool(
            sorted_values and compare(sorted_values[extreme_index], operand if number is None else number)
        )

    return test


def _check_path(path: Path, location: str) -> Path:
    if path[0] != "data" and path not in (("type",), ("tenant_id",)):
        raise InvalidValue(
            location, translatable("must be type, tenant_id or a path in data, such as data.total")
        )
    if not all(name and name == trim(name) for name in path):
        raise InvalidValue(
            location, translatable("must be field names separated by dots, without surrounding spaces")
        )
    if any(map(_ITEM_SELECTOR.search, path)):
        message = translatable(
            "must not contain an index or *; a path such as data.lines.sku tests every list item"
        )
        raise InvalidValue(location, message)
    if any(name in _FIELD_OPERATORS for name in path):
        raise InvalidValue(
            location, translatable("must not contain an operator; put the operator in a nested object")
        )
    if len(path) > MAX_PATH_SEGMENTS:
        raise InvalidValue(
            location, translatable("must be nested at most {limit} levels deep", limit=MAX_PATH_SEGMENTS)
        )
    return path


def _check_list(value: object, location: str) -> Sequence[Any]:
    if not isinstance(value, list | tuple) or not 0 < len(value) <= MAX_LIST_LENGTH:
        raise InvalidValue(
            location, translatable("must be a list of 1 to {limit} items", limit=MAX_LIST_LENGTH)
        )
    return value


def _check_scalar(value: object, location: str) -> object:
    if isinstance(value, str):
        if "\x00" in value or value.encode(errors="replace").decode() != value:
            raise InvalidValue(
                location, translatable("must not contain NUL characters or unpaired surrogates")
            )
    elif isinstance(value, int | float):
        if not -MAX_NUMBER < value < MAX_NUMBER:
            raise InvalidValue(location, translatable("must be a finite number with at most 100 digits"))
        if not isinstance(value, bool):  # The repr() of a subclass, such as IntegerChoices, is not a number.
            return int(value) if isinstance(value, int) else float(value)
    elif value is not None:
        message = translatable(
            "must be a string, a number, true, false or null; use $in for a list of values"
        )
        raise InvalidValue(location, message)
    return value
