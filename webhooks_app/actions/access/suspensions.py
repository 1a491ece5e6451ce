"""Suspend and resume a tenant or partner. Workers hold the deliveries of a suspended owner."""

from django.db import transaction

from ... import conf
from ...db import transactions
from ...models import Partner, Tenant
from . import audit
from .actor import Actor, require_operator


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
