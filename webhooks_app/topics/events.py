"""From a record of a topic to the arguments of `emit`.

CloudEvents are taken in both forms, with the attributes that the REST API knows. Any other record is the data
of an event whose type the subscription names.
"""

from collections.abc import Mapping
from datetime import datetime
from typing import Any, Final

from ..conf import current
from ..core.envelope import max_input_bytes
from ..core.faults import Fault
from ..core.formats.cloudevents import STRUCTURED
from ..core.ids import topic_event_id
from ..core.strict_json import loads
from ..core.times import parse_time
from ..models import TopicSubscription
from .base import Record

_CLOUDEVENTS: Final = "application/cloudevents"
_REQUIRED: Final = ("specversion", "id", "source", "type")
# Attributes that are passed on, by the arguments of `emit`.
_PASSED_ON: Final = {"subject": "subject", "identity": "identityid"}
_MOMENTS: Final = {"occurred_at": "time", "expires_at": "expirytime"}


def arguments_of(subscription: TopicSubscription, record: Record) -> dict[str, Any]:
    """Return what to give to `emit`, which checks the values. Raises Fault for what can be no event."""
    if record.fault:
        raise Fault("", record.fault)
    if len(record.body) > max_input_bytes(current().MAX_BODY_BYTES):
        raise Fault("", "is too large")
    media_type = record.media_type.partition(";")[0].strip().lower()
    if media_type == STRUCTURED:
        event = loads(record.body)
        if not isinstance(event, dict):
            raise Fault("", "is no JSON object")
        return _of_cloudevent(subscription, event)
    if media_type.startswith(_CLOUDEVENTS):
        raise Fault("", "holds several CloudEvents, or one in another form than JSON")
    if record.attributes:
        data = {"data": loads(record.body)} if record.body else {}
        return _of_cloudevent(subscription, {**record.attributes, **data})
    if subscription.event_type is None:
        raise Fault("type", "is missing: it is no CloudEvent, and the subscription has no event_type")
    return {
        "type": subscription.event_type,
        "data": loads(record.body),
        "tenant": _tenant(subscription, {}),
        "event_id": topic_event_id(subscription.public_id, "", record.id),
        "environment": subscription.environment,
    }


def _of_cloudevent(subscription: TopicSubscription, event: Mapping[str, Any]) -> dict[str, Any]:
    given = {name: value for name, value in event.items() if value is not None}
    for name in _REQUIRED:
        if not isinstance(given.get(name), str) or not given[name]:
            raise Fault(name, "is missing, or no text")
    if given["specversion"] != "1.0":
        raise Fault("specversion", "must be 1.0")
    if "data_base64" in given:
        raise Fault("data_base64", "is binary; only JSON can be sent on")
    owner = given.get("ownerkind"), given.get("ownerid")
    return {
        "type": given["type"],
        "data": given.get("data", {}),
        "tenant": _tenant(subscription, given),
        "owner": owner if any(owner) else None,
        "event_id": topic_event_id(subscription.public_id, given["source"], given["id"]),
        "environment": subscription.environment,
        **{argument: given.get(name) for argument, name in _PASSED_ON.items()},
        **{argument: _moment(name, given.get(name)) for argument, name in _MOMENTS.items()},
    }


def _tenant(subscription: TopicSubscription, event: Mapping[str, Any]) -> Any:
    """Return whose event it is. One that does not say so, but should, must not become everybody's."""
    name = subscription.tenant_attribute
    if name is None:
        return subscription.tenant_id
    if not event.get(name):
        raise Fault(name, "is missing: it names the tenant")
    return event[name]


def _moment(name: str, value: object) -> datetime | None:
    if value is None:
        return None
    if not isinstance(value, str):
        raise Fault(name, "must be a time with zone, such as 2026-10-01T12:00:00Z")
    try:
        return parse_time(value)
    except Fault as fault:
        raise Fault(name, fault.message) from None
