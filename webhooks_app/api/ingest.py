"""Record events that are submitted through the API.

A caller can record events only for tenants in its scope. The `event_id` that a caller chooses is combined
with the tenant, so that the IDs of two tenants cannot collide.
"""

from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, replace
from functools import partial
from typing import Any, Final

from django.db import connections, transaction
from django.db.models import IntegerField, Sum
from django.db.models.expressions import RawSQL

from .. import conf
from ..actions.access import audit
from ..actions.access.actor import Actor
from ..actions.access.quotas import Quota, charge
from ..actions.deliveries.event_scope import get_creator_key, select_displaced
from ..context import get_event_context
from ..core.events.context import measure_context
from ..core.ids import IdError, alternate_event_id, tenant_event_id
from ..core.matching.subscriptions import EventAttributes
from ..db.dialect import get_dialect
from ..db.tenancy import load_partner_id, load_partner_ids
from ..db.transactions import open_cursor
from ..events import EventRef, prepare_many, record_drafts
from ..exceptions import ActionError, InvalidEvent, InvalidRequest, NotFound
from ..models import OutboxEntry
from ..pipeline.emitting.emit import Draft
from ..pipeline.emitting.quotas import ROW_BYTES
from ..pipeline.fan_out.match import read_subscribers

# An event's labels are its type, identity, sequence owner, subject and channels. This is the number of rows
# and indexes that store a copy of the labels, in addition to the copy in the event's body.
LABEL_COPIES: Final = 5
# The storage quota is charged ROW_BYTES for each row. That charge already covers labels up to this size.
INCLUDED_LABEL_BYTES: Final = 200
# Maps the name of an `emit()` argument to the name that the request uses.
FieldNames = Mapping[str, str]
# Maps an event's index and a path within the event to the path in the request. An empty path refers to the
# whole event.
PathMapper = Callable[[str, str], str]
# Takes a tenant ID, and returns the ID of that tenant's partner, if it has one.
PartnerLookup = Callable[[str], str | None]
# Maps `emit()` arguments to API field names for error messages.
FIELD_NAMES: Final[FieldNames] = {
    "tenant": "tenant_id",
    "identity": "identity_id",
    "owner kind": "owner/kind",
    "owner id": "owner/id",
}


@dataclass(frozen=True, slots=True)
class IngestResult:
    """The recorded events in request order, and the caller's remaining storage quota, if it has one."""

    refs: list[EventRef]
    quota: Quota | None


def ingest(actor: Actor, values: Mapping[str, Any], names: FieldNames = FIELD_NAMES) -> IngestResult:
    """Record one event for a tenant in the caller's scope. Platform callers can omit the tenant.

    Args:
        names: Maps internal names to the request's field names for error messages.

    Raises:
        InvalidRequest, InvalidEvent: A value is invalid.
        NotFound: The tenant is outside the caller's scope (`tenant_not_found`).
        QuotaExceeded: The caller has exceeded its storage quota.
    """
    return _ingest(actor, [values], lambda _, path: _rename_path(path, names))


def ingest_many(
    actor: Actor,
    events: Sequence[Mapping[str, Any]],
    *,
    path_prefix: str = "",
    names: FieldNames = FIELD_NAMES,
) -> IngestResult:
    """Record several events atomically.

    The errors are the same as in `ingest()`, except that each error's path includes the event's index.

    Args:
        path_prefix: The path of the list in the request, such as `events/`.
    """
    return _ingest(
        actor, events, lambda index, path: f"{path_prefix}{index}/{_rename_path(path, names)}".rstrip("/")
    )


def resolve_tenant(
    actor: Actor, requested_id: str | None, find_partner: PartnerLookup | None = None
) -> str | None:
    """Return the tenant ID for an event that the caller submits.

    Args:
        find_partner: Returns the ID of a tenant's partner. By default, the database is queried.

    Raises:
        InvalidRequest: A partner did not specify a tenant.
        NotFound: The tenant is outside the caller's scope (`tenant_not_found`).
    """
    if actor.scope == "platform":
        return requested_id
    if actor.scope == "partner":
        if requested_id is None:
            raise InvalidRequest([("tenant_id", "is required: specify one of the partner's tenants")])
        look_up = find_partner or load_partner_id
        is_in_scope = look_up(requested_id) == actor.scope_id
    else:
        is_in_scope = requested_id in (None, actor.scope_id)
    if not is_in_scope or actor.scope_id is None:
        raise NotFound("there is no such tenant", code="tenant_not_found")
    return requested_id or actor.scope_id


