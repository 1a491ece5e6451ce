"""Find out whether each endpoint got an event and, if it did not, why."""

from types import EllipsisType
from uuid import UUID

from .actions.access.actor import WEBHOOKS_READ, Actor, require
from .actions.access.visible import not_found
from .actions.deliveries import outcomes
from .actions.deliveries.outbox_events import find_event
from .actions.deliveries.outcomes import OutcomePage
from .actions.deliveries.reasons import Outcome
from .actions.python_caller import SYSTEM_ACTOR, Reference, owner_id, resolve_id_argument
from .models import Endpoint

__all__ = ["Outcome", "OutcomePage", "list_outcomes"]


def list_outcomes(
    event_id: str | int | UUID,
    *,
    tenant: Reference | EllipsisType = ...,
    cursor: str | None = None,
    limit: int = 100,
    actor: Actor = SYSTEM_ACTOR,
) -> OutcomePage:
    """Return the event's delivery to each endpoint whose scope covers it, or the reason why there is none.

    Args:
        event_id: The ID that `emit()` returned.
        tenant: Find only this tenant's event, and list only its own endpoints. None is an error.
        cursor: The `cursor` of the previous page.
        limit: The maximum number of endpoints on the page, up to 500.

    Raises:
        InvalidRequest: An argument is invalid.
        NotFound: The event does not exist, or belongs to another tenant (`event_not_found`).
        PermissionDenied: The actor lacks `webhooks:read` or a sensitive event type's permission.
    """
    require(actor, WEBHOOKS_READ)
    tenant_id = owner_id("tenant", tenant)
    event = find_event(actor, resolve_id_argument("event_id", event_id) or "")
    if tenant_id not in (None, event.tenant_id):
        raise not_found("event_not_found")
    among = None if tenant_id is None else Endpoint.objects.filter(tenant_id=tenant_id)
    return outcomes.list_outcomes(actor, [event], among=among, cursor=cursor, limit=limit)
