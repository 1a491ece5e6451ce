"""Suspend and resume a tenant or partner. Workers hold the deliveries of a suspended owner."""

from django.db import transaction
from django.db.models import Q, QuerySet

from ... import conf
from ...core.json.stored_json import read_spans
from ...core.retries.retry import add_hold_span
from ...db import transactions
from ...db.tenancy import build_suspension_filter
from ...models import Endpoint, EndpointState, Partner, Tenant
from . import audit
from .actor import Actor, require_operator
lazy from ...pipeline import publisher


def suspend_owner(actor: Actor, model: type[Tenant | Partner], owner_id: str) -> None:
    """Suspend an owner, and add its row if it has none. Suspending it again has no effect.

    Raises:
        PermissionDenied: The actor is not an operator.
    """
    require_operator(actor)
    rows = model._default_manager.all()
    with transaction.atomic(using=conf.current().DATABASE):
        now = transactions.db_now()
        owner, _ = rows.get_or_create(pk=owner_id)
        if rows.filter(pk=owner_id, suspended_at=None).update(suspended_at=now):
            audit.record(actor, f"{model._meta.model_name}.suspended", owner, now=now)


def resume_owner(actor: Actor, model: type[Tenant | Partner], owner_id: str) -> None:
    """End an owner's suspension, if it has one. That of a tenant's partner stays in effect.

    Raises:
        PermissionDenied: The actor is not an operator.
    """
    require_operator(actor)
    rows = model._default_manager.all()
    with transaction.atomic(using=conf.current().DATABASE):
        if rows.filter(pk=owner_id, suspended_at__isnull=False).update(suspended_at=None):
            audit.record(actor, f"{model._meta.model_name}.resumed", model(pk=owner_id))
            _end_holds(select_held_by(model, owner_id).exclude(build_suspension_filter()))


def select_held_by(model: type[Tenant | Partner], owner_id: str) -> QuerySet[Endpoint]:
    """Return the endpoints whose deliveries a suspension of this owner holds."""
    is_owned = Q(tenant_id=owner_id)
    if issubclass(model, Partner):
        is_owned = Q(partner_id=owner_id) | Q(tenant_id__in=Tenant.objects.filter(partner=owner_id))
    return Endpoint.objects.filter(is_owned, deleted_at=None)


def _end_holds(endpoints: QuerySet[Endpoint]) -> None:
    """Record the end of a suspension now, because workers would notice it only at their next poll.

    A worker that has locked a row ends that hold itself. If the TENANCY class still suspends the owner, the
    next poll starts another hold.
    """
    now = transactions.db_now()
    rows = EndpointState.objects.filter(endpoint__in=endpoints, held_from__isnull=False)
    states = [state for state in rows.select_for_update(skip_locked=True) if state.is_suspended]
    for state in states:
        state.held_spans = add_hold_span(read_spans(state.held_spans), state.held_from or now, now)
        state.held_from = None
        state.progress_at = now
        state.next_at = now
    columns = ["held_spans", "held_from", "progress_at", "next_at"]
    EndpointState.objects.bulk_update(states, columns, batch_size=100)
    publisher.wake_on_commit(conf.current().DATABASE)