def resolve_environment(actor: Actor, requested: str | None) -> str:
    """Return the event's environment. Raise InvalidRequest if it differs from the caller's."""
    if requested is not None and actor.environment not in (None, requested):
        raise InvalidRequest([("environment", f"must be {actor.environment} to match the API key")])
    return requested or actor.environment or "live"


@contextmanager
def rename_error_paths(convert_path: Callable[[str], str]) -> Iterator[None]:
    """Re-raise errors with the request's field names. `convert_path` converts each internal path."""
    try:
        yield
    except InvalidEvent as error:
        raise type(error)(convert_path(error.path.lstrip("/")), error.message) from None
    except InvalidRequest as error:
        errors = [(convert_path(path), message) for path, message in error.errors]
        raise InvalidRequest(errors, code=error.code, fix=error.fix) from None
    except ActionError as error:
        prefix = convert_path("")
        message = f"{prefix}: {error.message}" if prefix else error.message
        raise type(error)(message, code=error.code, fix=error.fix) from None


def _ingest(actor: Actor, events: Sequence[Mapping[str, Any]], to_request_path: PathMapper) -> IngestResult:
    resolve_tenant_id = partial(resolve_tenant, actor, find_partner=_load_partners(actor, events).get)
    emit_arguments = []
    for index, values in enumerate(events):
        with rename_error_paths(partial(to_request_path, str(index))):
            emit_arguments.append(_build_emit_arguments(actor, values, resolve_tenant_id))
    # Each delivery is charged to the storage quota. Count the deliveries before taking any locks, because
    # counting is slow if the caller has many endpoints.
    delivery_counts = [] if actor.scope == "platform" else _count_deliveries(actor, emit_arguments)
    alias = conf.current().DATABASE

    def rename_path(path: str) -> str:
        index, _, remainder = path.partition("/")  # Such as "3/tenant".
        return to_request_path(index, remainder)

    with rename_error_paths(rename_path):
        drafts = prepare_many(emit_arguments, alias)
    for index, (draft, values) in enumerate(zip(drafts, events, strict=True)):
        draft.row_key = get_creator_key(actor)
        with rename_error_paths(partial(to_request_path, str(index))):
            draft.context = get_event_context(values.get("context") or {})
    while True:
        with transaction.atomic(using=alias):
            try:
                with rename_error_paths(rename_path):
                    refs = record_drafts(drafts, alias) if drafts else []
            except InvalidEvent:
                # A tenant must not be able to fail the platform's request by using its ID for another type.
                with_ids = [(draft.event_id, draft) for draft in drafts if draft.event_id]
                if actor.scope == "platform" and _replace_taken_ids(with_ids):
                    continue
                raise
            duplicates = [(ref.id, draft) for ref, draft in zip(refs, drafts, strict=True) if not ref.created]
            if actor.scope == "platform" and _replace_taken_ids(duplicates):
                # All events are written again, so that their sequence numbers keep the request's order.
                transaction.set_rollback(True, using=alias)
                continue
            quota = None
            if actor.scope != "platform":
                quota = charge(actor, _calculate_storage_bytes(refs, drafts, emit_arguments, delivery_counts))
            _audit_staff_events(actor, drafts, refs)
        return IngestResult(refs, quota)


def _replace_taken_ids(duplicates: Sequence[tuple[str, Draft]]) -> bool:
    """Give an alternate ID to each draft whose ID a tenant has taken, and return whether there are any."""
    displaced = select_displaced(duplicates)
    for draft in displaced:
        draft.event_id = alternate_event_id(str(draft.event_id), draft.tenant_id, draft.environment)
    return bool(displaced)


def _audit_staff_events(actor: Actor, drafts: Sequence[Draft], refs: Sequence[EventRef]) -> None:
    if actor.kind == "staff":
        tenant_ids = {draft.tenant_id for draft in drafts}
        created_ids = [ref.id for ref in refs if ref.created]
        tenant_id = tenant_ids.pop() if len(tenant_ids) == 1 else None
        audit.record(actor, "events.created", tenant_id, details={"event_ids": created_ids})


