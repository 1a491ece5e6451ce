"""Emit the model events of django-webhook or its fork django-webhook2, with the same topics and data."""

import json
from collections.abc import Callable, Iterable, Mapping
from functools import partial
from typing import Any, Final

from django.apps import apps
from django.conf import settings
from django.core.serializers.json import DjangoJSONEncoder
from django.db.models import Model
from django.db.models.fields.files import FieldFile
from django.forms import model_to_dict
from django.utils.module_loading import import_string

from ..core.json.numbers import loads_exact
from ..exceptions import ConfigurationError
from . import connect_model
from .bindings import CREATED, DELETED, UPDATED

# django-webhook calls an event type a topic. These are the endings of its topics, as in `shop.Order/create`.
_TOPIC_BY_ACTION: Final = {CREATED: "create", UPDATED: "update", DELETED: "delete"}
# The keys of `DJANGO_WEBHOOK` that only django-webhook2 has.
_FORK_SETTINGS: Final = frozenset(
    [
        "SERIALIZER_CLASS",
        "MODEL_SERIALIZERS",
        "COALESCE_EVENTS",
        "STRICT_PAYLOAD",
        "DISPATCH_ON_COMMIT",
        "CACHE_TIMEOUT",
        "REQUEST_TIMEOUT",
        "MAX_RETRIES",
        "ADMIN_SITE",
        "SYNC_TOPICS_ON_MIGRATE",
        "SUCCEEDED_EVENTS_RETENTION_DAYS",
        "FAILED_EVENTS_RETENTION_DAYS",
    ]
)


class _Encoder(DjangoJSONEncoder):
    """A JSON encoder that also writes a file field, as the name of the file.

    django-webhook's encoder fails on files, but django-webhook serializes only the models that have
    subscribers. This app serializes every connected model, so a file field must not make a save fail.
    """

    def default(self, o: Any) -> Any:
        return o.name if isinstance(o, FieldFile) else super().default(o)


def connect_django_webhook_models(
    models: Iterable[str | type[Model]],
    *,
    encoder: str | type[json.JSONEncoder] | None = None,
    fork: bool | None = None,
    **values: Any,
) -> None:
    """Emit events such as `shop.Order/create` with the data that django-webhook sends.

    Args:
        models: The former value of `DJANGO_WEBHOOK["MODELS"]`. Model classes are also accepted.
        encoder: A JSON encoder or its dotted path. Defaults to `DJANGO_WEBHOOK["PAYLOAD_ENCODER_CLASS"]`.
        fork: Whether the project used django-webhook2. By default, this is true if `DJANGO_WEBHOOK` has
            one of its settings. Its serializer settings apply in either case.
        values: Further arguments of `connect_model()`.

    Raises:
        ConfigurationError: A model or serializer is unknown.
    """
    old_settings = getattr(settings, "DJANGO_WEBHOOK", {})
    encoder_class = encoder or old_settings.get("PAYLOAD_ENCODER_CLASS", _Encoder)
    encoder_class = import_string(encoder_class) if isinstance(encoder_class, str) else encoder_class
    is_fork = bool(_FORK_SETTINGS & old_settings.keys()) if fork is None else fork
    options: dict[str, Any] = {"include_many_to_many": False}
    if is_fork:
        # A proxy or child model can have a serializer that hides more fields than the parent's.
        options |= {"include_proxies": False, "include_children": False}
    for model in map(_get_model, [models] if isinstance(models, str) else models):
        events = {action: f"{model._meta.label}/{topic}" for action, topic in _TOPIC_BY_ACTION.items()}
        read = _get_configured_serializer(model, old_settings) or (
            _read_all_fields if is_fork else _read_editable_fields
        )
        serializer = partial(_serialize, read, encoder_class)
        connect_model(model, events=events, serializer=serializer, **(options | values))


def _get_configured_serializer(model: type[Model], old_settings: Mapping[str, Any]) -> Any:
    by_label = {label.lower(): path for label, path in (old_settings.get("MODEL_SERIALIZERS") or {}).items()}
    serializer = by_label.get(model._meta.label_lower) or old_settings.get("SERIALIZER_CLASS")
    try:
        return import_string(serializer) if isinstance(serializer, str) else serializer
    except ImportError as error:
        raise ConfigurationError(
            f"The serializer of {model._meta.label} in DJANGO_WEBHOOK cannot be imported: {error}"
        ) from error


def _get_model(model: str | type[Model]) -> type[Model]:
    try:
        return apps.get_model(model) if isinstance(model, str) else model
    except LookupError, ValueError:
        raise ConfigurationError(f'{model!r} is not an installed model such as "shop.Order".') from None


def _read_editable_fields(instance: Model) -> dict[str, Any]:
    """Return django-webhook's data, which has no many-to-many relations."""
    return model_to_dict(instance, fields=[field.name for field in instance._meta.fields])


def _read_all_fields(instance: Model) -> dict[str, Any]:
    """Return django-webhook2's default data."""
    data = {field.name: field.value_from_object(instance) for field in instance._meta.concrete_fields}
    for field in instance._meta.many_to_many:
        data[field.name] = list(getattr(instance, field.name).values_list("pk", flat=True))
    return data


def _serialize(read: Callable[[Model], Any], encoder: type[json.JSONEncoder], instance: Model) -> Any:
    return loads_exact(json.dumps(read(instance), cls=encoder))
