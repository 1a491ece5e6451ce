"""Let a block of code write connected rows without emitting their events.

The functions that detect a write ask `is_suppressed()`. Those that record events do not, so the events of
earlier writes and of `emit_model_events()` are still recorded inside the block.
"""

from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from contextvars import ContextVar
from dataclasses import dataclass
from inspect import isasyncgenfunction, iscoroutinefunction, isgeneratorfunction
from typing import Self

from django.db.models import Model

from ..event_types.connections import connections
from ..exceptions import ConfigurationError


@dataclass(slots=True)
class _Block:
    models: tuple[type[Model], ...]
    # A task that was started in the block has a copy of its context, and can outlive it.
    is_open: bool = True


_blocks: ContextVar[tuple[_Block, ...]] = ContextVar("webhooks_suppressing_blocks", default=())


def suppress_model_events(*models: type[Model]) -> _Suppression:
    """Emit no model events for the writes in a block, as if they were made with raw SQL.

    This affects only the current thread or task. The result is also a decorator for ordinary functions.

    Args:
        models: The connected models whose events are suppressed, including those of their subclasses. The
            default is all connected models.

    Raises:
        ConfigurationError: An argument is not a model, or neither it nor a subclass is connected.
    """
    if not all(isinstance(model, type) and issubclass(model, Model) for model in models):
        raise ConfigurationError("suppress_model_events() takes model classes. As a decorator, it needs ().")
    return _Suppression(models)


class _Suppression(ExitStack):
    def __init__(self, models: tuple[type[Model], ...]) -> None:
        super().__init__()
        self._models = models

    def __enter__(self) -> Self:
        self.enter_context(_suppress(self._models))
        return self

    def __call__[**P, T](self, function: Callable[P, T]) -> Callable[P, T]:
        if iscoroutinefunction(function) or isgeneratorfunction(function) or isasyncgenfunction(function):
            raise ConfigurationError(
                "suppress_model_events() cannot decorate a coroutine or a generator. "
                "Use a with block, and do not yield inside it."
            )
        return _suppress(self._models)(function)


@contextmanager
def _suppress(models: tuple[type[Model], ...]) -> Iterator[None]:
    # A decorator can be applied before the models are connected, so they are checked only now.
    for model in models:
        if not any(issubclass(connected, model) for connected in connections):
            raise ConfigurationError(
                f"{model.__name__} is not connected. Name the connected model whose events it would cause."
            )
    block = _Block(models or (Model,))
    token = _blocks.set((*_blocks.get(), block))
    try:
        yield
    finally:
        block.is_open = False
        _blocks.reset(token)


def is_suppressed(model: type[Model]) -> bool:
    """Return whether a write now emits no event of a connected model."""
    return any(block.is_open and issubclass(model, block.models) for block in _blocks.get())
