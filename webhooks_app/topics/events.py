"""Convert topic records into arguments for `emit()`.

Structured and binary CloudEvents are accepted, with the same attributes as in the REST API. Any other record
becomes the data of an event with the subscription's `event_type`.
"""

from collections.abc import Mapping
from datetime import datetime
from typing import Any, Final

from ..conf import current
from ..core.envelope import max_input_bytes
from ..core.formats.cloudevents import STRUCTURED
from ..core.ids import topic_event_id
from ..core.strict_json import loads
from ..core.times import parse_time
from ..core.validation import InvalidValue
from ..models import TopicSubscription
from .base import Record

_CLOUDEVENTS: Final = "application/cloudevents"
_REQUIRED_ATTRIBUTES: Final = ("specversion", "id", "source", "type")
# The CloudEvents attribute for each `emit()` argument.
_STRING_ATTRIBUTES: Final = {"subject": "subject", "identity": "identityid"}
_TIME_ATTRIBUTES: Final = {"occurred_at": "time", "expires_at": "expirytime"}


def build_emit_arguments(subscription: TopicSubscription, record: Record) -> dict[str, Any]:
    """Return the arguments for `emit()`, which validates their values.

    Raises InvalidValue for an invalid record.
    """
    if record.fault:
        raise InvalidValue("", record.fault)
    if len(record.body) > max_input_bytes(current().MAX_BODY_BYTES):
        raise InvalidValue("", "is too large")
    media_type = record.media_type.partition(";")[0].strip().lower()
    if media_type == STRUCTURED:
        event = loads(record.body)
        if not isinstance(event, dict):
            raise InvalidValue("", "is not a JSON object")
        return _convert_cloudevent(subscription, event)
    if media_type.startswith(_CLOUDEVENTS):
        raise InvalidValue("", "must be a single CloudEvent in JSON format")
    if record.attributes:
        data = {"data": loads(record.body)} if record.body else {}
        return _convert_cloudevent(subscription, {**record.attributes, **data})
    if subscription.event_type is None:
        raise InvalidValue(
            "type", "is missing: the record is not a CloudEvent, and the subscription has no event_type"
        )
    return {
        "type": subscription.event_type,
        "data": loads(record.body),
        "tenant": _get_tenant(subscription, {}),
        "event_id": topic_event_id(subscription.public_id, "", record.id),
        "environment": subscription.environment,
    }


def _convert_cloudevent(subscription: TopicSubscription, event: Mapping[str, Any]) -> dict[str, Any]:
    attributes = {name: value for name, value in event.items() if value is not None}
    for name in _REQUIRED_ATTRIBUTES:
        if not isinstance(attributes.get(name), str) or not attributes[name]:
            raise InvalidValue(name, "is missing or is not a string")
    if attributes["specversion"] != "1.0":
        raise InvalidValue("specversion", "must be 1.0")
    if "data_base64" in attributes:
        raise InvalidValue("data_base64", "is not supported; the data must be JSON")
    owner = attributes.get("ownerkind"), attributes.get("ownerid")
    return {
        "type": attributes["type"],
        "data": attributes.get("data", {}),
        "tenant": _get_tenant(subscription, attributes),
        "owner": owner if any(owner) else None,
        "event_id": topic_event_id(subscription.public_id, attributes["source"], attributes["id"]),
        "environment": subscription.environment,
        **{argument: attributes.get(name) for argument, name in _STRING_ATTRIBUTES.items()},
        **{
            argument: _parse_timestamp(name, attributes.get(name))
            for argument, name in _TIME_ATTRIBUTES.items()
        },
    }


def _get_tenant(subscription: TopicSubscription, event: Mapping[str, Any]) -> Any:
    """Return the event's tenant.

    A missing attribute is an error, so that the event does not become global.
    """
    name = subscription.tenant_attribute
    if name is None:
        return subscription.tenant_id
    if not event.get(name):
        raise InvalidValue(name, "is missing; it is required to identify the tenant")
    return event[name]


def _parse_timestamp(name: str, value: object) -> datetime | None:
    if value is None:
        return None
    if not isinstance(value, str):
        raise InvalidValue(name, "must be a timestamp with a time zone, such as 2026-10-01T12:00:00Z")
    try:
        return parse_time(value)
    except InvalidValue as fault:
        raise InvalidValue(name, fault.message) from None
