"""Keep the recipients of a write that come from its surroundings instead of its row.

A function such as `lambda _: get_current_tenant()` can read a thread-local variable, which cannot be restored
when the event is written. It is therefore called at the write. A function that reads the row must wait for
the committed row.
"""

import dis
from collections.abc import Callable, Mapping
from contextvars import ContextVar
from functools import cache
from inspect import isfunction, ismethod, signature
from typing import Any, Final

from django.db.models import Model

from .bindings import Binding
from .contexts import Variables

_ARGUMENTS: Final = ("tenant", "identity", "environment", "channels")

_kept: ContextVar[tuple[Binding, Mapping[str, Any]] | None] = ContextVar("webhooks_recipients", default=None)


@cache
def list_ambient_arguments(binding: Binding) -> list[str]:
    """Return the arguments that select an event's endpoints without using the row."""
    return [name for name in _ARGUMENTS if name in binding.getters and _ignores_row(binding.getters[name])]


def _ignores_row(function: Callable[[Any], Any]) -> bool:
    if not (isfunction(function) or ismethod(function)):
        return False
    parameter = next(iter(signature(function, follow_wrapped=False).parameters), None)
    # One instruction can name two variables.
    operands = [instruction.argval for instruction in dis.get_instructions(function)]
    return all(parameter not in (operand if type(operand) is tuple else [operand]) for operand in operands)


def keep_recipients(binding: Binding) -> Variables:
    """Return the context variable with which `read_argument()` gives the current recipients."""
    return {_kept: (binding, {name: binding.getters[name](None) for name in list_ambient_arguments(binding)})}


def read_argument(binding: Binding, name: str, row: Model) -> Any:
    """Return the value of one of the binding's arguments for `emit()`."""
    kept = _kept.get()
    if kept is not None and kept[0] is binding and name in kept[1]:
        return kept[1][name]
    return binding.getters[name](row)
