"""Attach code to a model and all its subclasses, including those that are defined later."""

from collections.abc import Callable
from functools import wraps
from typing import Any

from django.db.models import Model
from django.db.models.signals import ModelSignal, class_prepared
from django.dispatch import receiver

from ..pipeline.emitting.sequences import with_subclasses
from .internals.signals import list_receivers, run_first

_listeners: list[tuple[type[Model], ModelSignal, Callable[..., None]]] = []
_own_receivers: list[Callable[..., None]] = []
_wrapped_methods: set[tuple[type[Model], str]] = set()


def listen(model: type[Model], signal: ModelSignal, function: Callable[..., None]) -> None:
    """Connect `function` to `signal` for `model` and its subclasses. Connecting it twice has no effect.

    A signal receiver without a sender would be simpler, but Django would then load the rows of every model
    before it deletes them, instead of using its fast delete.
    """
    _listeners.append((model, signal, function))
    if function not in _own_receivers:
        _own_receivers.append(function)
    for sender in with_subclasses(model):
        signal.connect(function, sender=sender)


@receiver(class_prepared)
def _connect_subclass(sender: type[Model], **_: Any) -> None:
    for model, signal, function in _listeners:
        if issubclass(sender, model):
            signal.connect(function, sender=sender)


def wrap(model: type[Model], name: str, around: Callable[..., Any]) -> None:
    """Replace the method `name` of `model` with `around(instance, method, *args, **kwargs)`.

    `around` is called once, even if an instance inherits the method from several wrapped classes.

    Signals cannot be used to run a save in a transaction. Django sends no signal when a save fails, so the
    transaction would never be closed.
    """
    if (model, name) in _wrapped_methods:
        return
    _wrapped_methods.add((model, name))
    own_method = vars(model).get(name)

    @wraps(getattr(model, name))
    def wrapper(self: Any, *args: Any, **kwargs: Any) -> Any:
        # An inherited method is looked up on each call, because the parent can be wrapped later.
        method = own_method.__get__(self) if own_method else getattr(super(model, self), name)
        if type(self) is not model and list_wrapped(type(self), name)[0] is not model:
            return method(*args, **kwargs)
        return around(self, method, *args, **kwargs)

    setattr(model, name, wrapper)


def list_wrapped(model: type[Model], name: str) -> list[type[Model]]:
    """Return the classes among `model` and its bases whose method `name` is wrapped, nearest first."""
    return [cls for cls in model.__mro__ if (cls, name) in _wrapped_methods]


def precede_others(signal: ModelSignal, sender: type[Model], function: Callable[..., None]) -> None:
    """Let `function` run before the receivers that `listen()` has not connected."""
    receivers = list_receivers(signal, sender)
    if function in receivers and any(
        other not in _own_receivers for other in receivers[: receivers.index(function)]
    ):
        run_first(signal, function)


def has_other_receivers(signal: ModelSignal, sender: type[Model]) -> bool:
    """Return whether a signal also runs code that `listen()` has not connected, and that can write rows."""
    return any(function not in _own_receivers for function in list_receivers(signal, sender))
