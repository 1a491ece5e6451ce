"""Emit the model events of the django-webhook package, with the same topics and data."""

import json
from collections.abc import Iterable
from functools import partial
from typing import Any, Final

from django.apps import apps
from django.conf import settings
from django.core.serializers.json import DjangoJSONEncoder
from django.db.models import Model
from django.db.models.fields.files import FieldFile
from django.forms import model_to_dict
from django.utils.module_loading import import_string

from ..core.json_numbers import loads_exact
from ..exceptions import ConfigurationError
from . import Value, bind_model
from .bindings import CREATED, DELETED, UPDATED

# django-webhook calls an event type a topic. These are the endings of its topics, as in `shop.Order/create`.
_TOPIC_BY_ACTION: Final = {CREATED: "create", UPDATED: "update", DELETED: "delete"}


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
    **values: Value,
) -> None:
    """Emit events such as `shop.Order/create` with the data that django-webhook sends.

    Args:
        models: The former value of `DJANGO_WEBHOOK["MODELS"]`. Model classes are also accepted.
        encoder: A JSON encoder or its dotted path. Defaults to `DJANGO_WEBHOOK["PAYLOAD_ENCODER_CLASS"]`.
        values: Further arguments of `emit()`, as in `connect_model()`.

    Raises:
        ConfigurationError: A model is unknown, or django-webhook still sends its events.
    """
    old_settings = getattr(settings, "DJANGO_WEBHOOK", {})
    still_connected_labels = (old_settings.get("MODELS") or ()) if apps.is_installed("django_webhook") else ()
    encoder_class = encoder or old_settings.get("PAYLOAD_ENCODER_CLASS", _Encoder)
    serializer = partial(
        _serialize, import_string(encoder_class) if isinstance(encoder_class, str) else encoder_class
    )
    for model in map(_get_model, [models] if isinstance(models, str) else models):
        if model._meta.label.lower() in map(str.lower, still_connected_labels):
            raise ConfigurationError(
                f"django-webhook also sends the events of {model._meta.label}, so they would arrive twice. "
                'Remove "django_webhook" from INSTALLED_APPS.'
            )
        events = {action: f"{model._meta.label}/{topic}" for action, topic in _TOPIC_BY_ACTION.items()}
        bind_model(model, events, serializer, values, many_to_many=False)


def _get_model(model: str | type[Model]) -> type[Model]:
    try:
        return apps.get_model(model) if isinstance(model, str) else model
    except (LookupError, ValueError):
        raise ConfigurationError(f'{model!r} is not an installed model such as "shop.Order".') from None


def _serialize(encoder: type[json.JSONEncoder], instance: Model) -> Any:
    """Return the editable fields, without many-to-many relations."""
    data = model_to_dict(instance, fields=[field.name for field in instance._meta.fields])
    return loads_exact(json.dumps(data, cls=encoder))
