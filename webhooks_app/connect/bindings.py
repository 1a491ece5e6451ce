"""The registry of connected models."""

from collections.abc import Callable, Collection, Mapping
from dataclasses import dataclass, field
from typing import Any, Final

from django.db.models import Model

from .relations import Watch, get_concrete_model

CREATED: Final = "created"
UPDATED: Final = "updated"
DELETED: Final = "deleted"
ACTIONS: Final = (CREATED, UPDATED, DELETED)


@dataclass(frozen=True, eq=False)
class Binding:
    """The arguments of one `connect_model()` call, and the relations that it watches."""

    model: type[Model]
    # The event type for each action ("created", "updated" or "deleted") that emits an event.
    events: Mapping[str, str]
    serializer: Callable[[Any], Any]
    # For each further argument of `emit()`, such as `tenant`, the function that reads it from an instance.
    getters: Mapping[str, Callable[[Any], Any]]
    related: frozenset[str]
    # Whether the binding also applies to instances of proxies and child models.
    includes_subclasses: bool
    watches: list[Watch] = field(default_factory=list)

    @property
    def has_save_events(self) -> bool:
        """Whether the binding emits a "created" or an "updated" event.

        These events describe a row that still exists, so changes to the row's relations affect them.
        """
        return CREATED in self.events or UPDATED in self.events

    def get_pk(self, instance: Model) -> Any:
        """Return the primary key that `instance` has in the connected model's table.

        With multi-table inheritance, a child model can have a different primary key, so `instance.pk` is not
        used.
        """
        pk = self.model._meta.pk
        return pk.to_python(getattr(instance, pk.attname))

    def build_emit_arguments(
        self, event_type: str, instance: Model, *, omit: Collection[str]
    ) -> dict[str, Any]:
        """Serialize `instance` and return the arguments for `emit()`, except those in `omit`."""
        values = {name: getter(instance) for name, getter in self.getters.items() if name not in omit}
        return {"type": event_type, "data": self.serializer(instance), **values}


registry: dict[type[Model], Binding] = {}


def get_bindings(model: type[Model]) -> list[Binding]:
    """Return the bindings that apply to an instance of `model`, with at most one for each database table.

    With multi-table inheritance, an instance has rows in several tables, and child tables are listed first.
    If several connected classes share a table, such as a model and its proxy, only the binding of the class
    that comes first in the method resolution order is returned.
    """
    by_table: dict[type[Model], Binding] = {}
    for cls in model.__mro__:
        if cls in registry and (cls is model or registry[cls].includes_subclasses):
            by_table.setdefault(get_concrete_model(cls), registry[cls])
    return list(by_table.values())


def get_watches(model: type[Model]) -> list[tuple[Binding, Watch]]:
    """Return the watches that observe the rows of `model`, each with its binding.

    The bindings of child models come first, then those of their parents, and then those of proxies. If
    several bindings emit the same event type, the first one takes precedence.
    """
    pairs = [
        (binding, watch) for binding in registry.values() for watch in binding.watches if watch.model is model
    ]
    return sorted(pairs, key=lambda pair: (pair[0].model._meta.proxy, -len(pair[0].model.__mro__)))
