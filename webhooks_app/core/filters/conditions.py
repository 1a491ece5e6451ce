"""Validate and compile payload filters, such as `{"data.total": {"$gte": 100}}`."""

import json
import operator
import re
from collections.abc import Callable, Mapping, Sequence
from typing import Any, Final, NamedTuple

from ..text.texts import translatable
from ..text.trimming import trim
from ..validation import InvalidValue
from .values import Values, is_date, to_key, to_number, to_sortable, to_timestamp

Predicate = Callable[[Values], bool]
Path = tuple[str, ...]

MAX_BYTES: Final = 8_192
MAX_DEPTH: Final = 10
MAX_CONDITIONS: Final = 50
MAX_LIST_LENGTH: Final = 100
MAX_PATH_SEGMENTS: Final = 16
MAX_NUMBER: Final = 10**100
COMPARISONS: Final = {"$gt": operator.gt, "$gte": operator.ge, "$lt": operator.lt, "$lte": operator.le}
_FIELD_OPERATORS: Final = ("$eq", "$ne", "$in", "$nin", *COMPARISONS, "$startsWith", "$exists")
# Other query languages select list items with `*`, `[]`, `[*]` or `[0]`. A filter would read such a selector
# as a field name and silently match nothing, so selectors are rejected.
_ITEM_SELECTOR: Final = re.compile(r"^\*$|\[(?:\*|-?[0-9]*)\]$")


class Condition(NamedTuple):
    """A test of one field. `key` is the name in the filter that the operand belongs to."""

    path: Path
    operator: str
    operand: Any
    key: str = ""

    @property
    def values(self) -> Sequence[Any]:
        """The values that the field is compared with."""
        if self.operator == "$exists":
            return ()
        return self.operand if self.operator in ("$in", "$nin") else (self.operand,)


class Group(NamedTuple):
    """An `$and` or an `$or` of several nodes, or a `$not` of one."""

    operator: str
    children: tuple[Node, ...]


Node = Condition | Group


def list_paths(node: Node) -> set[Path]:
    """Return the fields of an event that a filter tests."""
    if isinstance(node, Group):
        return {path for child in node.children for path in list_paths(child)}
    return {node.path}


def list_data_paths(node: Node) -> set[str]:
    """Return the dotted paths in an event's data that a filter tests."""
    return {".".join(path[1:]) for path in list_paths(node) if path[0] == "data"}


def clean_filter(value: object) -> dict[str, Any] | None:
    """Validate a filter and return the value to store. None and `{}` mean that there is no filter."""
    if value is None or value == {}:
        return None
    parse_filter(value)
    text = json.dumps(value, ensure_ascii=False, separators=(",", ":"), default=dict)
    if len(text.encode()) > MAX_BYTES:
        raise InvalidValue("filter", translatable("must have at most {limit} bytes", limit=MAX_BYTES))
    return dict(json.loads(text))


def format_filter(value: object) -> str:
    """Return a filter as text for display or comparison.

    Compare filters as text, because in a comparison of dictionaries, `true` would equal `1`.
    """
    return "" if value is None else json.dumps(value, ensure_ascii=False, indent=2, sort_keys=True)


def format_value(value: object) -> str:
    """Return a JSON value on one line, for a message."""
    return json.dumps(value, ensure_ascii=False)


def format_node(node: Node) -> str:
    """Return a part of a filter as a complete filter, for a message."""
    if isinstance(node, Condition):
        test = node.operand if node.operator == "$eq" else {node.operator: node.operand}
        return format_value({".".join(node.path): test})
    children = ", ".join(map(format_node, node.children))
    return f'{{"$not": {children}}}' if node.operator == "$not" else f'{{"{node.operator}": [{children}]}}'


def parse_filter(value: object) -> Node:
    """Return a filter as a tree. Raise InvalidValue with the location of the first error."""
    return _Parser().parse_object(value, (), "filter", 1)


def compile_filter(value: object) -> Predicate:
    """Return a function that tests an event. Raise InvalidValue with the location of the first error."""
    return compile_node(parse_filter(value))


def compile_node(node: Node) -> Predicate:
    """Return a function that tests an event against a parsed filter."""
    if isinstance(node, Condition):
        return _compile_condition(node)
    predicates = [compile_node(child) for child in node.children]
    if node.operator == "$not":
        (negated,) = predicates
        return lambda event: not negated(event)
    combine = any if node.operator == "$or" else all
    return lambda event: combine(predicate(event) for predicate in predicates)


def accepts(node: Node, value: Any) -> bool:
    """Return whether a field with this value meets a condition, or the `$not` of a condition."""
    if isinstance(node, Group):
        return not accepts(node.children[0], value)
    return _compile_condition(node._replace(path=()))(Values([value]))