def _calculate_storage_bytes(
    refs: Sequence[EventRef],
    drafts: Sequence[Draft],
    emit_arguments: Sequence[Mapping[str, Any]],
    delivery_counts: Sequence[int],
) -> int:
    """Return the bytes to charge to the storage quota.

    A new event is charged for its row, its uncompressed body, its labels and one row per delivery. A
    duplicate event is charged for one row, which covers the stored response. The first event of a sequence
    owner (the `owner` argument of `emit()`) is also charged for the counter row, which is kept permanently.
    """
    created_indexes = [index for index, ref in enumerate(refs) if ref.created]
    if not created_indexes:
        return ROW_BYTES * len(refs)
    new_entries = OutboxEntry.objects.filter(event_id__in=[refs[index].id for index in created_indexes])
    size_sql = get_dialect(connections[new_entries.db]).envelope_size_sql("body")
    size = RawSQL(size_sql, (), output_field=IntegerField())  # noqa: S611
    body_bytes = new_entries.aggregate(total=Sum(size))["total"] or 0
    row_count = len(refs) + sum(
        (refs[index].sequence == 1) + delivery_counts[index] for index in created_indexes
    )
    return (
        ROW_BYTES * row_count
        + body_bytes
        + sum(measure_context(drafts[index].context) for index in created_indexes)
        + LABEL_COPIES * sum(_count_extra_label_bytes(emit_arguments[index]) for index in created_indexes)
    )


def _count_extra_label_bytes(arguments: Mapping[str, Any]) -> int:
    """Return the size of the event's labels in excess of `INCLUDED_LABEL_BYTES`."""
    labels = "".join(
        str(arguments[name] or "") for name in ("type", "identity", "owner", "subject", "channels")
    )
    return max(0, len(labels.encode("utf-8", "replace")) - INCLUDED_LABEL_BYTES)


def _count_deliveries(actor: Actor, emit_arguments: Sequence[Mapping[str, Any]]) -> list[int]:
    """Count the endpoints that match each event, for the storage quota.

    Platform endpoints are not counted. If the caller is a tenant, its partner's endpoints are not counted
    either.
    """
    scope_id = str(actor.scope_id)
    is_partner = actor.scope == "partner"
    partner_id = scope_id if is_partner else load_partner_id(scope_id)
    tenant_ids = {arguments["tenant"] for arguments in emit_arguments}
    identities = {arguments["identity"] for arguments in emit_arguments if arguments["identity"] is not None}
    with open_cursor() as tx:
        all_subscribers = read_subscribers(
            tx, tenant_ids, [scope_id] if is_partner else [], identities=identities
        )
    subscribers = replace(all_subscribers, platform=[])
    return [
        len(subscribers.find_matching(_build_event_attributes(arguments, partner_id)))
        for arguments in emit_arguments
    ]


def _build_event_attributes(arguments: Mapping[str, Any], partner_id: str | None) -> EventAttributes:
    return EventAttributes(
        type=arguments["type"],
        tenant_id=arguments["tenant"],
        partner_id=partner_id,
        identity_id=arguments["identity"],
        channels=tuple(arguments["channels"] or ()),
        environment=arguments["environment"],
    )


def _load_partners(actor: Actor, events: Sequence[Mapping[str, Any]]) -> Mapping[str, str]:
    """Load the partners of the events' tenants in one query. Only partner callers need them."""
    if actor.scope != "partner":
        return {}
    tenant_ids = {values["tenant_id"] for values in events if values.get("tenant_id") is not None}
    with open_cursor(conf.current().DATABASE) as tx:
        return load_partner_ids(tx, tenant_ids)


def _build_emit_arguments(
    actor: Actor, values: Mapping[str, Any], resolve_tenant_id: Callable[[str | None], str | None]
) -> dict[str, Any]:
    """Return the keyword arguments for `emit()`."""
    tenant_id, owner = resolve_tenant_id(values.get("tenant_id")), values.get("owner")
    environment = resolve_environment(actor, values.get("environment"))
    return {
        "type": values["type"],
        "data": values["data"],
        "tenant": tenant_id,
        "identity": values.get("identity_id"),
        "channels": values.get("channels"),
        "owner": (owner["kind"], owner["id"]) if owner else None,
        "subject": values.get("subject"),
        "event_id": _scope_event_id(actor, tenant_id, environment, values.get("event_id")),
        "occurred_at": values.get("occurred_at"),
        "expires_at": values.get("expires_at"),
        "deliver_at": values.get("deliver_at"),
        "environment": environment,
    }


def _scope_event_id(
    actor: Actor, tenant_id: str | None, environment: str, requested: str | None
) -> str | None:
    """Derive the public event ID from the caller's `event_id`. Return None if the caller sent no ID."""
    if requested is None:
        return None
    partner = actor.scope_id if actor.scope == "partner" else None
    try:
        return tenant_event_id(tenant_id, requested, partner=partner, environment=environment)
    except IdError as error:
        raise InvalidRequest([("event_id", str(error))]) from None


def _rename_path(path: str, names: FieldNames) -> str:
    first, *rest = path.split("/")
    return "/".join([names.get(first, first), *rest])
