"""Validate the arguments of `emit()`, except for `data`, and build a draft from them."""

import logging
import math
from collections.abc import Mapping, Set
from datetime import UTC, datetime, timedelta
from typing import Any

from django.db.models import Model, QuerySet
from django.utils.functional import Promise

from ...core.ids import IdError, check_event_id, describe_ambiguous_id, stringify_id, to_plain_text
from ...core.matching.channels import clean_channels, join_channels
from ...core.matching.subscriptions import EVENT_TYPE, EVENT_TYPE_RULE, RESERVED_TYPE_PREFIX
from ...core.text.trimming import trim
from ...core.validation import InvalidValue
from ...db.tenancy import MIN_RETENTION, RetentionLookup
from ...event_types.sources import get_schema_class
from ...exceptions import InvalidEvent
from ...runtime.logs import LogLimiter
from .deduplication import EventKey
from .emit import Draft
from .sequences import equivalent_kinds

logger = logging.getLogger("webhooks_app.pipeline")

# Each process logs each warning once.
_warnings = LogLimiter(seconds=math.inf)

ENVIRONMENTS = ("live", "test")
MAX_FUTURE_OFFSET = timedelta(hours=1)
MAX_SUBJECT_LENGTH = 256
_MAX_LENGTHS = {
    "tenant": 128,
    "identity": 128,
    "owner kind": 64,
    "owner id": 128,
    "subject": MAX_SUBJECT_LENGTH,
}


def build_draft(values: Mapping[str, Any], days: RetentionLookup, now: datetime, *, path: str = "") -> Draft:
    """Validate the arguments for one event and return its draft.

    Args:
        days: returns a tenant's retention period in days. It is not called for an event that occurred within
            the last day, because no retention period is shorter.
        path: the event's position in a list, as a prefix for error paths.

    Raises:
        InvalidEvent: an argument is invalid. The error names it.
    """
    try:
        return _build_draft(values, days, now, path)
    except InvalidEvent as error:
        raise InvalidEvent(f"{path}/{error.path}" if path else error.path, error.message) from None


def _build_draft(values: Mapping[str, Any], days: RetentionLookup, now: datetime, path: str) -> Draft:
    owner = values.get("owner")
    owner_model = owner._meta.concrete_model if isinstance(owner, Model) else None
    draft = Draft(
        path=path,
        type=_clean_type(values["type"]),
        data=values["data"],
        schema_class=get_schema_class(values["data"]),
        tenant_id=(tenant_id := clean_tenant(values.get("tenant"))),
        identity_id=clean_reference("identity", values.get("identity")),
        owner=_clean_owner(owner),
        owner_kinds=equivalent_kinds(owner_model) if owner_model else (),
        owner_app=owner_model._meta.app_label if owner_model else None,
        subject=_clean_subject(values.get("subject")),
        channels=_clean_channels(values.get("channels")),
        event_id=_clean_event_id(values.get("event_id")),
        occurred_at=_clean_occurred_at(values.get("occurred_at"), tenant_id, days, now),
        expires_at=_clean_expires_at(values.get("expires_at"), now),
        environment=_clean_environment(values.get("environment", "live")),
    )
    if (deliver_at := values.get("deliver_at")) is not None:
        draft.deliver_at = _clean_deliver_at(deliver_at, draft, days, now)
    return draft


def build_event_key(event_id: object, tenant: object, environment: object) -> EventKey:
    """Validate the arguments that identify an event. Raise InvalidEvent if one is invalid."""
    cleaned_id = _clean_event_id(event_id)
    if cleaned_id is None:
        raise InvalidEvent("event_id", "is required")
    return EventKey(cleaned_id, clean_tenant(tenant), _clean_environment(environment))


def _clean_type(value: object) -> str:
    if not isinstance(value, str) or len(value) > 128 or not EVENT_TYPE.fullmatch(value):
        raise InvalidEvent("type", EVENT_TYPE_RULE)
    if value.startswith(RESERVED_TYPE_PREFIX):
        raise InvalidEvent("type", "must not start with 'webhook.', which is reserved for operational events")
    return to_plain_text(value)


def clean_tenant(value: object) -> str | None:
    """Return the ID that events store for the `tenant` argument."""
    return clean_reference("tenant", value)


def _clean_subject(value: object) -> str | None:
    return clean_reference("subject", str(value) if isinstance(value, Promise) else value)


def clean_reference(name: str, value: object) -> str | None:
    """Convert a string, a number, a UUID or a saved model instance to a validated ID string."""
    if value is None:
        return None
    if problem := describe_ambiguous_reference(value):
        raise InvalidEvent(name, problem)
    value = _get_saved_pk(name, value) if isinstance(value, Model) else stringify_id(value)
    limit = _MAX_LENGTHS[name]
    if not isinstance(value, str) or not 0 < len(value) <= limit:
        message = f"must be a string of 1 to {limit} characters, a number, a UUID or a saved model instance"
        raise InvalidEvent(name, message)
    if "\x00" in value or not _is_encodable(value):
        raise InvalidEvent(name, "must not contain NUL or an unpaired surrogate")
    # IDs are not trimmed, because existing endpoints can be registered under the untrimmed value.
    if name in ("tenant", "identity") and trim(value) != value and _warnings.allow(f"{name}={value}"):
        logger.warning(
            "The %s ID %a starts or ends with whitespace or an invisible character. "
            "Endpoints registered for %a will not receive its events.",
            *(name, value, trim(value)),
        )
    return value


