"""Find the values under which the events of an owner are stored.

The kind of a model instance is its model's name, which several apps can use. An event therefore also records
its owner's app. An erasure spares the apps of the other models with that name, instead of requiring its own
app. It then misses no event that has no app, or whose model has moved to another one.
"""

from collections.abc import Iterable, Sequence
from functools import cache
from typing import NamedTuple

from django.apps import apps
from django.db.models import Model

from ...pipeline.emitting.sequences import base_model, list_equivalent_models

# A kind and an ID, as a caller names them. The kind can also be a model's label, such as `shop.order`.
type NamedOwner = Sequence[str]


class StoredOwner(NamedTuple):
    """The events that have this `owner_kind` and `owner_id`, unless their `owner_app` is spared."""

    kind: str
    id: str
    spared_apps: tuple[str, ...]

    @classmethod
    def from_list(cls, values: Sequence[str]) -> StoredOwner:
        """Read an item of the criterion `owners`."""
        kind, owner_id, *spared_apps = values
        return cls(kind, owner_id, tuple(spared_apps))

    def to_list(self) -> list[str]:
        """Return an item of the criterion `owners`."""
        return [self.kind, self.id, *self.spared_apps]


def resolve_owners(owners: Iterable[NamedOwner]) -> dict[tuple[str, str], list[StoredOwner]]:
    """Return the stored owners that each named one stands for."""
    list_kinds = cache(_list_stored_kinds)
    return {
        (named_kind, owner_id): [
            StoredOwner(kind, owner_id, spared) for kind, spared in list_kinds(named_kind)
        ]
        for named_kind, owner_id in owners
    }


def list_apps_with_model(name: str) -> set[str]:
    """Return the labels of the project's apps that have a concrete model with this lowercase name."""
    options = [model._meta for model in apps.get_models() if model._meta.model_name == name]
    return {option.app_label for option in options if not option.proxy} - {"webhooks_app"}


def is_shared_name(name: str) -> bool:
    """Return whether the project's models with this lowercase name, including proxies, have separate rows."""
    models = [model for model in apps.get_models() if model._meta.model_name == name]
    return len({base_model(model) for model in models if model._meta.app_label != "webhooks_app"}) > 1


def _list_stored_kinds(named_kind: str) -> list[tuple[str, tuple[str, ...]]]:
    """Return each kind that a named one stands for, with the apps to spare."""
    kinds: dict[str, set[str]] = {named_kind: set()}
    for model in _list_labeled_models(named_kind):
        name = str(model._meta.model_name)
        kinds.setdefault(name, list_apps_with_model(name)).discard(model._meta.app_label)
    return [(kind, tuple(sorted(spared))) for kind, spared in kinds.items()]


def _list_labeled_models(label: str) -> list[type[Model]]:
    """Return the models that can represent a row of the one with this label, if there is such a model."""
    try:
        return list_equivalent_models(apps.get_model(label))
    except LookupError, ValueError:
        return []
