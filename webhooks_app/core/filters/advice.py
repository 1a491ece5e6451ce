"""Warn about the conditions of a valid payload filter that can never match, and name the likely intention."""

from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, replace
from difflib import get_close_matches
from itertools import islice
from typing import Any, Final, NamedTuple

from ..events.changed_fields import PREVIOUS
from ..events.payload import DROP, HASH, Rules
from ..matching.subscriptions import OPERATIONAL_TYPES, matches
from ..schemas.fields import Field, find_field, get_json_type, get_types, get_values, list_names
from ..schemas.refs import Schema
from ..text.texts import Text, translatable
from .conditions import COMPARISONS, Condition, Group, Node, Path, accepts, format_node, format_value
from .syntax_advice import check_bound, check_path, check_text, find_contradictions, suggest
from .values import to_number, to_timestamp

_MAX_LISTED_VALUES: Final = 10
# The number of objects whose fields are compared with an unknown path.
_MAX_SEARCHED_OBJECTS: Final = 50
_NUMBERS: Final = frozenset({"integer", "number"})
_TIME_FORMATS: Final = ("date", "date-time")


class Payload(NamedTuple):
    """What an endpoint receives for an event type, or for a pattern that matches no registered type.

    Attributes:
        schema: The normalized schema of the data. It is empty if the data is unknown.
        rules: The rules that remove or change fields for this endpoint.
    """

    type: str
    schema: Schema
    rules: Rules


@dataclass(frozen=True, slots=True)
class FilterContext:
    """The events that a filter is applied to.

    Attributes:
        patterns: The endpoint's event types and patterns.
        types: The names of the known event types that match the patterns.
        payloads: The payloads that a condition can be applied to, given the conditions around it.
        tenant_id: The endpoint's tenant, or None if it receives the events of several tenants.
    """

    patterns: Sequence[str]
    types: Sequence[str]
    payloads: Sequence[Payload]
    tenant_id: str | None


def find_warnings(node: Node, context: FilterContext) -> Iterator[Text]:
    """Yield the warnings about a parsed filter. A warning can occur more than once."""
    if isinstance(node, Condition):
        yield from filter(None, _check_condition(node, context))
        return
    if node.operator == "$and":
        context = _narrow_types(node.children, context)
        for path, nodes in _group_by_path(node.children).items():
            if len(nodes) > 1:
                yield from find_contradictions(nodes, is_single=_is_single(path, context))
    for child in node.children:
        yield from find_warnings(child, context)


def covers(paths: Iterable[str], path: Path) -> bool:
    """Return whether a filter's path is at or below one of the data paths, or is its previous value."""
    text = ".".join(_get_data_path(path))
    return path[0] == "data" and any(f"{text}.".startswith(f"{parent}.") for parent in paths)


def _get_data_path(path: Path) -> Path:
    return path[2:] if path[1:2] == (PREVIOUS,) else path[1:]


def _group_by_path(nodes: Iterable[Node]) -> dict[Path, list[Node]]:
    """Group the conditions, and the negations of single conditions, by their path."""
    groups: dict[Path, list[Node]] = defaultdict(list)
    for node in nodes:
        condition = node.children[0] if isinstance(node, Group) and node.operator == "$not" else node
        if isinstance(condition, Condition):
            groups[condition.path].append(node)
    return groups


def _narrow_types(nodes: Sequence[Node], context: FilterContext) -> FilterContext:
    """Keep only the event types that the conditions on `type` allow."""
    conditions = _group_by_path(nodes).get(("type",), [])
    payloads = [
        payload
        for payload in context.payloads
        if payload.type.endswith("*") or all(accepts(condition, payload.type) for condition in conditions)
    ]
    # If no registered type is left, the conditions select an unregistered one, whose data is unknown.
    return replace(context, payloads=payloads or [Payload("*", {}, Rules())])


def _find_field(payload: Payload, path: Path) -> Field:
    field = find_field(payload.schema, _get_data_path(path))
    if path[1:2] != (PREVIOUS,) or not field.alternatives:
        return field
    # The previous value of a new field is null.
    return field._replace(alternatives=[*field.alternatives, {"type": "null"}])


def _is_single(path: Path, context: FilterContext) -> bool | None:
    if path[0] != "data":
        return True
    fields = [field for payload in context.payloads if (field := _find_field(payload, path)).alternatives]
    if any(field.is_declared and not field.is_single for field in fields):
        return False
    return True if fields and all(field.is_single for field in fields) else None


