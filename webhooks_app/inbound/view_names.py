"""The name under which a receiving view records the IDs of the events that it has handled.

The name is stored in `ReceivedEvent.source`. If a view's name changed, it would handle its events again.
"""

import sys
from functools import partial
from hashlib import sha256
from typing import Any, Final

from django.http import HttpRequest

from ..core.text.untrusted import escape_unprintable

# The length of the column `ReceivedEvent.source`.
MAX_SOURCE_LENGTH: Final = 64
DIGEST_LENGTH: Final = 24


def build_explicit_name(source: object) -> str:
    """Return the name for a `source` argument, shortened with a digest if the column cannot hold it."""
    name = str(source)
    return name if len(name) <= MAX_SOURCE_LENGTH and "\0" not in name else _append_digest(name)


def build_default_name(view: Any, request: HttpRequest, sender: str | None) -> str:
    """Return a name that distinguishes a view from all other views.

    Args:
        view: A function, the result of `as_view()`, a view class, or a bound method of a view.
        request: The current request. Its URL pattern distinguishes views that share a dotted path, such as
            closures.
        sender: Identifies the sender if the view looks up its keys for each request, because two senders can
            use the same event ID. It is None if the view has fixed keys.
    """
    plain_name = f"{view.__module__}.{getattr(view, '__qualname__', '')}"[-MAX_SOURCE_LENGTH:]
    view_class = _get_view_class(view)
    path, is_path_unique = _get_dotted_path(view_class or view)
    match = request.resolver_match
    if view_class and (_has_arguments(view) or (match and _has_arguments(match.func))):
        is_path_unique = False
    if is_path_unique and view_class is None and sender is None and path == plain_name:
        return path
    route = "" if is_path_unique else match.route if match else request.path
    return _append_digest(path, route, sender or "")


def get_view_instance(view: Any) -> Any:
    """Return the instance that a method is bound to, or None. `method_decorator()` is unwrapped first."""
    while view is not None and not hasattr(view, "__self__"):
        view = view.func if isinstance(view, partial) else getattr(view, "__wrapped__", None)
    return getattr(view, "__self__", None)


def _get_view_class(view: Any) -> type | None:
    if isinstance(view, type):
        return view
    if (instance := get_view_instance(view)) is not None:
        return type(instance) if hasattr(instance, "as_view") else None
    # A view set of Django REST framework has only `cls`.
    return getattr(view, "view_class", None) or getattr(view, "cls", None)


def _has_arguments(view: Any) -> bool:
    """Return whether `as_view()` received arguments, in which case one class can back several views."""
    return any(getattr(view, name, None) for name in ("view_initkwargs", "initkwargs", "actions"))


def _get_dotted_path(target: Any) -> tuple[str, bool]:
    """Return the dotted path of a function or class, and whether only one object can have that path."""
    if not hasattr(target, "__qualname__"):
        return f"{target.__module__}.{type(target).__qualname__}", False
    # `@api_view` copies the function's `__name__` to the class that it creates, but not its `__qualname__`.
    is_renamed = target.__qualname__.rpartition(".")[2] != target.__name__
    name = target.__name__ if is_renamed else target.__qualname__
    is_global = "<" not in name and hasattr(sys.modules.get(target.__module__), name.partition(".")[0])
    return f"{target.__module__}.{name}", is_global and get_view_instance(target) is None


def _append_digest(name: str, *details: str) -> str:
    digest = sha256(ascii((name, *details)).encode()).hexdigest()[:DIGEST_LENGTH]
    return f"{escape_unprintable(name)}#{digest}"[-MAX_SOURCE_LENGTH:]
