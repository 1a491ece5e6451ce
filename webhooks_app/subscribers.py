"""Find out whether an event would have a recipient, before its data is built."""

from collections.abc import Collection

from django.db.models import Q

from .core.matching.channels import split_channels
from .core.matching.subscriptions import EventAttributes, is_subscribed
from .db.tenancy import load_partner_id
from .events import Reference, prepare
from .models import Endpoint
from .pipeline.emitting.emit import Draft
from .pipeline.events.subscriptions import build_subscription
from .pipeline.reporting.listeners import has_listener

__all__ = ["has_subscribers"]


def has_subscribers(
    type: str,
    *,
    tenant: Reference | None = None,
    identity: Reference | None = None,
    environment: str = "live",
    channels: Collection[Reference] | None = None,
) -> bool:
    """Return whether an endpoint or an `on_event()` listener could receive an event.

    The arguments are those of `emit()`. Disabled endpoints count, because they can recover the event later.
    Payload filters are ignored.

    Raises:
        InvalidEvent: An argument is invalid.
    """
    values = {"tenant": tenant, "identity": identity, "environment": environment, "channels": channels}
    return is_draft_subscribed(prepare({"type": type, "data": None, **values}, None), [type])


def is_draft_subscribed(draft: Draft, event_types: Collection[str]) -> bool:
    """Return whether the draft could have a recipient if it had one of `event_types`."""
    if any(map(has_listener, event_types)):
        return True
    scopes = Q(tenant_id=None, partner_id=None)
    partner_id = None
    if draft.tenant_id is not None:
        scopes |= Q(tenant_id=draft.tenant_id)
        partner_id = load_partner_id(draft.tenant_id)
    if partner_id is not None:
        scopes |= Q(partner_id=partner_id)
    channels = split_channels(draft.channels)
    events = [
        EventAttributes(
            name, draft.tenant_id, partner_id, draft.identity_id, draft.environment, channels=channels
        )
        for name in event_types
    ]
    endpoints = Endpoint.objects.filter(scopes, deleted_at=None, environment=draft.environment)
    subscriptions = map(build_subscription, endpoints.order_by())
    return any(is_subscribed(subscription, event) for subscription in subscriptions for event in events)
