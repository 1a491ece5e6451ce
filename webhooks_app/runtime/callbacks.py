"""Call the handlers and listeners that a project registers."""

from collections.abc import Callable
from functools import partial
from inspect import isasyncgen, iscoroutine, isgenerator, ismethod

from asgiref.sync import AsyncToSync

from .instrumentation import instrumentation


def call_synchronously[T](function: Callable[[T], object], argument: T) -> None:
    """Call a function whose result is not used.

    Raises:
        TypeError: The function returned a coroutine or a generator, so its work has not been done. A
            decorator can hide that until the call.
    """
    with instrumentation(is_enabled=True):
        result = function(argument)
    if iscoroutine(result):
        result.close()  # Python would otherwise warn that it was never awaited.
    elif not isgenerator(result) and not isasyncgen(result):
        return
    raise TypeError(
        f"{get_function_name(function)} returned a coroutine or generator, which is never run; "
        "it must be a synchronous function"
    )


def get_function_name(function: Callable[..., object]) -> str:
    """Return the dotted path of a function, or of the class of another callable.

    The path identifies a handler or listener, so it is not that of a wrapper or base class that others share.
    """
    if isinstance(function, partial):
        return get_function_name(function.func)
    if isinstance(function, AsyncToSync):
        return get_function_name(function.awaitable)
    if ismethod(function):
        owner = function.__self__ if isinstance(function.__self__, type) else type(function.__self__)
        return f"{get_function_name(owner)}.{get_function_name(function.__func__).rpartition('.')[2]}"
    module = getattr(function, "__module__", type(function).__module__)
    return f"{module}.{getattr(function, '__qualname__', type(function).__name__)}"