def _check_condition(condition: Condition, context: FilterContext) -> Iterator[Text | None]:
    if condition.path == ("type",):
        yield from (_check_type(condition, value, context) for value in condition.values)
    elif condition.path == ("tenant_id",):
        schema = {"type": ["string", "null"]} if context.tenant_id is None else {"const": context.tenant_id}
        yield from (_check_value(condition, value, [schema]) for value in condition.values)
    elif condition.path[0] == "context":
        schema = {"type": "string" if condition.path[1:] else "object"}
        yield from (_check_value(condition, value, [schema]) for value in condition.values)
    else:
        yield from _check_data(condition, context)


def _check_data(condition: Condition, context: FilterContext) -> Iterator[Text | None]:
    path = condition.path
    fields = [(payload, _find_field(payload, path)) for payload in context.payloads]
    possible = [(payload, field) for payload, field in fields if field.alternatives]
    is_declared = any(field.is_declared for _, field in possible)
    if not is_declared and (warning := check_path(condition, is_unknown=not possible)):
        yield warning
        return
    if not possible:
        problem = translatable(
            "The filter tests {path}, which is not in the schema of the selected event types.",
            path=".".join(path),
        )
        yield suggest(problem, _find_similar_path(path, context.payloads))
        return
    reasons = [_explain_withholding(condition, payload.rules) for payload, _ in possible]
    if all(reasons):
        yield reasons[0]
        return
    # Many event types can share a schema, such as a list of currencies.
    schemas = {repr(schema): schema for _, field in possible for schema in field.alternatives}
    alternatives = list(schemas.values())
    yield from (_check_value(condition, value, alternatives) for value in condition.values)


def _explain_withholding(condition: Condition, rules: Rules) -> Text | None:
    """Return a warning if the rules keep the field's value from the endpoint."""
    path = condition.path
    name = ".".join(path)
    if covers(rules.without, path):
        return translatable(
            "The filter tests {path}, a personal field that this endpoint does not receive, so it always "
            "counts as missing.",
            path=name,
        )
    parent = "".join(f"{part}." for part in _get_data_path(path))
    is_selected = (
        rules.only is None
        or covers(rules.only, path)
        or any(field.startswith(parent) for field in rules.only)
    )
    if not is_selected or covers((field for field, action in rules.redact if action == DROP), path):
        return translatable(
            "The filter tests {path}, which this endpoint does not receive, so it always counts as missing.",
            path=name,
        )
    if condition.values and covers((field for field, action in rules.redact if action == HASH), path):
        return translatable(
            "The filter tests {path}, but this endpoint receives only a hash of it.", path=name
        )
    return None


def _find_similar_path(path: Path, payloads: Sequence[Payload]) -> str | None:
    names = _get_data_path(path)
    # Start with the path's own parents, so that the limit never excludes the fields next to it.
    pending = [(payload, names[:length]) for length in reversed(range(len(names))) for payload in payloads]
    known: dict[str, None] = {}
    for payload, parent in islice(pending, len(pending) + _MAX_SEARCHED_OBJECTS):
        for name in list_names(find_field(payload.schema, parent)):
            if (text := ".".join((*parent, name))) not in known:
                known[text] = None
                pending.append((payload, (*parent, name)))
    if names in (("type",), ("event_type",), ("tenant_id",)):
        return names[0].removeprefix("event_")
    with_same_name = [text for text in known if text.rpartition(".")[2] == path[-1]]
    similar = _find_similar(".".join(names), with_same_name or known, cutoff=0 if with_same_name else 0.7)
    return similar and ".".join((*path[: len(path) - len(names)], similar))


def _find_similar(text: str, choices: Iterable[str], cutoff: float = 0.7) -> str | None:
    by_lowercase = {choice.lower(): choice for choice in choices}
    similar = get_close_matches(text.lower(), by_lowercase, n=1, cutoff=cutoff)
    return by_lowercase[similar[0]] if similar else None


def _check_type(condition: Condition, value: Any, context: FilterContext) -> Text | None:
    warning = _check_value(condition, value, [{"type": "string"}])
    if warning or condition.operator in COMPARISONS or not context.patterns:
        return warning
    names = context.types
    is_prefix = condition.operator == "$startsWith"
    if not any(
        matches(pattern, value) or (is_prefix and pattern.startswith(value)) for pattern in context.patterns
    ):
        return _report_values(condition, value, context.patterns, names)
    if is_prefix or value in names or value in OPERATIONAL_TYPES:
        return None
    # An event type need not be registered, so warn only about what looks like a typo.
    similar = _find_similar(value, names, cutoff=0.85)
    if similar is None:
        return None
    return translatable('Unknown event type "{pattern}". Did you mean "{near}"?', pattern=value, near=similar)


