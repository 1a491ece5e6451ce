"""What `check --deploy` tells a team about the effects of `connect_model()` on its own code."""

from collections.abc import Callable, Iterable, Iterator
from functools import partial
from typing import TYPE_CHECKING, Any, cast

import django
from django.core.checks import CheckMessage
from django.db.models import Model
from django.db.models.signals import post_save

from ..event_types.connections import connections as connected_models
from .messages import build_message

if TYPE_CHECKING:
    from ..connect.bindings import Binding

_IGNORED_PACKAGES = ("django", "webhooks_app")


def check_receivers() -> Iterator[CheckMessage]:
    """List the `post_save` receivers that a save outside `atomic()` now runs before its commit."""
    bindings = cast("Iterable[Binding]", connected_models.values())
    models = {model for binding in bindings for model in _list_affected_models(binding)}
    for model in sorted(models, key=lambda model: model._meta.label):
        if names := _list_receiver_names(model):
            yield build_message(
                "I001",
                f"Because of connect_model(), these post_save receivers of {model._meta.label} run before "
                f"the row is committed, even outside atomic(): {', '.join(names)}.",
                "Move their tasks, cache deletions, emails and requests to transaction.on_commit(). A query "
                "whose error they catch needs its own atomic() block. When you have checked them, add "
                '"webhooks_app.I001" to SILENCED_SYSTEM_CHECKS.',
            )


def check_django_version() -> Iterator[CheckMessage]:
    if not connected_models:
        return
    from ..connect.internals import NEWEST_TESTED_DJANGO

    if django.VERSION[:2] > NEWEST_TESTED_DJANGO:
        labels = sorted(cast("type[Model]", model)._meta.label for model in connected_models)
        yield build_message(
            "I002",
            "connect_model() depends on Django's internals, and is tested only up to Django "
            f"{_format_version(NEWEST_TESTED_DJANGO)}. These models are connected on Django "
            f"{_format_version(django.VERSION[:2])}: {', '.join(labels)}.",
            "Upgrade webhooks_app. If it has no newer release, test that these models emit their events, and "
            'add "webhooks_app.I002" to SILENCED_SYSTEM_CHECKS.',
        )


def _list_affected_models(binding: "Binding") -> Iterator[type[Model]]:
    """Yield the models around whose saves the app can open a transaction, and that send `post_save`."""
    from ..connect.bindings import CREATED, UPDATED
    from ..pipeline.emitting.sequences import with_subclasses

    if binding.reacts_to(CREATED) or binding.reacts_to(UPDATED):
        yield from filter(binding.applies_to, with_subclasses(binding.model))
    for watch in binding.watches:
        if binding.reacts_to(UPDATED) and watch.includes_saves and not watch.model._meta.auto_created:
            yield from with_subclasses(watch.model)


def _list_receiver_names(model: type[Model]) -> list[str]:
    from ..connect.internals.signals import list_receivers

    names = dict.fromkeys(map(_name_receiver, list_receivers(post_save, model)))
    return [name for name in names if name.partition(".")[0] not in _IGNORED_PACKAGES]


def _name_receiver(receiver: Callable[..., Any]) -> str:
    while isinstance(receiver, partial):
        receiver = receiver.func
    named: Any = receiver if hasattr(receiver, "__qualname__") else type(receiver)
    return f"{named.__module__}.{named.__qualname__}"


def _format_version(version: Iterable[object]) -> str:
    return ".".join(map(str, version))
