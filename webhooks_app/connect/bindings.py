"""The registry of connected models."""

from collections.abc import Callable, Collection, Mapping
from dataclasses import dataclass, field
from typing import Any, Final

from django.db.models import Model

from .relations import Watch, concrete

CREATED: Final = "created"
UPDATED: Final = "updated"
DELETED: Final = "deleted"
ACTIONS: Final = (CREATED, UPDATED, DELETED)


@dataclass(frozen=True, eq=False)
class Binding:
    """The arguments of one `connect_model()` call, and the relations that it watches."""

    model: type[Model]
    events: Mapping[str, str]
    serializer: Callable[[Any], Any]
    getters: Mapping[str, Callable[[Any], Any]]
    related: frozenset[str]
    watches: list[Watch] = field(default_factory=list)

    @property
    def has_snapshots(self) -> bool:
        """Whether any event describes a row that still exists, and therefore depends on its relations."""
        return CREATED in self.events or UPDATED in self.events

    def get_pk(self, instance: Model) -> Any:
        """Return the primary key of `instance` in this model's table. A child model can have a second one."""
        pk = self.model._meta.pk
        return pk.to_python(getattr(instance, pk.attname))

    def emit_arguments(self, event_type: str, instance: Model, *, omit: Collection[str]) -> dict[str, Any]:
        """Serialize `instance` and return the arguments for `emit()`, except those in `omit`."""
        values = {name: getter(instance) for name, getter in self.getters.items() if name not in omit}
        return {"type": event_type, "data": self.serializer(instance), **values}


registry: dict[type[Model], Binding] = {}


def bindings_for(model: type[Model]) -> list[Binding]:
    """Return the binding of the closest connected class for each table of `model`, child tables first."""
    by_table: dict[type[Model], Binding] = {}
    for cls in model.__mro__:
        if cls in registry:
            by_table.setdefault(concrete(cls), registry[cls])
    return list(by_table.values())


def watches_on(model: type[Model]) -> list[tuple[Binding, Watch]]:
    """Return the watches on the rows of `model`.

    Bindings that emit the same event take precedence in this order: child models, parents, proxies.
    """
    found = [(each, watch) for each in registry.values() for watch in each.watches if watch.model is model]
    return sorted(found, key=lambda pair: (pair[0].model._meta.proxy, -len(pair[0].model.__mro__)))