def _check_value(condition: Condition, value: Any, alternatives: Sequence[Schema]) -> Text | None:
    """Return a warning if one of the condition's operands fits none of the field's schemas."""
    is_comparison = condition.operator in COMPARISONS
    # Test the operands of $in one by one, and those of $ne as if the operator were $eq.
    operator = condition.operator if is_comparison or condition.operator == "$startsWith" else "$eq"
    test = Condition(condition.path, operator, value)
    choices = [choice for schema in alternatives for choice in get_values(schema) or ()]
    if choices and accepts(test, choices):
        return None
    if warning := check_bound(value) if is_comparison else check_text(condition, value):
        return warning
    unlisted = [schema for schema in alternatives if get_values(schema) is None]
    if any(_may_match(test, schema) for schema in unlisted):
        return None
    if choices and all(get_types(schema) == {"null"} for schema in unlisted):
        return _report_values(condition, value, choices, choices)
    problem = translatable(
        "The filter value {value} can never match {path}, whose type is {types}.",
        value=format_value(value),
        path=".".join(condition.path),
        types=" | ".join(dict.fromkeys(map(_describe_type, alternatives))),
    )
    return suggest(problem, _convert_operand(test, alternatives) if operator == "$eq" else None)


def _may_match(condition: Condition, schema: Schema) -> bool:
    """Return whether a value of the schema can meet an `$eq`, a `$startsWith` or a comparison."""
    types = get_types(schema)
    operand = condition.operand
    if condition.operator not in COMPARISONS:
        name = get_json_type(operand)
        return name in types or (name == "integer" and "number" in types)
    if to_number(operand) is None:
        return "string" in types and not (to_timestamp(operand) and schema.get("format") == "decimal")
    if "string" in types and schema.get("format") not in _TIME_FORMATS:
        return True
    limit = schema.get("maximum" if condition.operator in ("$gt", "$gte") else "minimum")
    return not types.isdisjoint(_NUMBERS) and (limit is None or accepts(condition, limit))


def _describe_type(schema: Schema) -> str:
    details = [
        f"{keyword}: {schema[keyword]}" for keyword in ("format", "minimum", "maximum") if keyword in schema
    ]
    return " | ".join(sorted(get_types(schema))) + (f" ({', '.join(details)})" if details else "")


def _report_values(condition: Condition, value: Any, listed: Sequence[Any], choices: Sequence[Any]) -> Text:
    texts = list(dict.fromkeys(map(format_value, listed)))
    problem = translatable(
        "The filter value {value} can never match {path}, whose possible values are {values}.",
        value=format_value(value),
        path=".".join(condition.path),
        values=", ".join(texts[:_MAX_LISTED_VALUES]) + (", …" if len(texts) > _MAX_LISTED_VALUES else ""),
    )
    by_text = {str(choice): choice for choice in choices}
    similar = _find_similar(str(value), by_text)
    return suggest(problem, similar and format_value(by_text[similar]))


def _convert_operand(condition: Condition, alternatives: Sequence[Schema]) -> str | None:
    """Return the operand as the field's type, or a condition that does what the operand suggests."""
    value = condition.operand
    types = {name for schema in alternatives for name in get_types(schema)}
    text = value if isinstance(value, str) else format_value(value)
    number = to_number(value)
    if value is None:
        return format_node(Condition(condition.path, "$exists", operand=False))
    if "boolean" in types and text.lower() in ("true", "false", "1", "0"):
        return format_value(text.lower() in ("true", "1"))
    if isinstance(value, str):
        return str(number) if number is not None and not types.isdisjoint(_NUMBERS) else None
    if "string" not in types:
        return None
    if number is not None and any(_is_decimal(schema) for schema in alternatives):
        # "100" would not equal "100.00" either, but comparisons read both as numbers.
        return format_value({".".join(condition.path): {"$gte": value, "$lte": value}})
    return format_value(text)


def _is_decimal(schema: Schema) -> bool:
    return schema.get("format") == "decimal" or "\\." in schema.get("pattern", "")
