"""Record events submitted through the API, enforcing the caller's scope and scoping IDs by tenant."""

from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, replace
from functools import partial
from typing import Any, Final

from django.db import transaction
from django.db.models import Sum
from django.db.models.functions import Length

from .. import conf
from ..actions.access import audit
from ..actions.access.actor import Actor
from ..actions.access.quotas import Quota, charge
from ..core.ids import IdError, tenant_event_id
from ..core.matching import EventAttributes
from ..db.transactions import open_cursor
from ..events import EventRef, emit_many
from ..exceptions import ActionError, InvalidEvent, InvalidRequest, NotFound
from ..models import OutboxEntry
from ..pipeline.fan_out.match import read_subscribers
from ..pipeline.quotas import ROW_BYTES
from ..tenancy import load_partner_id, load_partner_ids
from .legacy_event_ids import find_legacy_ids

# The number of rows and indexes that store an event's labels, in addition to its body.
LABEL_COPIES: Final = 5
# The label size that the fixed charge per row already covers.
INCLUDED_LABEL_BYTES: Final = 200
Names = Mapping[str, str]
# Maps an event's index and a path within the event to the path in the request. An empty path refers to the
# whole event.
PathMapper = Callable[[str, str], str]
PartnerLookup = Callable[[str], str | None]
# Maps `emit()` arguments to API field names for error messages.
FIELD_NAMES: Final[Names] = {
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


def ingest(actor: Actor, values: Mapping[str, Any], names: Names = FIELD_NAMES) -> IngestResult:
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
    actor: Actor, events: Sequence[Mapping[str, Any]], *, path_prefix: str = "", names: Names = FIELD_NAMES
) -> IngestResult:
    """Record several events atomically. Errors are those of `ingest()`, with the event's index.

    Args:
        path_prefix: The path of the list in the request, such as `events/`.
    """
    return _ingest(
        actor, events, lambda index, path: f"{path_prefix}{index}/{_rename_path(path, names)}".rstrip("/")
    )


def resolve_tenant(actor: Actor, requested: str | None, partner: PartnerLookup | None = None) -> str | None:
    """Return the tenant ID for an event that the caller submits.

    Args:
        partner: A function that returns a tenant's partner. By default, the database is queried.

    Raises:
        InvalidRequest: A partner did not specify a tenant.
        NotFound: The tenant is outside the caller's scope (`tenant_not_found`).
    """
    if actor.scope == "platform":
        return requested
    if actor.scope == "partner":
        if requested is None:
            raise InvalidRequest([("tenant_id", "is required: specify one of the partner's tenants")])
        look_up = partner or partial(load_partner_id, conf.current().DATABASE)
        own = look_up(requested) == actor.scope_id
    else:
        own = requested in (None, actor.scope_id)
    if not own or actor.scope_id is None:
        raise NotFound("there is no such tenant", code="tenant_not_found")
    return requested or actor.scope_id


def resolve_environment(actor: Actor, requested: str | None) -> str:
    """Return the event's environment. Raise InvalidRequest if it differs from the caller's."""
    if requested is not None and actor.environment not in (None, requested):
        raise InvalidRequest([("environment", f"must be {actor.environment} to match the API key")])
    return requested or actor.environment or "live"


@contextmanager
def rename_error_paths(name: Callable[[str], str]) -> Iterator[None]:
    """Re-raise errors with the request's field names. `name` converts each internal path."""
    try:
        yield
    except InvalidEvent as error:
        raise type(error)(name(error.path.lstrip("/")), error.message) from None
    except InvalidRequest as error:
        errors = [(name(path), message) for path, message in error.errors]
        raise InvalidRequest(errors, code=error.code, fix=error.fix) from None
    except ActionError as error:
        prefix = name("")
        message = f"{prefix}: {error.message}" if prefix else error.message
        raise type(error)(message, code=error.code, fix=error.fix) from None


