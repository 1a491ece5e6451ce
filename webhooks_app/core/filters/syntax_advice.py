"""Recognize mistakes in a payload filter without a schema, such as the syntax of another product."""

import re
from collections.abc import Iterator, Sequence
from itertools import permutations
from typing import Any, Final

from ..text.texts import Text, translatable
from .conditions import COMPARISONS, Condition, Group, Node, accepts, format_node, format_value
from .values import is_date, to_number, to_timestamp

# Maps the operators of MongoDB, Convoy, EventBridge, Django and SQL to the equivalent operator, if any.
_OPERATORS: Final = {
    **{name: f"${name}" for name in ("eq", "ne", "in", "nin", "gt", "gte", "lt", "lte", "exists")},
    **dict.fromkeys(("=", "==", "equals", "exact"), "$eq"),
    **dict.fromkeys(("!=", "<>", "neq", "not", "anything-but"), "$ne"),
    **dict.fromkeys((">=", "ge", "min"), "$gte"),
    **dict.fromkeys(("<=", "le", "max"), "$lte"),
    **dict.fromkeys(("startswith", "starts_with", "istartswith", "prefix"), "$startsWith"),
    ">": "$gt",
    "<": "$lt",
    "exist": "$exists",
    **dict.fromkeys(("regex", "iregex", "like", "contains", "icontains", "iexact", "isnull", "size"), ""),
    **dict.fromkeys(("endswith", "iendswith", "suffix", "wildcard", "equals-ignore-case"), ""),
}
# These names are also ordinary fields, as in `data.phone.prefix`.
_ORDINARY_NAMES: Final = frozenset(
    {"in", "not", "exact", "exists", "exist", "prefix", "suffix", "regex", "like", "contains", "wildcard"}
)
# Only a schema can show that one of these names is not a field.
_COMMON_NAMES: Final = frozenset({"min", "max", "size", "ne", "ge", "le", "lt", "gt"})
_ITEM_SELECTORS: Final = frozenset({"$", "$elemMatch", "$any", "$all", "$not", "$or", "$and", "0", "-1"})
_SYMBOL: Final = r"[<>]=?|[!=]="
_SUFFIXED_NAME: Final = re.compile(rf"(.+?)(?:__(\w+)|\[\$?(\w+)\]|\s*({_SYMBOL}))")
_COMPARISON_TEXT: Final = re.compile(rf"({_SYMBOL})\s*(-?[0-9][0-9.]*)")
# The group is the text that the value must start with.
_PREFIX_PATTERN: Final = re.compile(r"/?\^([\w./:-]+?)(?:\.\*)?/?|([^*%]*[^\W\d][^*%]*?)[*%]")
_LOOKS_ORDERED: Final = re.compile(
    r"(?:[^\w\s]{1,2}|[A-Z]{1,2}\$|[A-Z]{3} )? ?\d[\d.,' ]*"  # $100, R$ 100, 1.2.3
    r"(?:%|[^\w\s]|[kKmM]| [A-Za-z]{2,3})?"  # 100 EUR
    r"|\d{1,4}[./-]\d{1,2}[./-]\d{1,4}.*|\d:\d\d.*"  # 30.06.2026, 9:00
    r"|(?i:(?:now|today|yesterday|tomorrow)\b.*|-?\d+ ?(?:[smhdw]|(?:hour|day|week)s?(?: ago)?))"
    r"|(?i:(?:[a-z]{3,9}, )?(?:\d\d?\.? )?"  # Monday, 29 June 2026
    r"(?:jan|feb|mar|apr|may|jun|jul|aug|sep|oct|nov|dec)[a-z]*\.? [\d, ]*\d{4}.*)"
)
_PERCENTAGE: Final = re.compile(r"\s[0-9.,]{1,9} ?%$")
# Longer text is not checked, because the time that these patterns take grows with the square of its length.
_MAX_CHECKED_LENGTH: Final = 200
_AMBIGUOUS_NUMBER: Final = re.compile(r"-?[1-9]\d{0,2},\d{3}")


def suggest(problem: Text, suggestion: str | None) -> Text:
    """Add the likely intention to a warning, if there is one."""
    if suggestion is None:
        return problem
    return translatable("{problem} Did you mean {suggestion}?", problem=problem, suggestion=suggestion)


def check_path(condition: Condition, *, is_unknown: bool) -> Text | None:
    """Return a warning if the path contains an operator or selects list items.

    `is_unknown` means that the schemas lack the path, so that even ordinary names are suspect.
    """
    path = condition.path
    problem = translatable(
        "The filter reads every part of {path} as a field name, so it probably finds nothing.",
        path=".".join(path),
    )
    names = [name for name in path if name not in _ITEM_SELECTORS and not (is_unknown and name.isdigit())]
    if len(names) < len(path):
        is_logical = not {"$not", "$or", "$and"}.isdisjoint(path)
        return suggest(problem, None if is_logical else ".".join(names))
    if (found := _split_operator(condition, is_unknown=is_unknown)) is None:
        return None
    field, name = found
    operator = _OPERATORS[name]
    operand = condition.operand
    if name in ("regex", "like", "wildcard") and (prefix := _find_prefix(operand)):
        operator = "$startsWith"
        operand = prefix
    elif operator in ("$in", "$nin"):
        operand = [item.strip() for item in operand.split(",")] if isinstance(operand, str) else [operand]
    has_equivalent = operator and condition.operator == "$eq"
    return suggest(problem, format_node(Condition(field, operator, operand)) if has_equivalent else None)


