"""Say who or what causes the events of a block of code."""

from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from contextvars import ContextVar
from uuid import UUID

from .core.events.context import NO_CONTEXT, EventContext, clean_context
from .core.validation import InvalidValue
from .exceptions import InvalidEvent

__all__ = ["event_context"]

Value = str | int | UUID | None

# The name has no `webhooks_` prefix, so that a serializer which emits has the context of its save.
_values: ContextVar[Mapping[str, object]] = ContextVar("event_context", default=NO_CONTEXT)


@contextmanager
def event_context(**values: Value | Callable[[], Value]) -> Iterator[None]:
    """Add values to the `context` of the events that a block emits, including model events.

    This affects only the current thread or task, and the tasks that it starts. A nested block adds to the
    outer one's values, and None removes one. The result is also a decorator.

    Args:
        values: Strings, integers or UUIDs, with at most 1,024 bytes as JSON. A function without arguments is
            called for each write, so that it can return a user who is authenticated later.

    Raises:
        InvalidEvent: A name or a value is invalid. For a function's result, the write raises this.
    """
    merged = {**_values.get(), **values}
    _clean({name: None if callable(value) else value for name, value in merged.items()})
    with _values.set(merged):
        yield


def get_event_context(extra: Mapping[str, object] = NO_CONTEXT) -> EventContext:
    """Return the context of a write that happens now. `extra` has values that apply only to that write."""
    values = _values.get()
    if not values and not extra:
        return NO_CONTEXT
    with _values.set(NO_CONTEXT):  # Loading the user can cause another write.
        results = {name: value() if callable(value) else value for name, value in values.items()}
    return _clean({**results, **extra})


def _clean(values: Mapping[str, object]) -> EventContext:
    try:
        return clean_context(values)
    except InvalidValue as error:
        raise InvalidEvent(error.path, error.message) from None
