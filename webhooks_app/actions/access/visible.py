"""Restrict queries to an actor's scope, and check which events the actor may read.

Looking up an object outside the scope raises the same NotFound error as looking up an object that does not
exist. A sensitive event type is an event type that was registered with a `permission`.
"""

from collections.abc import Collection, Iterable
from itertools import islice
from typing import Any, Final
from uuid import UUID

from django.db.models import Exists, OuterRef, Q, QuerySet

from ...core.ids import EVENT_ID, parse_delivery_id, parse_id
from ...core.states import PENDING
from ...db.tenancy import load_tenant_ids
from ...event_types import EventType, event_types, get_required_permissions
from ...event_types.connected import list_offered_types
from ...exceptions import NotFound, PermissionDenied
from ...models import ApiKey, Attempt, AuditEntry, Delivery, Endpoint, Event, Job
from .actor import VIEW_EVENT, Actor, find_missing_permissions, require_django_permissions

# What each error code says is missing.
_OBJECT_NAMES: Final = {
    "api_key_not_found": "API key",
    "attempt_not_found": "attempt",
    "delivery_not_found": "delivery",
    "event_not_found": "event",
    "job_not_found": "job",
    "route_not_found": "route",
    "subscription_not_found": "subscription",
    "webhook_not_found": "endpoint",
}


def not_found(code: str) -> NotFound:
    """Return the NotFound error for a code such as `webhook_not_found`."""
    return NotFound(f"there is no such {_OBJECT_NAMES[code]}", code=code)


def visible_endpoints(actor: Actor, *, with_deleted: bool = False) -> QuerySet[Endpoint]:
    """Return the actor's endpoints, by default without deleted ones. A partner also sees its tenants'."""
    rows = Endpoint.objects.filter(_build_scope_filter(actor), Q() if with_deleted else Q(deleted_at=None))
    return rows if actor.environment is None else rows.filter(environment=actor.environment)


def visible_events(actor: Actor) -> QuerySet[Event]:
    """Return the events in the actor's scope and environment."""
    rows = Event.objects.filter(_build_owner_filter(actor))
    return rows if actor.environment is None else rows.filter(environment=actor.environment)


def visible_deliveries(actor: Actor) -> QuerySet[Delivery]:
    """Return the deliveries of the endpoints the actor can see."""
    return Delivery.objects.filter(endpoint__in=visible_endpoints(actor))


def visible_attempts(actor: Actor) -> QuerySet[Attempt]:
    """Return the attempts of the endpoints the actor can see, including those of test events."""
    return Attempt.objects.filter(endpoint__in=visible_endpoints(actor))


def visible_audit(actor: Actor) -> QuerySet[AuditEntry]:
    """Return the audit entries in the actor's scope.

    If the actor is restricted to one environment (`live` or `test`), entries about the endpoints, jobs and
    API keys of the other environment are excluded.
    """
    rows = AuditEntry.objects.filter(_build_scope_filter(actor))
    if actor.environment is None:
        return rows
    for model in (Endpoint, Job, ApiKey):
        targets = model.objects.filter(public_id=OuterRef("target_id"))
        hidden = targets.filter(environment__isnull=False).exclude(environment=actor.environment)
        rows = rows.exclude(Exists(hidden))
    return rows


# A list is built by merging one index scan for each tenant, partner or endpoint. With more of them than this,
# a single scan of all rows is cheaper.
MAX_MERGED_OWNERS: Final = 200


def get_visible_owners(actor: Actor) -> dict[str, Collection[Any]]:
    """Map `tenant_id` and `partner_id` to the IDs in the actor's scope.

    Return an empty dict for the platform, or if there are more than MAX_MERGED_OWNERS IDs.
    """
    if actor.scope_id is None:
        return {}
    owners: dict[str, Collection[Any]] = {f"{actor.scope}_id": [actor.scope_id]}
    if actor.scope == "partner":
        owners["tenant_id"] = list(islice(load_tenant_ids(actor.scope_id), MAX_MERGED_OWNERS))
    return owners if sum(map(len, owners.values())) <= MAX_MERGED_OWNERS else {}


