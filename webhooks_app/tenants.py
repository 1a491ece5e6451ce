"""Remove a tenant's access, endpoints and payloads when the customer leaves."""

import logging
from contextlib import suppress
from dataclasses import dataclass

from django.db.models import QuerySet
from django.db.models.functions import Now

from .actions.access import audit
from .actions.access.actor import (
    DELETE_EVENT,
    MAX_ID_LENGTH,
    WEBHOOKS_MANAGE,
    Actor,
    require,
    require_django_permissions,
    require_operator,
)
from .actions.access.api_keys import LINK_PREFIX, revoke_api_key
from .actions.access.portal_links import revoke_link
from .actions.endpoints.fields import ErrorCollector, clean_text
from .actions.endpoints.lifecycle import delete_endpoint
from .actions.python_caller import SYSTEM_ACTOR, Reference, resolve_id_argument
from .actions.retention.erase import erase
from .actions.retention.erase_count import try_to_count
from .actions.retention.erase_events import withdraw_pending
from .conf import current
from .events import write_waiting_events
from .exceptions import InvalidRequest, NotFound, PermissionDenied
from .models import ApiKey, Endpoint, Job, Tenant, TopicSubscription
from .topics import subscriptions

__all__ = ["TenantRemoval", "remove_tenant"]

logger = logging.getLogger("webhooks_app.jobs")


@dataclass(frozen=True, slots=True)
class TenantRemoval:
    """How many objects of each kind a removal affected, and the job that erases the payloads.

    `payloads` is 0 if counting took too long. The finished job has the number in `done`.
    """

    api_keys: int
    portal_links: int
    topic_subscriptions: int
    endpoints: int
    payloads: int
    job: Job


def remove_tenant(tenant: Reference, *, actor: Actor = SYSTEM_ACTOR) -> TenantRemoval:
    """Revoke a tenant's API keys and portal links, delete its endpoints and start to erase its payloads.

    Topic subscriptions that belong to the tenant are paused, because they would store new payloads. A worker
    runs the erasure, which covers the events that exist now and the tenant's sequence counters. The `Tenant`
    row, if there is one, is kept. The audit log gets the entry `tenant.removed` when the erasure succeeds.

    If an exception interrupts the removal, a note on it and an error in the log say that the payloads remain.
    It is safe to call this function again, which completes the removal.

    Raises:
        InvalidRequest: `tenant` is None, an unsaved model instance or an invalid ID.
        PermissionDenied: The actor is not an unrestricted operator, or is a staff user who cannot change and
            delete endpoints, or cannot delete events.
    """
    tenant_id = _check_request(actor, tenant)
    write_waiting_events(current().DATABASE)  # The erasure covers only the events that precede it.
    try:
        counts = _remove_access_and_endpoints(actor, tenant_id)
        job = erase(actor, tenant_id=tenant_id, removal=dict(counts))
    except BaseException as error:
        message = (
            f"The removal of tenant {tenant_id!r} was interrupted. Its endpoints may be deleted, but its "
            "payloads have not been erased. Remove the tenant again."
        )
        logger.error("%s", message)
        error.add_note(message)
        raise
    counts["payloads"] = job.total or 0
    audit.record(actor, "tenant.removal_begun", tenant_id, details={**counts, "job": job.public_id})
    return TenantRemoval(**counts, job=job)


def _remove_access_and_endpoints(actor: Actor, tenant_id: str) -> dict[str, int]:
    # Access goes first, so that the tenant cannot create endpoints or events behind the later steps.
    link_ids = list(_select_links(tenant_id).values_list("public_id", flat=True))
    for link_id in link_ids:
        with suppress(NotFound):  # Pruning may have deleted an expired link.
            revoke_link(actor, link_id)
    key_ids = list(_select_keys(tenant_id).values_list("public_id", flat=True))
    for key_id in key_ids:
        revoke_api_key(actor, key_id)
    active_subscriptions = list(_select_subscriptions(tenant_id))
    for subscription in active_subscriptions:
        with suppress(NotFound):
            subscriptions.pause(actor, subscription)
    endpoints = list(_select_endpoints(tenant_id))
    for endpoint in endpoints:
        # Deleting the endpoint would report its pending deliveries as failures.
        withdraw_pending(endpoint.pk)
        with suppress(NotFound):  # A concurrent request has deleted it.
            delete_endpoint(actor, endpoint)
    Tenant.objects.filter(pk=tenant_id).update(removed_at=Now())
    return {
        "api_keys": len(key_ids),
        "portal_links": len(link_ids),
        "topic_subscriptions": len(active_subscriptions),
        "endpoints": len(endpoints),
    }


def preview_removal(tenant: Reference, *, actor: Actor) -> dict[str, int | None]:
    """Return the counts that `remove_tenant()` would report, or raise its exceptions.

    `payloads` is None if counting takes too long.
    """
    tenant_id = _check_request(actor, tenant)
    count = try_to_count({"tenant_id": tenant_id})
    return {
        "api_keys": _select_keys(tenant_id).count(),
        "portal_links": _select_links(tenant_id).count(),
        "topic_subscriptions": _select_subscriptions(tenant_id).count(),
        "endpoints": _select_endpoints(tenant_id).count(),
        "payloads": count.payloads if count else None,
    }


def _check_request(actor: Actor, tenant: object) -> str:
    """Return the tenant's ID, or raise an exception before anything has changed."""
    require_operator(actor)
    require(actor, WEBHOOKS_MANAGE)
    require_django_permissions(actor, {"change_endpoint", "delete_endpoint", DELETE_EVENT})
    if actor.environment is not None:
        raise PermissionDenied(
            "removing a tenant affects both environments", fix="Use an actor without an environment."
        )
    tenant_id = resolve_id_argument("tenant", tenant)
    if tenant_id is None:
        raise InvalidRequest([("tenant", "must not be None")])
    errors = ErrorCollector()
    errors.check(lambda: clean_text("tenant", tenant_id, at_most=MAX_ID_LENGTH))
    errors.raise_if_any()
    return tenant_id


def _select_credentials(tenant_id: str) -> QuerySet[ApiKey]:
    rows = ApiKey.objects.order_by("pk")
    return rows.filter(scope="tenant", scope_id=tenant_id, revoked_at=None)


def _select_keys(tenant_id: str) -> QuerySet[ApiKey]:
    return _select_credentials(tenant_id).exclude(public_id__startswith=f"{LINK_PREFIX}_")


def _select_links(tenant_id: str) -> QuerySet[ApiKey]:
    return _select_credentials(tenant_id).filter(public_id__startswith=f"{LINK_PREFIX}_")


def _select_subscriptions(tenant_id: str) -> QuerySet[TopicSubscription]:
    rows = TopicSubscription.objects.order_by("pk")
    return rows.filter(tenant_id=tenant_id, enabled=True)


def _select_endpoints(tenant_id: str) -> QuerySet[Endpoint]:
    rows = Endpoint.objects.order_by("pk")
    return rows.filter(tenant_id=tenant_id, deleted_at=None)
