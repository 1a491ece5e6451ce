"""Audit: one row per action, in the action's own transaction."""

import json
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from datetime import datetime
from hashlib import sha256
from typing import Any, Final

from django.db import transaction

from ... import conf
from ...db import transactions
from ...ids import new_id
from ...models import (
    ApiKey,
    AuditEntry,
    Endpoint,
    EndpointState,
    Job,
    Partner,
    PipelineLock,
    Tenant,
    TopicSubscription,
)
from ...pipeline.quotas import ROW
from .actor import Actor
from .quotas import charge
from .visible import not_found, visible_endpoints

_NOTHING: Mapping[str, Any] = {}
# Entries are kept for long, and a customer's list of patterns alone may have 13 kB.
MAX_VALUE: Final = 500


Target = Endpoint | ApiKey | Job | Tenant | Partner | TopicSubscription | str | None


def record(
    actor: Actor,
    action: str,
    target: Target = None,
    *,
    details: Mapping[str, Any] = _NOTHING,
    now: datetime | None = None,
) -> AuditEntry:
    """Write down who did what to whom.

    Args:
        action: noun and past participle, `webhook.updated`.
        target: the row acted upon, or the id of a tenant; None for maintenance of the whole installation.
        details: ids, names and settings as JSON; never payloads, secrets, header values, or more of a URL
            than its host, which is all of it that is certainly no secret. Of a customer's long value the
            beginning is kept.
        now: the database's time; asked for when left out.

    Raises QuotaExceeded when customers' keys have written far too much.
    """
    alias = conf.current().DATABASE
    charge(actor, ROW, overdraw=True)
    return AuditEntry.objects.using(alias).create(
        public_id=new_id("aud"),
        action=action,
        actor_kind=actor.kind,
        actor_id=actor.id,
        request_id=actor.request_id,
        details=dict(details) if actor.is_operator else {name: _short(details[name]) for name in details},
        created_at=now or transactions.db_now(alias),
        **_target(target),
    )


def _short(value: Any) -> Any:
    text = json.dumps(value, ensure_ascii=False)
    return value if len(text) <= MAX_VALUE else f"{text[:MAX_VALUE]}…"


def _target(target: Target) -> dict[str, Any]:
    if target is None:
        return {"target_type": "installation", "target_id": ""}
    if isinstance(target, Tenant | Partner):
        kind = "tenant" if isinstance(target, Tenant) else "partner"
        return {"target_type": kind, "target_id": target.pk, f"{kind}_id": target.pk}
    if isinstance(target, TopicSubscription):  # the operator's, whosever its events are
        return {"target_type": "subscription", "target_id": target.public_id}
    if isinstance(target, str):
        return {"target_type": "tenant", "target_id": target, "tenant_id": target}
    if isinstance(target, Endpoint | Job):
        owner = {"tenant_id": target.tenant_id, "partner_id": target.partner_id}
        kind = "webhook" if isinstance(target, Endpoint) else "job"
        return {"target_type": kind, "target_id": target.public_id, **owner}
    owner = {f"{target.scope}_id": target.scope_id} if target.scope_id is not None else {}
    return {"target_type": "api_key", "target_id": target.public_id, **owner}


Check = Callable[[Endpoint, EndpointState], None]


@contextmanager
def locked(
    actor: Actor, endpoint: Endpoint, check: Check | None = None
) -> Iterator[tuple[Endpoint, EndpointState]]:
    """Open a transaction and yield the endpoint and its state as they are now, both locked.

    Args:
        check: called with both first; raises to leave them as they are.

    Raises NotFound when it was deleted meanwhile, or was never the actor's to see.
    """
    alias = conf.current().DATABASE
    with transaction.atomic(using=alias):
        fresh = lock_endpoint(actor, endpoint)
        state = lock_state(alias, fresh.pk)
        if check is not None:
            check(fresh, state)
        yield fresh, state


def lock_endpoint(actor: Actor, endpoint: Endpoint) -> Endpoint:
    """Lock the endpoint and return it as it is now. Raises NotFound like `locked`."""
    fresh = visible_endpoints(actor).select_for_update(no_key=True).filter(pk=endpoint.pk).first()
    if fresh is None:
        raise not_found("webhook_not_found")
    return fresh


def lock_state(alias: str, endpoint_id: int) -> EndpointState:
    """Lock the state row of an endpoint; needed before any open delivery of it is touched."""
    return EndpointState.objects.using(alias).select_for_update(no_key=True).get(pk=endpoint_id)


def lock_limit(alias: str, scope: str, scope_id: str | None) -> None:
    """Let one transaction at a time add endpoints to a scope, so that two cannot both take the last place."""
    name = f"endpoints:{scope}"
    if scope_id is not None:
        # The column is shorter than an id may be.
        name += ":" + sha256(scope_id.encode()).hexdigest()[:40]
    locks = PipelineLock.objects.using(alias)
    locks.bulk_create([PipelineLock(name=name)], ignore_conflicts=True)
    locks.select_for_update(no_key=True).get(pk=name)
