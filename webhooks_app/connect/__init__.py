"""Emit events automatically when the rows of a model change.

The modules of this package use these terms:

- A *connected model* has been passed to `connect_model()`. Its rows are *connected rows*.
- A *binding* holds the arguments of one `connect_model()` call.
- A *watch* describes a related table. A change in that table counts as an update of a connected row. For
  example, with `related=["lines"]`, saving an order line counts as an update of its order.
- A *link* is a row in the through table of a many-to-many field.
"""

import warnings
from collections.abc import Callable, Mapping, Sequence
from inspect import signature
from operator import attrgetter
from typing import Any

from django.db.models import Model

from .. import conf
from ..core.matching import EVENT_TYPE, EVENT_TYPE_RULE, RESERVED_TYPE_PREFIX
from ..events import emit
from ..exceptions import ConfigurationError
from . import receivers, relations
from .bindings import ACTIONS, Binding
from .bindings import registry as _connected

__all__ = ["connect_model"]

# An attribute path such as "customer.organization_id", or a function that takes the instance.
Value = str | Callable[[Any], Any]
_FORWARDED_EMIT_ARGUMENTS = signature(emit).parameters.keys() - {"type", "data", "using"}


def connect_model(
    model: type[Model],
    *,
    events: Mapping[str, str],
    serializer: Callable[[Any], Any],
    related: Sequence[str] = (),
    **values: Value,
) -> None:
    """Emit an event whenever a row of `model` is created, updated or deleted.

    The event is stored in the transaction of the change. A save outside `transaction.atomic()` gets its own
    transaction. Proxies, child models and many-to-many fields are included, unless the setting
    IMPLICIT_MODEL_EVENTS is False. `QuerySet.update()`, `bulk_create()`, `bulk_update()` and raw SQL emit
    nothing.

    Args:
        events: The event type for each of "created", "updated" and "deleted" that should emit one.
        serializer: A DRF serializer class, or a function that takes the instance and returns the data.
        related: Accessor names of relations whose rows are part of the data, such as "lines" or
            "lines__options". A change to such a row counts as an update.
        values: Further arguments of `emit()`, such as `tenant` and `owner`. Each is an attribute path
            ("customer.organization_id") or a function that takes the instance.

    Raises:
        ConfigurationError: An argument is invalid, or the model is already connected to different events.
    """
    bind_model(model, events, serializer, values, related=related)


def bind_model(
    model: type[Model],
    events: Mapping[str, str],
    serializer: Callable[[Any], Any],
    values: Mapping[str, Value],
    *,
    related: Sequence[str] = (),
    many_to_many: bool = True,
) -> None:
    """Connect a model. See `connect_model()` for the arguments.

    If `many_to_many` is true, a change to one of the model's many-to-many fields counts as an update.
    """
    _validate(model, events, values)
    if model._meta.abstract:
        warnings.warn(
            f"{model.__name__} is abstract and emits nothing. Connect its subclasses.", stacklevel=3
        )
        return
    watches = relations.build_watches(model, related)
    if existing := _connected.get(model):
        if (existing.events, existing.related) != (events, frozenset(related)):
            raise ConfigurationError(
                f"{model.__name__} is already connected. List all its events and relations in one call."
            )
        return
    getters = {name: attrgetter(value) if isinstance(value, str) else value for name, value in values.items()}
    # `current()` would raise an error at startup, before the system checks can list the invalid settings.
    settings, _ = conf.load()
    binding = Binding(
        model,
        dict(events),
        _to_serializer_function(serializer),
        getters,
        frozenset(related),
        includes_subclasses=settings.IMPLICIT_MODEL_EVENTS,
    )
    _connected[model] = binding
    receivers.watch_model(binding)
    if binding.has_save_events:
        receivers.watch_relations(binding, watches)
        if many_to_many and settings.IMPLICIT_MODEL_EVENTS:
            relations.watch_many_to_many(
                model, lambda field_watches: receivers.watch_relations(binding, field_watches)
            )


def _validate(model: type[Model], events: Mapping[str, str], values: Mapping[str, Value]) -> None:
    if not events or not set(events) <= set(ACTIONS):
        raise ConfigurationError(f"The events of {model.__name__} must use the keys {', '.join(ACTIONS)}.")
    for name in events.values():
        if not EVENT_TYPE.fullmatch(name):
            raise ConfigurationError(f"The event type {name!r} {EVENT_TYPE_RULE}.")
        if name.startswith(RESERVED_TYPE_PREFIX):
            raise ConfigurationError(
                f"The event type {name!r} uses the reserved prefix {RESERVED_TYPE_PREFIX!r}."
            )
    if unknown := values.keys() - _FORWARDED_EMIT_ARGUMENTS:
        raise ConfigurationError(
            f"connect_model() has no argument {min(unknown)!r}. "
            f"It passes these to emit(): {', '.join(sorted(_FORWARDED_EMIT_ARGUMENTS))}."
        )


def _to_serializer_function(serializer: Callable[[Any], Any]) -> Callable[[Any], Any]:
    if hasattr(serializer, "to_representation"):
        return lambda instance: serializer(instance).data
    return serializer