def visible_jobs(actor: Actor) -> QuerySet[Job]:
    """Return the jobs in the actor's scope and environment.

    Platform actors also see jobs that cover both environments, such as erasures.
    """
    rows = Job.objects.filter(_build_scope_filter(actor))
    if actor.environment is None:
        return rows
    in_environment = Q(environment=actor.environment)
    if actor.scope == "platform":
        return rows.filter(in_environment | Q(environment__isnull=True))
    return rows.filter(in_environment)


def visible_api_keys(actor: Actor) -> QuerySet[ApiKey]:
    """Return all API keys for an operator, and none for other actors."""
    rows = ApiKey.objects.all()
    return rows.all() if actor.is_operator else rows.none()


def get_endpoint(actor: Actor, public_id: str, **annotations: Exists) -> Endpoint:
    """Return the endpoint with its state and any annotations. Raises NotFound (`webhook_not_found`)."""
    rows = visible_endpoints(actor).select_related("state").annotate(**annotations)
    return _get_or_raise(rows, "webhook_not_found", public_id)


def get_endpoint_without_state(actor: Actor, public_id: str) -> Endpoint:
    """Return the endpoint like `get_endpoint()`, with a query that takes half as long."""
    return _get_or_raise(visible_endpoints(actor), "webhook_not_found", public_id)


def get_event(actor: Actor, public_id: str) -> Event:
    """Return the event. Raises NotFound (`event_not_found`)."""
    return _get_or_raise(visible_events(actor), "event_not_found", public_id)


def get_delivery(actor: Actor, public_id: str) -> Delivery:
    """Return the delivery with its endpoint and event. Raises NotFound (`delivery_not_found`)."""
    rows = visible_deliveries(actor).select_related("endpoint", "event")
    return _get_or_raise(rows, "delivery_not_found", public_id, pk=parse_delivery_id(public_id))


def get_attempt(actor: Actor, public_id: str) -> Attempt:
    """Return the attempt with its endpoint and delivery. Raises NotFound (`attempt_not_found`)."""
    value = parse_id("att", public_id)
    rows = visible_attempts(actor).select_related("endpoint", "delivery")
    return _get_or_raise(rows, "attempt_not_found", public_id, pk=None if value is None else UUID(int=value))


def get_job(actor: Actor, public_id: str) -> Job:
    """Return the job with its endpoint. Raises NotFound (`job_not_found`)."""
    return _get_or_raise(visible_jobs(actor).select_related("endpoint"), "job_not_found", public_id)


def get_api_key(actor: Actor, public_id: str) -> ApiKey:
    """Return the key. Raises NotFound (`api_key_not_found`)."""
    return _get_or_raise(visible_api_keys(actor), "api_key_not_found", public_id)


def _get_or_raise[Row: (Endpoint, Event, Delivery, Attempt, Job, ApiKey)](
    rows: QuerySet[Row], code: str, public_id: str, **pk_lookup: object
) -> Row:
    """Return the object with this public ID, or raise NotFound with `code`.

    For a model without a `public_id` column, pass the primary key that the ID encodes as `pk`.
    """
    # Reject malformed IDs without a query, because a NUL character or an unpaired surrogate would cause a
    # database error. The pattern for event IDs also matches every other kind of public ID.
    is_well_formed = EVENT_ID.fullmatch(public_id)
    matches = rows.filter(**(pk_lookup or {"public_id": public_id})) if is_well_formed else ()
    found = next(iter(matches), None)
    if found is None or found.public_id != public_id:
        raise not_found(code)
    return found


def _build_owner_filter(actor: Actor) -> Q:
    """Return the scope filter for models that store both the tenant and its partner."""
    if actor.scope == "platform":
        return Q()
    return Q(**{f"{actor.scope}_id": actor.scope_id})


def _build_scope_filter(actor: Actor) -> Q:
    """Return the scope filter for models that store either a tenant or a partner.

    For a partner, the filter also matches the rows of the partner's current tenants.
    """
    owner_filter = _build_owner_filter(actor)
    if actor.scope == "partner" and actor.scope_id:
        return owner_filter | Q(tenant_id__in=load_tenant_ids(actor.scope_id))
    return owner_filter