def _ingest(actor: Actor, events: Sequence[Mapping[str, Any]], name: PathMapper) -> IngestResult:
    tenant = partial(resolve_tenant, actor, partner=_load_partners(actor, events).get)
    items = []
    for index, values in enumerate(events):
        with rename_error_paths(partial(name, str(index))):
            items.append(_build_emit_arguments(actor, values, tenant))
    requested_ids = [values.get("event_id") for values in events]
    for index, event_id in find_legacy_ids(items, requested_ids, is_partner=actor.scope == "partner").items():
        items[index]["event_id"] = event_id
    # Count before taking any locks, because the caller may have many endpoints.
    deliveries = [] if actor.scope == "platform" else _count_deliveries(actor, items)
    with transaction.atomic(using=conf.current().DATABASE):
        with rename_error_paths(lambda path: name(*path.partition("/")[::2])):
            refs = emit_many(items, using=conf.current().DATABASE)
        quota = (
            None
            if actor.scope == "platform"
            else charge(actor, _calculate_storage_bytes(refs, items, deliveries))
        )
        if actor.kind == "staff":
            tenants, ids = {item["tenant"] for item in items}, [ref.id for ref in refs if ref.created]
            tenant_id = tenants.pop() if len(tenants) == 1 else None
            audit.record(actor, "events.created", tenant_id, details={"event_ids": ids})
    return IngestResult(refs, quota)


def _calculate_storage_bytes(
    refs: Sequence[EventRef], items: Sequence[Mapping[str, Any]], deliveries: Sequence[int]
) -> int:
    """Return the bytes to charge to the storage quota.

    A duplicate event costs one row, for its stored response. The first event of a sequence owner is also
    charged for the counter row, which is kept permanently.
    """
    created = [index for index, ref in enumerate(refs) if ref.created]
    if not created:
        return ROW_BYTES * len(refs)
    entries = OutboxEntry.objects.using(conf.current().DATABASE)
    new_entries = entries.filter(event_id__in=[refs[index].id for index in created])
    size = new_entries.aggregate(size=Sum(Length("body")))["size"] or 0
    rows = len(refs) + sum((refs[index].sequence == 1) + deliveries[index] for index in created)
    return (
        ROW_BYTES * rows
        + size
        + LABEL_COPIES * sum(_count_extra_label_bytes(items[index]) for index in created)
    )


def _count_extra_label_bytes(item: Mapping[str, Any]) -> int:
    """Return the size of the event's labels in excess of `INCLUDED_LABEL_BYTES`."""
    labels = "".join(str(item[name] or "") for name in ("type", "identity", "owner", "subject", "channels"))
    return max(0, len(labels.encode("utf-8", "replace")) - INCLUDED_LABEL_BYTES)


def _count_deliveries(actor: Actor, items: Sequence[Mapping[str, Any]]) -> list[int]:
    """Count the matching endpoints for each event, excluding endpoints above the caller's scope."""
    alias, own = conf.current().DATABASE, str(actor.scope_id)
    is_partner = actor.scope == "partner"
    partner_id = own if is_partner else load_partner_id(alias, own)
    tenants = {item["tenant"] for item in items}
    identities = {item["identity"] for item in items if item["identity"] is not None}
    with open_cursor(alias) as tx:
        found = read_subscribers(tx, tenants, [own] if is_partner else [], identities=identities)
    subscribers = replace(found, platform=[])
    return [len(subscribers.find_matching(_build_event_facts(item, partner_id))) for item in items]


def _build_event_facts(item: Mapping[str, Any], partner_id: str | None) -> EventAttributes:
    return EventAttributes(
        type=item["type"],
        tenant_id=item["tenant"],
        partner_id=partner_id,
        identity_id=item["identity"],
        channels=tuple(item["channels"] or ()),
        environment=item["environment"],
    )


def _load_partners(actor: Actor, events: Sequence[Mapping[str, Any]]) -> Mapping[str, str]:
    """Load the partners of the events' tenants in one query. Only partner callers need them."""
    if actor.scope != "partner":
        return {}
    tenant_ids = {values["tenant_id"] for values in events if values.get("tenant_id") is not None}
    with open_cursor(conf.current().DATABASE) as tx:
        return load_partner_ids(tx, tenant_ids)


def _build_emit_arguments(
    actor: Actor, values: Mapping[str, Any], tenant: Callable[[str | None], str | None]
) -> dict[str, Any]:
    """Return the keyword arguments for `emit()`."""
    tenant_id, owner = tenant(values.get("tenant_id")), values.get("owner")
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
        "environment": environment,
    }


def _scope_event_id(
    actor: Actor, tenant_id: str | None, environment: str, requested: str | None
) -> str | None:
    if requested is None:
        return None
    partner = actor.scope_id if actor.scope == "partner" else None
    try:
        return tenant_event_id(tenant_id, requested, partner=partner, environment=environment)
    except IdError as error:
        raise InvalidRequest([("event_id", str(error))]) from None


def _rename_path(path: str, names: Names) -> str:
    first, *rest = path.split("/")
    return "/".join([names.get(first, first), *rest])
