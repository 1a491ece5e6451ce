"""Run a serializer with the context variables of its save, which include the language and the time zone."""

from collections.abc import Callable, Mapping
from contextvars import Context, ContextVar, copy_context
from typing import Any, Final

Variables = Mapping[ContextVar[Any], Any]

_UNSET: Final = sentinel("_UNSET")


def capture_variables() -> Variables:
    """Return the project's context variables. The app's own describe a call that will have ended."""
    return {key: value for key, value in copy_context().items() if not key.name.startswith("webhooks_")}


def run_with_variables[T](variables: Variables, function: Callable[[], T]) -> T:
    """Call `function` in a context that has only `variables`."""
    context = Context()
    for key, value in variables.items():
        context.run(key.set, value)
    try:
        return context.run(function)
    finally:
        # Keep what the function has set, such as a cache's connection, unless the caller has a newer value.
        for key, value in context.items():
            captured = variables.get(key, _UNSET)
            if value is not captured and key.get(_UNSET) is captured:
                key.set(value)
