"""The request bodies of django-webhook 0.0.15 and its fork, django-webhook2 0.11."""

import re
from datetime import datetime
from typing import Final
from uuid import UUID, uuid5

from ..extensions import EndpointInfo
from ..json.numbers import ExactEncoder, loads_exact
from .base import BodyFormat, Content, Event, FormatOptions

_MODEL_EVENT: Final = re.compile(r"(\w+\.\w+)[./](create|update|delete)")


def get_event_uuid(endpoint: EndpointInfo, event_id: str) -> UUID:
    """Return the `event_id` that an endpoint receives in django-webhook2's format."""
    return uuid5(endpoint.uuid, event_id)


class DjangoWebhookFormat(BodyFormat):
    """Sends the data as `object`. The types `shop.Order/create` and `shop.Order.create` are equivalent."""

    name = label = "django-webhook"

    def render(self, event: Event, options: FormatOptions) -> Content:
        """Return the body with the default spacing and escaping of `json.dumps()`.

        Some receivers serialize the parsed body again, and must get the same bytes.
        """
        match = _MODEL_EVENT.fullmatch(event.type)
        topic = "/".join(match.groups()) if match else event.type
        body = {
            **self._identify(event, options),
            "object": loads_exact(event.data),
            "topic": topic,
            "object_type": topic.partition("/")[0],
            "webhook_uuid": str(options.endpoint.uuid),
        }
        return Content(ExactEncoder().encode(body).encode())

    def _identify(self, event: Event, options: FormatOptions) -> dict[str, str]:
        return {}


class DjangoWebhook2Format(DjangoWebhookFormat):
    """Adds the fork's `event_id`, which is a UUID that differs for each endpoint, and `occurred_at`."""

    name = label = "django-webhook2"

    def _identify(self, event: Event, options: FormatOptions) -> dict[str, str]:
        return {
            "event_id": str(get_event_uuid(options.endpoint, event.id)),
            "occurred_at": datetime.fromisoformat(event.occurred_at).isoformat(timespec="microseconds"),
        }
