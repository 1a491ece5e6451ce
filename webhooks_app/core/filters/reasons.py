"""Explain why an event does not match a payload filter."""

from collections.abc import Collection, Iterator
from typing import Final

from ..text.texts import Text, translatable
from .advice import covers
from .conditions import Condition, Group, Node, compile_node, format_node, format_value
from .values import Values

_MAX_VALUES: Final = 5
_MAX_VALUE_LENGTH: Final = 80


def explain_mismatch(
    node: Node, event: Values, hidden: Collection[str], public: Values, *, is_negated: bool = False
) -> Iterator[Text]:
    """Yield a reason for each condition that keeps the event from matching.

    Args:
        hidden: The data paths whose values must not be shown.
        public: The event without its personal data. A value that it lacks is not shown either, because a
            converter may have moved that value out of a hidden path.
        is_negated: Whether the node is inside an odd number of `$not` operators.
    """
    if compile_node(node)(event) is not is_negated:
        return
    if isinstance(node, Condition):
        yield _explain_condition(node, event, hidden, public, is_negated=is_negated)
        return
    for child in node.children:
        yield from explain_mismatch(
            child, event, hidden, public, is_negated=is_negated ^ (node.operator == "$not")
        )


def _explain_condition(
    condition: Condition, event: Values, hidden: Collection[str], public: Values, *, is_negated: bool
) -> Text:
    text = format_node(Group("$not", (condition,)) if is_negated else condition)
    values = event.find(condition.path)
    if covers(hidden, condition.path) or values.scalars != public.find(condition.path).scalars:
        return translatable("{condition} is not met. Personal fields are not shown.", condition=text)
    if not values.exists:
        return translatable("{condition} is not met, because the field is missing.", condition=text)
    # An object's content is left out, because it can include personal fields.
    shown = list(
        dict.fromkeys("{…}" if isinstance(item, dict) else format_value(item) for item in values.items)
    )
    shown = [item if len(item) <= _MAX_VALUE_LENGTH else f"{item[:_MAX_VALUE_LENGTH]}…" for item in shown]
    listed = ", ".join(shown[:_MAX_VALUES]) + (", …" if len(shown) > _MAX_VALUES else "")
    return translatable(
        "{condition} is not met. The event has {values}.", condition=text, values=listed or "[]"
    )