class _Parser:
    """Parses one filter. `path` refers to a field of the event, and `location` to a part of the filter."""

    def __init__(self) -> None:
        self._condition_count = 0

    def parse_object(self, value: object, path: Path, location: str, depth: int) -> Node:
        if not isinstance(value, Mapping) or not value:
            raise InvalidValue(location, translatable("must be an object with at least one condition"))
        if depth > MAX_DEPTH:
            raise InvalidValue(
                location, translatable("must be nested at most {limit} levels deep", limit=MAX_DEPTH)
            )
        nodes = []
        for key, operand in value.items():
            if not isinstance(key, str) or not key.isprintable() or len(key) > MAX_BYTES:
                raise InvalidValue(location, translatable("must have only printable field names"))
            escaped_key = key.replace("~", "~0").replace("/", "~1")
            nodes.append(self._parse_entry(key, operand, path, f"{location}/{escaped_key}", depth=depth + 1))
        return _combine("$and", nodes)

    def _parse_entry(self, key: str, operand: Any, path: Path, location: str, *, depth: int) -> Node:
        if key == "$not":
            return Group(key, (self.parse_object(operand, path, location, depth),))
        if key in ("$and", "$or"):
            nodes = [
                self.parse_object(item, path, f"{location}/{index}", depth)
                for index, item in enumerate(_check_list(operand, location))
            ]
            return _combine(key, nodes)
        operator_name = key
        if not key.startswith("$"):
            path = _check_path((*path, *key.split(".")), location)
            if isinstance(operand, Mapping):
                return self.parse_object(operand, path, location, depth)
            operator_name = "$eq"
        if operator_name not in _FIELD_OPERATORS or not path:
            names = ", ".join((*(_FIELD_OPERATORS if path else ()), "$and", "$or", "$not"))
            raise InvalidValue(
                location, translatable("must be a field or one of the operators {names}", names=names)
            )
        self._condition_count += 1
        if self._condition_count > MAX_CONDITIONS:
            raise InvalidValue(
                location, translatable("exceeds the limit of {limit} conditions", limit=MAX_CONDITIONS)
            )
        return Condition(path, operator_name, _check_operand(operator_name, operand, location), key)


def _combine(operator_name: str, nodes: Sequence[Node]) -> Node:
    """Return the `$and` or `$or` of the nodes, without nested groups of the same kind."""
    if len(nodes) == 1:
        return nodes[0]
    children: list[Node] = []
    for node in nodes:
        children += node.children if isinstance(node, Group) and node.operator == operator_name else [node]
    return Group(operator_name, tuple(children))


def _compile_condition(condition: Condition) -> Predicate:
    path, operator_name, operand, _ = condition
    if operator_name == "$exists":
        return lambda event: event.find(path).exists is operand
    if operator_name == "$startsWith":
        return lambda event: event.find(path).has_prefix(operand)
    if operator_name in COMPARISONS:
        return _compile_comparison(operator_name, operand, path)
    operand_keys = set(map(to_key, condition.values))
    is_negated = operator_name in ("$ne", "$nin")
    return lambda event: operand_keys.isdisjoint(event.find(path).scalars) is is_negated


def _compile_comparison(operator_name: str, operand: Any, path: Path) -> Predicate:
    compare = COMPARISONS[operator_name]
    # The condition holds if any value at the path satisfies it. The values are sorted, so it is enough to
    # compare the largest value for $gt and $gte, and the smallest value for $lt and $lte.
    extreme_index = -1 if operator_name in ("$gt", "$gte") else 0
    if (number := to_number(operand)) is not None:

        def test_number(event: Values) -> bool:
            numbers = event.find(path).numbers
            return bool(numbers and compare(numbers[extreme_index], number))

        return test_number
    is_time = to_timestamp(operand) is not None
    # A date is compared as text, so that it refers to the day in the zone of the event's time.
    timestamp = None if is_date(operand) else to_timestamp(operand)
    text = to_sortable(operand)

    def test_text(event: Values) -> bool:
        values = event.find(path)
        if timestamp and any(values.timestamps):
            # If either time has no zone, it is taken to be in the zone of the other.
            aware, naive = values.timestamps if timestamp.tzinfo else ([], values.clock_times)
            return bool(
                (aware and compare(aware[extreme_index], timestamp))
                or (naive and compare(naive[extreme_index], timestamp.replace(tzinfo=None)))
            )
        strings = values.sortable_strings if is_time else values.strings
        return bool(strings and compare(strings[extreme_index], text))

    return test_text


def _check_operand(operator_name: str, operand: object, location: str) -> object:
    if operator_name in ("$in", "$nin"):
        items = enumerate(_check_list(operand, location))
        return [_check_scalar(item, f"{location}/{index}") for index, item in items]
    if operator_name == "$exists" and not isinstance(operand, bool):
        raise InvalidValue(location, translatable("must be true or false"))
    if operator_name == "$startsWith" and not isinstance(operand, str):
        raise InvalidValue(location, translatable("must be a string"))
    if operator_name in COMPARISONS and (
        isinstance(operand, bool) or not isinstance(operand, str | int | float)
    ):
        raise InvalidValue(location, translatable("must be a number or a string"))
    return _check_scalar(operand, location)


def _check_path(path: Path, location: str) -> Path:
    is_in_context = path[0] == "context" and len(path) <= 2
    if path[0] != "data" and not is_in_context and path not in (("type",), ("tenant_id",)):
        message = translatable(
            "must be type, tenant_id, a name in context or a path in data, such as data.total"
        )
        raise InvalidValue(location, message)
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