def require_event_access(actor: Actor, patterns: Collection[str]) -> None:
    """Raise PermissionDenied unless the actor may read all events that match these patterns.

    Call this for changes that can expose events to a new reader:

    - Creating an endpoint.
    - Changing its URL, headers or secret. Headers are included because they can select the recipient on a
      host that several customers share.
    - Widening its filters.
    - Enabling an endpoint that the tenant's former partner configured.

    Removing event types, pausing and editing the description need no check.
    """
    require_django_permissions(actor, {VIEW_EVENT})
    require_event_type_permissions(actor, patterns)


def require_event_type_permissions(actor: Actor, patterns: Collection[str]) -> None:
    """Raise PermissionDenied if the patterns match a sensitive event type that the actor may not read.

    Operators always pass. The check also applies to resending events and to reading their payloads.
    """
    missing = sorted(get_required_permissions(patterns) - actor.permissions)
    if missing and not actor.is_operator:
        raise PermissionDenied(
            f"access to events of these types requires the permission {', '.join(missing)}",
            required=missing,
            fix=f"Use a key that has {', '.join(missing)}, or leave these event types out.",
        )


def find_forbidden_pending_types(actor: Actor, endpoint: Endpoint) -> set[str]:
    """Return the event types in an endpoint's pending deliveries that the actor may not read.

    The result can include types that the endpoint no longer subscribes to. The query can be slow, so call
    this without holding locks.
    """
    if not get_forbidden_types(actor):
        return set()
    pending = Delivery.objects.filter(endpoint=endpoint.pk, state=PENDING)
    return select_forbidden_types(actor, pending.order_by().values_list("event__type", flat=True).distinct())


def select_forbidden_types(actor: Actor, names: Iterable[str]) -> set[str]:
    """Return the types among `names` that the actor may not read, including misspelled sensitive types."""
    if actor.is_operator:
        return set()
    return {name for name in set(names) if get_required_permissions([name]) - actor.permissions}


def get_forbidden_types(actor: Actor) -> list[str]:
    """Return the sensitive event types that the actor may not read. The list is empty for an operator."""
    if actor.is_operator:
        return []
    return [
        each.name for each in event_types() if each.permission and each.permission not in actor.permissions
    ]


def get_offered_types(actor: Actor, endpoint: Endpoint | None = None) -> list[EventType]:
    """Return the event types to offer to the actor, or to one of its endpoints, sorted by name."""
    return [event_type for event_type in get_readable_types(actor, endpoint) if not event_type.retired]


def get_readable_types(actor: Actor, endpoint: Endpoint | None = None) -> list[EventType]:
    """Return the offered event types and the retired ones, whose events can still be stored."""
    is_customers = endpoint is not None and (endpoint.tenant_id, endpoint.partner_id) != (None, None)
    offered = list_offered_types(is_platform=actor.scope == "platform" and not is_customers)
    forbidden_types = get_forbidden_types(actor)
    return [event_type for event_type in offered if event_type.name not in forbidden_types]


def find_unreadable_responses(actor: Actor, attempts: Collection[Attempt]) -> set[UUID]:
    """Return the IDs of attempts whose responses could echo an event that the actor may not read.

    A response is hidden if the actor lacks the permission for its event's type. For a partner, a response is
    also hidden if its event is from a time when the tenant did not belong to that partner. All responses are
    hidden from staff users who may not view attempts or events.
    """
    if find_missing_permissions(actor, ("view_attempt", VIEW_EVENT)):
        return {attempt.pk for attempt in attempts}
    forbidden_types = select_forbidden_types(actor, (attempt.event_type for attempt in attempts))
    hidden_ids = {attempt.pk for attempt in attempts if attempt.event_type in forbidden_types}
    if actor.scope != "partner":
        return hidden_ids
    # Test attempts have no delivery and contain no tenant data.
    event_ids = {attempt.pk: attempt.event_id for attempt in attempts if attempt.delivery_id is not None}
    visible_ids = set(
        visible_events(actor).filter(public_id__in=event_ids.values()).values_list("public_id", flat=True)
    )
    return hidden_ids | {
        attempt_id for attempt_id, event_id in event_ids.items() if event_id not in visible_ids
    }
