"""The request body of the django-webhook package, version 0.0.15."""

import re
from typing import Final

from ..json_numbers import ExactEncoder, loads_exact
from .base import BodyFormat, Content, Event, FormatOptions

_MODEL_EVENT: Final = re.compile(r"(\w+\.\w+)[./](create|update|delete)")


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
            "object": loads_exact(event.data),
            "topic": topic,
            "object_type": topic.partition("/")[0],
            "webhook_uuid": str(options.endpoint.uuid),
        }
        return Content(ExactEncoder().encode(body).encode())
