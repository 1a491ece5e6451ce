"""Convert topic records into events.

A CloudEvent keeps its attributes, whether they are in the body (structured mode) or in headers (binary mode).
Any other record becomes the data of an event with the subscription's `event_type`.
"""

from base64 import b64decode
from collections.abc import Mapping, Sequence
from datetime import datetime, timedelta
from functools import cache, partial
from typing import Any, Final, NamedTuple

from ..conf import current
from ..core.errors.topics import RejectionCode
from ..core.events import relay
from ..core.events.envelope import max_input_bytes
from ..core.formats.cloudevents import STRUCTURED
from ..core.ids import topic_event_id
from ..core.json.strict_json import encode_unchecked, loads
from ..core.text.times import parse_time
from ..core.validation import InvalidValue
from ..db.tenancy import MIN_RETENTION, RetentionLookup, load_retention_days
from ..event_types import get_event_type
from ..events import prepare_many
from ..exceptions import InvalidEvent
from ..models import TopicSubscription
from ..pipeline.emitting.emit import Draft
from ..pipeline.emitting.validation import MAX_FUTURE_OFFSET, MAX_SUBJECT_LENGTH, clean_reference
from .base import Record

# An event's retention period normally starts at the record's own time. If the record is so old that less than
# this much of the period would remain for delivery, the period starts when the record is read.
MIN_DELIVERY_TIME: Final = timedelta(hours=12)
_REQUIRED_ATTRIBUTES: Final = ("specversion", "id", "source", "type")


class InvalidRecord(InvalidValue):
    """A record cannot become an event, for a reason that has its own code."""

    def __init__(self, code: RejectionCode, path: str, message: str) -> None:
        super().__init__(path, message)
        self.code = code


class TopicEvent(NamedTuple):
    """The `emit()` arguments for a record, with its original time and the attributes to pass on."""

    arguments: Mapping[str, Any]
    attributes: relay.Attributes
    time: datetime | None = None


def build_drafts(events: Sequence[TopicEvent]) -> list[Draft]:
    """Validate events for the outbox. Raises InvalidEvent with a path that starts with the event's index."""
    get_days = cache(partial(load_retention_days))
    drafts = prepare_many([event.arguments for event in events], current().DATABASE)
    for event, draft in zip(events, drafts, strict=True):
        draft.attributes = encode_unchecked(event.attributes).decode() if event.attributes else None
        draft.original_time = event.time
        draft.occurred_at = _choose_retention_start(event.time, draft, get_days)
    return drafts


def _choose_retention_start(
    time: datetime | None, draft: Draft, get_retention_days: RetentionLookup
) -> datetime:
    """Return the record's own time, unless it is in the future or leaves too little time for delivery."""
    now = draft.occurred_at
    if time is None or time > now + MAX_FUTURE_OFFSET:
        return now
    required_retention = now - time + MIN_DELIVERY_TIME
    is_retained = required_retention < MIN_RETENTION or required_retention < timedelta(
        days=get_retention_days(draft.tenant_id)
    )
    return time if is_retained else now


def convert_record(subscription: TopicSubscription, record: Record) -> TopicEvent:
    """Return the event that a record describes. Raises InvalidValue."""
    if record.fault:
        code = RejectionCode.DELETED_UNREAD if record.is_gap else RejectionCode.UNREADABLE
        raise InvalidRecord(code, "", record.fault)
    if len(record.body) > max_input_bytes(current().MAX_BODY_BYTES):
        raise InvalidValue("", "is too large")
    media_type = relay.get_media_type(record.media_type)
    if media_type == STRUCTURED:
        event = loads(record.body)
        if not isinstance(event, dict):
            raise InvalidValue("", "is not a JSON object")
        return _convert_cloudevent(subscription, event, _extract_data(event))
    if media_type.startswith("application/cloudevents"):
        raise InvalidValue("", "must be a single CloudEvent in JSON format")
    declared_type = record.media_type or record.attributes.get("datacontenttype")
    content_type = relay.clean_content_type(declared_type)
    if record.attributes:
        if record.body:
            data = relay.convert_bytes(record.body, content_type)
        else:
            data = _describe_missing_data(record.attributes, declared_type)
        return _convert_cloudevent(subscription, record.attributes, data)
    data = relay.convert_bytes(record.body, content_type if record.body else "")
    if _is_unlabeled_cloudevent(subscription, data.value):
        return _convert_cloudevent(subscription, data.value, _extract_data(data.value))
    if subscription.event_type is None:
        message = "is missing: the record is not a CloudEvent, and the subscription has no event_type"
        raise InvalidRecord(RejectionCode.NO_EVENT_TYPE, "type", message)
    arguments = {
        "type": subscription.event_type,
        "data": data.value,
        "tenant": _get_tenant(subscription, {}),
        "event_id": topic_event_id(subscription.public_id, "", record.id),
        "environment": subscription.environment,
    }
    return TopicEvent(arguments, data.attributes)