def describe_ambiguous_reference(value: object) -> str | None:
    """Return why an ID, or the primary key of a model instance, is ambiguous. Return None if it is not."""
    if isinstance(value, Model):
        return describe_ambiguous_id(value.pk, is_primary_key=True)
    return describe_ambiguous_id(value)


def _clean_channels(value: object) -> str | None:
    if value is None:
        return None
    try:
        return join_channels(clean_channels(resolve_channels(value)))
    except InvalidValue as error:
        raise InvalidEvent(error.path, error.message) from None


def resolve_channels(value: object) -> object:
    """Convert a queryset to a list, and saved model instances to their IDs. It can raise InvalidEvent."""
    if isinstance(value, Model):
        value = [value]
    elif isinstance(value, Set):
        value = sorted(value, key=str)
    if not isinstance(value, list | tuple | QuerySet):
        return value
    for item in value:
        if problem := describe_ambiguous_reference(item):
            raise InvalidEvent("channels", problem)
    return [_get_saved_pk("channels", item) if isinstance(item, Model) else item for item in value]


def _get_saved_pk(name: str, instance: Model) -> str:
    if instance.pk is None or instance._state.adding:
        raise InvalidEvent(name, "is a model instance that is not saved yet; save it first")
    return str(instance.pk)


def _is_encodable(text: str) -> bool:
    try:
        text.encode()
    except UnicodeEncodeError:
        return False
    return True


def _clean_owner(value: object) -> tuple[str, str] | None:
    if value is None:
        return None
    if isinstance(value, Model):
        return str((value._meta.concrete_model or value)._meta.model_name), _get_saved_pk("owner", value)
    if not isinstance(value, tuple | list) or len(value) != 2:
        raise InvalidEvent("owner", "must be a pair (kind, id) or a saved model instance")
    kind, owner_id = clean_reference("owner kind", value[0]), clean_reference("owner id", value[1])
    if kind is None or owner_id is None:
        raise InvalidEvent("owner", "must be a pair (kind, id) in which neither value is None")
    return kind, owner_id


def _clean_event_id(value: object) -> str | None:
    if value is None:
        return None
    value = stringify_id(value)
    try:
        check_event_id(value)  # type: ignore[arg-type]
    except IdError as error:
        raise InvalidEvent("event_id", str(error)) from None
    return str(value)


def _clean_occurred_at(
    value: object, tenant_id: str | None, days: RetentionLookup, now: datetime
) -> datetime:
    if value is None:
        return now
    timestamp = _require_aware("occurred_at", value)
    if now - MIN_RETENTION < timestamp <= now + MAX_FUTURE_OFFSET:
        return timestamp
    retention_days = days(tenant_id)
    if not now - timedelta(days=retention_days) < timestamp <= now + MAX_FUTURE_OFFSET:
        raise InvalidEvent(
            "occurred_at", f"must be at most {retention_days} days in the past and 1 hour in the future"
        )
    return timestamp


def _clean_expires_at(value: object, now: datetime) -> datetime | None:
    if value is None:
        return None
    timestamp = _require_aware("expires_at", value)
    if timestamp <= now:
        raise InvalidEvent("expires_at", "must be in the future")
    return timestamp


def _clean_deliver_at(value: object, draft: Draft, days: RetentionLookup, now: datetime) -> datetime | None:
    """Return None for a time that has passed. Rejecting it would make a repeated call fail."""
    timestamp = _require_aware("deliver_at", value)
    if timestamp <= now:
        return None
    if draft.expires_at is not None and draft.expires_at <= timestamp:
        raise InvalidEvent("expires_at", "must be after deliver_at")
    delay = timestamp - draft.occurred_at.astimezone(UTC)
    if delay < MIN_RETENTION:
        return timestamp
    # Partner and platform endpoints have the default period, even for a tenant with a longer one.
    retention_days = min(days(draft.tenant_id), days(None))
    if delay >= timedelta(days=retention_days):
        raise InvalidEvent(
            "deliver_at",
            f"must be less than {retention_days} days after the event occurred, because the event cannot be "
            "sent after its retention period or RETENTION_DAYS",
        )
    return timestamp


def _require_aware(name: str, value: object) -> datetime:
    if not isinstance(value, datetime) or value.utcoffset() is None:
        raise InvalidEvent(name, "must be a datetime with a time zone")
    return value


def _clean_environment(value: object) -> str:
    if value not in ENVIRONMENTS:
        raise InvalidEvent("environment", f"must be one of {', '.join(ENVIRONMENTS)}")
    return str(stringify_id(value))
