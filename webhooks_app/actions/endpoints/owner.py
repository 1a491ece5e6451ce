"""Whose an endpoint is: what an actor may ask for, and the endpoints that share an owner."""

from django.db.models import OuterRef, Q, QuerySet, Subquery, Value
from django.db.models.functions import Coalesce
from django.db.models.lookups import Exact

from ... import conf
from ...core.faults import Fault
from ...exceptions import Conflict, NotFound
from ...models import Delivery, Endpoint, Event
from ...tenancy import partner_of
from ..access.actor import Actor
from ..deliveries.cancel import open_rows
from .fields import MAX_ID, text

Owner = dict[str, str | None]

# So many deliveries at most: what waits behind them is looked at once more when it is sent.
LOOKED_AT = 5_000


def owner_for(actor: Actor, tenant_id: str | None, partner_id: str | None) -> Owner:
    """Return the owning columns of a new endpoint; without a tenant and partner it is the actor's own.

    Raises NotFound (`tenant_not_found`, `partner_not_found`) for somebody else's, and Fault for both at once.
    """
    if tenant_id is not None and partner_id is not None:
        raise Fault("partner_id", "must not be given together with tenant_id")
    for path, value in (("tenant_id", tenant_id), ("partner_id", partner_id)):
        if value is not None:
            text(path, value, at_most=MAX_ID)
    if tenant_id is None and partner_id is None:
        return _own(actor)
    if tenant_id is not None and not _may_act_for_tenant(actor, tenant_id):
        raise NotFound("there is no such tenant", code="tenant_not_found")
    if partner_id is not None and not _may_act_for_partner(actor, partner_id):
        raise NotFound("there is no such partner", code="partner_not_found")
    return {"tenant_id": tenant_id, "partner_id": partner_id}


def chosen_by(actor: Actor, tenant_id: str | None) -> str | None:
    """Return the partner that answers for a tenant's endpoint whose place this actor chooses.

    None when the tenant or the operator does; a partner's own endpoints say by themselves whose they are.
    """
    return actor.scope_id if actor.scope == "partner" and tenant_id is not None else None


def keeps_earlier(actor: Actor, endpoint: Endpoint) -> bool:
    """Whether a partner is about to answer for a place where events from before its time still wait.

    They would not leave for it. It looks at the thousands that have waited for longest; call it outside of
    locks.
    """
    chooser = chosen_by(actor, endpoint.tenant_id)
    if chooser in (None, endpoint.chosen_by_partner):
        return False
    alias = conf.current().DATABASE
    # Asked of one delivery after the other: joined, a database may rather read all events of the partner.
    partner = Event.objects.using(alias).filter(pk=OuterRef("event_id")).values("partner_id")
    is_theirs = Q(Exact(Coalesce(Subquery(partner), Value("")), chooser))
    first = open_rows(alias, endpoint.pk).values("pk")[:LOOKED_AT]
    return Delivery.objects.using(alias).filter(pk__in=first).exclude(is_theirs).exists()


def earlier_wait() -> Conflict:
    """Return the error for a new partner that would keep events of before its time from being sent."""
    return Conflict(
        "this webhook has pending deliveries from before you became the tenant's partner",
        code="deliveries_pending",
        fix="Wait until they have finished, or ask the tenant or the operator to make this change.",
    )


def same_owner(alias: str, endpoint: Endpoint) -> QuerySet[Endpoint]:
    """Return the living endpoints of one environment and the same tenant or partner, or of the platform."""
    owner = {name: getattr(endpoint, name) for name in ("tenant_id", "partner_id", "environment")}
    return Endpoint.objects.using(alias).filter(**owner, deleted_at__isnull=True)


def dead_letter_to(endpoint: Endpoint, value: object) -> str | None:
    """Return the webhook that gets what is given up at an endpoint; None: nobody does. Raises Fault."""
    if value is None:
        return None
    alias = conf.current().DATABASE
    others = same_owner(alias, endpoint).exclude(public_id=endpoint.public_id)
    if not isinstance(value, str) or not others.filter(public_id=value).exists():
        raise Fault("dead_letter_to", "must be another webhook of the same owner and environment, or null")
    return value


def _own(actor: Actor) -> Owner:
    return {
        "tenant_id": actor.scope_id if actor.scope == "tenant" else None,
        "partner_id": actor.scope_id if actor.scope == "partner" else None,
    }


def _may_act_for_tenant(actor: Actor, tenant_id: str) -> bool:
    match actor.scope:
        case "platform":
            return True
        case "partner":
            return partner_of(conf.current().DATABASE, tenant_id) == actor.scope_id
        case _:
            return tenant_id == actor.scope_id


def _may_act_for_partner(actor: Actor, partner_id: str) -> bool:
    return actor.scope == "platform" or (actor.scope, actor.scope_id) == ("partner", partner_id)
