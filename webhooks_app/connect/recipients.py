"""Keep the recipients of a write that come from its surroundings instead of its row.

A function such as `lambda _: get_current_tenant()` can read a thread-local variable, which cannot be restored
when the event is written. It is therefore called at the write. A function that reads the row must wait for
the committed row.
"""

import dis
from collections.abc import Callable, Mapping
from contextvars import ContextVar
from functools import cache, partial
from inspect import isclass, isfunction, ismethod, isroutine, signature, unwrap
from typing import Any, Final, NoReturn

from django.db.models import Model
from django.utils.functional import SimpleLazyObject

from .bindings import Binding
from .contexts import Variables

_ARGUMENTS: Final = ("tenant", "identity", "environment", "channels")

_kept: ContextVar[tuple[Binding, Mapping[str, Any]] | None] = ContextVar("webhooks_recipients", default=None)


@cache
def list_ambient_arguments(binding: Binding) -> list[str]:
    """Return the arguments that select an event's endpoints without using the row."""
    return [name for name in _ARGUMENTS if name in binding.getters and _ignores_row(binding.getters[name])]


def _ignores_row(function: Callable[[Any], Any]) -> bool:
    body = unwrap(function)
    while isinstance(body, partial):
        body = unwrap(body.func)
    if not (isroutine(body) or isclass(body)):
        body = unwrap(type(body).__call__)
    if not (isfunction(body) or ismethod(body)):
        return False
    parameter = next(iter(signature(function).parameters), None)
    operands = [
        instruction.argval
        for instruction in dis.get_instructions(body)
        if instruction.opcode not in (*dis.hasname, *dis.hasconst) and instruction.opname != "DELETE_FAST"
    ]
    # One instruction can name two variables.
    return all(parameter not in (operand if type(operand) is tuple else [operand]) for operand in operands)


def keep_recipients(binding: Binding) -> Variables:
    """Return the context variable with which `read_argument()` gives the current recipients."""
    row = SimpleLazyObject(_reject_use)
    return {_kept: (binding, {name: binding.getters[name](row) for name in list_ambient_arguments(binding)})}


def _reject_use() -> NoReturn:
    raise RuntimeError("A decorator reads the row, so its function has to wait for the committed row.")


def read_argument(binding: Binding, name: str, row: Model) -> Any:
    """Return the value of one of the binding's arguments for `emit()`."""
    kept = _kept.get()
    if kept is not None and kept[0] is binding and name in kept[1]:
        return kept[1][name]
    return binding.getters[name](row)
