"""A tenant or partner can keep an event from endpoints outside its scope only if it created the event.

The events that a tenant or partner creates have its scope in their `row_key`. Debouncing compares that key,
so they never supersede the events of another scope. This module applies the rule to cancellations and IDs.
"""

from collections.abc import Sequence

from django.db.models import Q, QuerySet

from ... import conf
from ...core.matching.channels import split_channels
from ...core.matching.debounce import get_scope_key
from ...core.matching.subscriptions import EventAttributes, is_subscribed
from ...core.states import PENDING
from ...db.tenancy import load_partner_id
from ...exceptions import PermissionDenied
from ...models import Delivery, Endpoint, Event, OutboxEntry
from ...pipeline.emitting.emit import Draft
from ...pipeline.events.subscriptions import build_subscription
from ..access.actor import Actor
from ..access.visible import visible_endpoints


def get_creator_key(actor: Actor) -> str:
    """Return the `row_key` of the events that the actor creates. The platform's is that of `emit()`."""
    return "" if actor.scope == "platform" else get_scope_key(actor.scope, actor.scope_id)


def require_may_cancel(actor: Actor, event: Event) -> None:
    """Raise PermissionDenied if canceling a visible event would break the rule.

    A partner's scope includes its tenants, and therefore the events that they create.
    """
    own_keys = (get_creator_key(actor), get_scope_key("tenant", event.tenant_id))
    if actor.scope == "platform" or event.row_key in own_keys:
        return
    if _has_subscriber_outside(actor.scope, event) or _find_deliveries_outside(actor, event).exists():
        raise PermissionDenied(
            "you did not create this event, and it also goes to endpoints outside your scope",
            fix="Cancel the deliveries to your own endpoints instead.",
        )


def select_displaced(duplicates: Sequence[tuple[str, Draft]]) -> list[Draft]:
    """Return the platform's drafts that a tenant's own event would keep from endpoints outside its scope.

    That includes every draft whose ID the tenant has used for another type. `duplicates` has each draft that
    was not stored, after the public ID of the event that may exist.
    """
    if not duplicates:
        return []
    ids = {public_id for public_id, _ in duplicates}
    entries = OutboxEntry.objects.using(conf.current().DATABASE).filter(event_id__in=ids)
    # The Event row outlives the outbox entry after an erasure.
    events = Event.objects.filter(public_id__in=ids).values_list("public_id", "row_key", "type")
    rows = entries.values_list("event_id", "row_key", "type").union(events, all=True)
    types = {(public_id, row_key): event_type for public_id, row_key, event_type in rows}
    return [
        draft
        for public_id, draft in duplicates
        if (used_type := types.get((public_id, get_scope_key("tenant", draft.tenant_id))))
        and (used_type != draft.type or _has_subscriber_outside("tenant", draft))
    ]


def _has_subscriber_outside(scope: str, event: Event | Draft) -> bool:
    """Disabled endpoints count, because they can recover the event. Payload filters are ignored."""
    partner_id = load_partner_id(event.tenant_id) if event.tenant_id else None
    owners = Q(partner_id=None) | Q(partner_id=partner_id) if scope == "tenant" else Q(partner_id=None)
    attributes = EventAttributes(
        type=event.type,
        tenant_id=event.tenant_id,
        partner_id=partner_id,
        identity_id=event.identity_id,
        environment=event.environment,
        channels=split_channels(event.channels),
    )
    endpoints = Endpoint.objects.filter(owners, tenant_id=None, deleted_at=None).order_by()
    return any(is_subscribed(build_subscription(endpoint), attributes) for endpoint in endpoints)


def _find_deliveries_outside(actor: Actor, event: Event) -> QuerySet[Delivery]:
    """An endpoint can have a pending delivery that its subscription excludes, such as a dead letter."""
    if event.pk is None:
        return Delivery.objects.none()
    with_copies = Event.objects.filter(Q(pk=event.pk) | Q(replay_of=event.pk))
    pending = Delivery.objects.filter(event__in=with_copies, state=PENDING)
    return pending.exclude(endpoint__in=visible_endpoints(actor))
