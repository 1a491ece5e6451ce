"""Explain why an event does not match a payload filter."""

from collections.abc import Collection, Iterator
from typing import Final

from ..text.readable import make_readable
from ..text.texts import Text, translatable
from .advice import covers
from .conditions import Condition, Group, Node, Path, compile_node, format_node, format_value
from .values import Values

_MAX_VALUES: Final = 5
_MAX_VALUE_LENGTH: Final = 80
# What each operator requires, and what its negation requires.
_REQUIREMENTS: Final = {
    "$eq": (translatable("must be {value}"), translatable("must not be {value}")),
    "$in": (translatable("must be one of {value}"), translatable("must not be any of {value}")),
    "$gt": (translatable("must be greater than {value}"), translatable("must not be greater than {value}")),
    "$gte": (translatable("must be at least {value}"), translatable("must not be {value} or more")),
    "$lt": (translatable("must be less than {value}"), translatable("must not be less than {value}")),
    "$lte": (translatable("must be at most {value}"), translatable("must not be {value} or less")),
    "$startsWith": (translatable("must start with {value}"), translatable("must not start with {value}")),
    "$exists": (translatable("must be present"), translatable("must be absent")),
}
_OPPOSITES: Final = {"$ne": "$eq", "$nin": "$in"}


class UnmetCondition(Text):
    """A condition on the field at `path` that an event does not meet.

    The string, which programs receive, quotes the condition as JSON. Pages translate `form` and `parts`,
    which describe it in a sentence.
    """

    path: Path


def explain_mismatch(
    node: Node,
    event: Values,
    hidden: Collection[str],
    public: Values,
    *,
    is_negated: bool = False,
    is_alternative: bool = False,
) -> Iterator[UnmetCondition]:
    """Yield a reason for each condition that keeps the event from matching.

    Args:
        hidden: The data paths whose values must not be shown.
        public: The event without its personal data. A value that it lacks is not shown either, because a
            converter may have moved that value out of a hidden path.
        is_negated: Whether the node is inside an odd number of `$not` operators.
        is_alternative: Whether the event could match without meeting the node.
    """
    if compile_node(node)(event) is not is_negated:
        return
    if isinstance(node, Condition):
        values = event.find(node.path)
        is_hidden = covers(hidden, node.path) or values.scalars != public.find(node.path).scalars
        yield _explain_condition(
            node, None if is_hidden else values, is_negated=is_negated, is_alternative=is_alternative
        )
        return
    is_alternative |= node.operator == ("$and" if is_negated else "$or")
    is_negated ^= node.operator == "$not"
    for child in node.children:
        yield from explain_mismatch(
            child, event, hidden, public, is_negated=is_negated, is_alternative=is_alternative
        )


def _explain_condition(
    condition: Condition, values: Values | None, *, is_negated: bool, is_alternative: bool
) -> UnmetCondition:
    """Explain one condition. `values` is None if the event's values must not be shown."""
    quoted = format_node(Group("$not", (condition,)) if is_negated else condition)
    is_negative = is_negated ^ (
        condition.operator in _OPPOSITES or (condition.operator == "$exists" and not condition.operand)
    )
    requirement = _REQUIREMENTS[_OPPOSITES.get(condition.operator, condition.operator)][is_negative]
    requirement = requirement.with_params(value=make_readable(", ".join(map(format_value, condition.values))))
    if is_alternative:
        requirement = translatable("{requirement} (one of several alternatives)", requirement=requirement)
    listed = ""
    if values is None:
        reason = UnmetCondition(f"{quoted} is not met. Personal fields are not shown.")
        reason.form = translatable("{field} {requirement}. Personal fields are not shown.")
    elif not values.exists:
        reason = UnmetCondition(f"{quoted} is not met, because the field is missing.")
        reason.form = translatable("{field} is missing, but {requirement}.")
    else:
        listed = _format_values(values)
        reason = UnmetCondition(f"{quoted} is not met. The event has {listed}.")
        if len(values.scalars) <= 1:
            reason.form = translatable("{field} is {values}, but {requirement}.")
        elif is_negative:
            reason.form = translatable("{field} has the values {values}, but {requirement}.")
        else:
            reason.form = translatable("{field} has the values {values}, but one of them {requirement}.")
    field = ".".join(condition.path)
    if condition.path[1:2] not in (
        ("type",),
        ("tenant_id",),
        ("context",),
    ):  # The event has these fields too.
        field = field.removeprefix("data.")
    reason.parts = {
        "field": make_readable(field),
        "values": make_readable(listed),
        "requirement": requirement,
    }
    reason.path = condition.path
    return reason


def _format_values(values: Values) -> str:
    # An object's content is left out, because it can include personal fields.
    shown = list(
        dict.fromkeys("{…}" if isinstance(item, dict) else format_value(item) for item in values.items)
    )
    shown = [item if len(item) <= _MAX_VALUE_LENGTH else f"{item[:_MAX_VALUE_LENGTH]}…" for item in shown]
    return ", ".join(shown[:_MAX_VALUES]) + (", …" if len(shown) > _MAX_VALUES else "") or "[]"