def read_labels(subscription: TopicSubscription, record: Record) -> dict[str, str | None]:
    """Return whom an invalid record is about, as its event would store it. Unknown values are None."""
    attributes = record.attributes
    if not attributes or relay.get_media_type(record.media_type) == STRUCTURED:
        attributes = _read_structured_attributes(record)
    tenant_name = subscription.tenant_attribute
    subject = attributes.get("subject")
    owner_kind = _read_label("owner kind", attributes.get("ownerkind"))
    owner_id = _read_label("owner id", attributes.get("ownerid"))
    return {
        "tenant_id": tenant_name and _read_label("tenant", attributes.get(tenant_name)),
        "identity_id": _read_label("identity", attributes.get("identityid")),
        "subject": _read_label(
            "subject", subject[:MAX_SUBJECT_LENGTH] if isinstance(subject, str) else subject
        ),
        "owner_kind": owner_id and owner_kind,
        "owner_id": owner_kind and owner_id,
    }


def _read_structured_attributes(record: Record) -> Mapping[str, Any]:
    if record.fault or len(record.body) > max_input_bytes(current().MAX_BODY_BYTES):
        return {}
    try:
        event = loads(record.body)
    except InvalidValue:
        return {}
    # In plain data, a key such as `subject` has another meaning.
    return event if isinstance(event, dict) and "specversion" in event else {}


def _read_label(name: str, value: object) -> str | None:
    try:
        return clean_reference(name, value)
    except InvalidEvent:
        return None


def _is_unlabeled_cloudevent(subscription: TopicSubscription, value: object) -> bool:
    """Return whether to treat a record as a structured CloudEvent although it lacks that content type.

    In the CloudEvents binding for NATS, a structured event has no headers.
    """
    if not isinstance(value, dict) or "specversion" not in value:
        return False
    # The record looks like a CloudEvent. If the subscription has an `event_type`, the record is still treated
    # as plain data, because endpoints expect that event type. However, a subscription with a
    # `tenant_attribute` always treats the record as a CloudEvent, because only a CloudEvent has attributes.
    return subscription.event_type is None or subscription.tenant_attribute is not None


def _extract_data(event: Mapping[str, Any]) -> relay.Data:
    """Return the data of a structured CloudEvent."""
    content_type = relay.clean_content_type(event.get("datacontenttype"))
    value, encoded = event.get("data"), event.get("data_base64")
    if encoded is None and value is None:
        return _describe_missing_data(event, event.get("datacontenttype"))
    if encoded is None:
        return relay.convert_value(value, content_type)
    if value is not None:
        raise InvalidValue("data_base64", "cannot be combined with data")
    try:
        body = b64decode(encoded, validate=True)
    except TypeError, ValueError:
        raise InvalidValue("data_base64", "is not valid Base64") from None
    return relay.convert_bytes(body, content_type if event.get("datacontenttype") else relay.OCTET_STREAM)


def _describe_missing_data(event: Mapping[str, Any], content_type: object) -> relay.Data:
    definition = get_event_type(name) if isinstance(name := event.get("type"), str) else None
    has_schema = definition is not None and definition.schema is not None
    return relay.describe_missing_data(content_type, has_schema=has_schema)


def _convert_cloudevent(
    subscription: TopicSubscription, event: Mapping[str, Any], data: relay.Data
) -> TopicEvent:
    attributes = {name: value for name, value in event.items() if value is not None}
    for name in _REQUIRED_ATTRIBUTES:
        if not isinstance(attributes.get(name), str) or not attributes[name]:
            raise InvalidValue(name, "is missing or is not a string")
    if attributes["specversion"] != "1.0":
        raise InvalidValue("specversion", "must be 1.0")
    owner, subject = (attributes.get("ownerkind"), attributes.get("ownerid")), attributes.get("subject")
    arguments = {
        "type": attributes["type"],
        "data": data.value,
        "tenant": _get_tenant(subscription, attributes),
        "identity": attributes.get("identityid"),
        "owner": owner if any(owner) else None,
        # The stored subject is truncated, but receivers get the whole subject in the event's attributes.
        "subject": (subject[:MAX_SUBJECT_LENGTH] or None) if isinstance(subject, str) else subject,
        "event_id": topic_event_id(subscription.public_id, attributes["source"], attributes["id"]),
        "environment": subscription.environment,
        "expires_at": _parse_timestamp("expirytime", attributes.get("expirytime")),
    }
    relayed = relay.select_attributes(attributes, internal=[subscription.tenant_attribute])
    return TopicEvent(arguments, relayed | data.attributes, _parse_timestamp("time", attributes.get("time")))


def _get_tenant(subscription: TopicSubscription, event: Mapping[str, Any]) -> Any:
    """Return the event's tenant.

    If the subscription has a `tenant_attribute` and the record lacks that attribute, the record is rejected.
    This prevents a tenant's event from being emitted without a tenant.
    """
    name = subscription.tenant_attribute
    if name is None:
        return subscription.tenant_id
    if not event.get(name):
        raise InvalidRecord(
            RejectionCode.NO_TENANT, name, "is missing; it is required to identify the tenant"
        )
    return event[name]


def _parse_timestamp(name: str, value: object) -> datetime | None:
    if value is None:
        return None
    if not isinstance(value, str):
        raise InvalidValue(name, "must be a timestamp with a time zone, such as 2026-10-01T12:00:00Z")
    try:
        return parse_time(value)
    except InvalidValue as error:
        raise InvalidValue(name, error.message) from None