def _split_operator(condition: Condition, *, is_unknown: bool) -> tuple[tuple[str, ...], str] | None:
    """Return the field and the key in `_OPERATORS` if the path ends with an operator."""
    *parents, last = condition.path
    name = last.lower().removeprefix("$")
    if name in _OPERATORS and len(parents) > 1:
        # In {"data.sku": {"prefix": "a"}}, the name is where an operator would be.
        is_own_key = condition.key == last
        is_suspect = name not in _COMMON_NAMES | _ORDINARY_NAMES or (
            is_own_key and name not in ("min", "max", "size")
        )
        return (tuple(parents), name) if is_unknown or is_suspect or last.startswith("$") else None
    if len(last) <= _MAX_CHECKED_LENGTH and (match := _SUFFIXED_NAME.fullmatch(last)):
        name = (match[2] or match[3] or match[4]).lower()
        return ((*parents, match[1]), name) if name in _OPERATORS else None
    return None


def check_text(condition: Condition, value: Any) -> Text | None:
    """Return a warning if a value that is compared literally looks like a pattern or an expression."""
    if not isinstance(value, str):
        return None
    path = condition.path
    intended: Node | None = None
    if prefix := _find_prefix(value):
        intended = Condition(path, "$startsWith", prefix)
    elif (match := _COMPARISON_TEXT.fullmatch(value)) and (number := to_number(match[2])) is not None:
        intended = Condition(path, _OPERATORS[match[1]], float(number) if "." in match[2] else int(number))
    elif path == ("type",) and re.search("[,|]", value):
        intended = Condition(path, "$in", re.split(r"\s*[,|]\s*", value))
    elif path != ("type",) or "*" not in value:
        return None
    if intended and condition.operator in ("$ne", "$nin"):
        intended = Group("$not", (intended,))
    problem = translatable(
        "The filter compares {path} with the exact text {value}. Wildcards and operators in a value have no "
        "effect.",
        path=".".join(path),
        value=format_value(value),
    )
    return suggest(problem, intended and format_node(intended))


def _find_prefix(value: object) -> str | None:
    if not isinstance(value, str) or len(value) > _MAX_CHECKED_LENGTH or _PERCENTAGE.search(value):
        return None
    match = _PREFIX_PATTERN.fullmatch(value)
    return match and (match[1] or match[2])


def check_bound(value: object) -> Text | None:
    """Return a warning if the operand of a comparison may not be read as its author expects."""
    if not isinstance(value, str) or len(value) > _MAX_CHECKED_LENGTH or is_date(value):
        return None
    number = to_number(value)
    timestamp = to_timestamp(value)
    if number is None and timestamp is None:
        if not _LOOKS_ORDERED.fullmatch(value):
            return None
        return translatable(
            "The filter compares {value} as text, character by character. Write a number such as 1000.50 or "
            "a time such as 2026-10-01T12:00:00Z.",
            value=format_value(value),
        )
    if timestamp and timestamp.tzinfo is None:
        return translatable(
            "The filter value {value} has no time zone, so the zone of each event's value is used. Add Z or "
            "an offset such as +01:00.",
            value=format_value(value),
        )
    if not _AMBIGUOUS_NUMBER.fullmatch(value):
        return None
    return translatable(
        "The filter value {value} is ambiguous, and is read as {reading}.",
        value=format_value(value),
        reading=str(number),
    )


def find_contradictions(nodes: Sequence[Node], *, is_single: bool | None) -> Iterator[Text]:
    """Yield warnings about conditions on one path that must all be met, but exclude each other.

    Different items of a list can meet different conditions. `is_single` is whether the path has at most one
    value, or None if that is unknown.
    """
    for first, second in permutations(nodes, 2):
        if isinstance(first, Condition) and _excludes(first, second, is_single=is_single):
            yield translatable(
                "No single value meets both {first} and {second} in the filter.",
                first=format_node(first),
                second=format_node(second),
            )
            return


def _excludes(first: Condition, second: Node, *, is_single: bool | None) -> bool:
    if isinstance(second, Group):
        return second.children == (first,) or (
            first.operator in ("$eq", "$in") and not any(accepts(second, value) for value in first.values)
        )
    is_negative = second.operator in ("$ne", "$nin")
    if first.operator == "$exists":
        needs_value = second.operand if second.operator == "$exists" else not is_negative
        return first.operand is False and needs_value
    if first.operator in ("$eq", "$in"):
        applies = is_single or is_negative
        return bool(applies) and not any(accepts(second, value) for value in first.values)
    if first.operator == second.operator == "$startsWith":
        return bool(is_single) and not (accepts(first, second.operand) or accepts(second, first.operand))
    is_range = first.operator in ("$gt", "$gte") and second.operator in COMPARISONS.keys() - {"$gt", "$gte"}
    if not is_range or is_single is False:
        return False
    return not (accepts(first, second.operand) and accepts(second, first.operand))
