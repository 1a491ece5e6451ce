"""Know all rows that a `delete()` call removes, although Django sends its signals for one row at a time."""

from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from dataclasses import dataclass, field
from typing import Any
from weakref import WeakKeyDictionary

from django.db.models import Model

from .bindings import Binding
from .internals.models import get_collected
from .relations import get_concrete_model


@dataclass(slots=True)
class _Call:
    """A `delete()` call in progress. `taken` has the IDs of the results of `take_batch()`."""

    collector: Any
    taken: set[int] = field(default_factory=set)


_current: ContextVar[_Call | None] = ContextVar("webhooks_deletion", default=None)
# The primary key that Django has cleared, for the `_state` of each instance whose `delete()` was called.
_deleted_pks: WeakKeyDictionary[Any, Any] = WeakKeyDictionary()


@contextmanager
def track(collector: Any) -> Iterator[None]:
    """Mark a call of `Collector.delete()` as in progress."""
    if isinstance(collector.origin, Model):
        _deleted_pks[collector.origin._state] = collector.origin.pk
    token = _current.set(_Call(collector))
    try:
        yield
    finally:
        _current.reset(token)


def get_deleted_pk(instance: Model) -> Any:
    """Return the primary key that an instance had before its deletion, or None if that is not known."""
    return _deleted_pks.get(instance._state)


def take_batch(sender: type[Model], instance: Model) -> list[Model]:
    """Return all instances of a class for its first `pre_delete` signal, and none for its further ones."""
    call = _current.get()
    if call is None:
        return [instance]
    if id(instance) in call.taken:
        return []
    batch = [
        other for other in get_collected(call.collector).get(sender, ()) if type(other) is type(instance)
    ]
    if not any(other is instance for other in batch):
        return [instance]  # The project has sent the signal.
    call.taken.update(map(id, batch))
    return batch


def list_deleted_keys(binding: Binding) -> set[Any]:
    """Return the primary keys of the connected rows that the current call removes."""
    call = _current.get()
    table = get_concrete_model(binding.model)
    return {
        binding.get_pk(instance)
        for model, instances in (get_collected(call.collector).items() if call else ())
        if get_concrete_model(model) is table
        for instance in instances
    }
