"""Describe which events an endpoint subscribes to."""

from ...core.matching.channels import split_channels
from ...core.matching.subscriptions import EventAttributes, Subscription
from ...models import Endpoint, Event


def build_subscription(endpoint: Endpoint) -> Subscription:
    """Return the endpoint's scope and filters in the form used for event matching."""
    identities = endpoint.identity_ids
    return Subscription(
        scope=endpoint.scope,  # type: ignore[arg-type]
        tenant_id=endpoint.tenant_id,
        partner_id=endpoint.partner_id,
        environment=endpoint.environment,
        events=tuple(endpoint.events),
        identity_ids=None if identities is None else tuple(identities),
        endpoint_id=str(endpoint.pk),
        chosen_by_partner=endpoint.chosen_by_partner,
        channels=None if endpoint.channels is None else frozenset(endpoint.channels),
    )


def build_event_attributes(event: Event) -> EventAttributes:
    """Return a stored event in the form used for event matching."""
    return EventAttributes(
        type=event.type,
        tenant_id=event.tenant_id,
        partner_id=event.partner_id,
        identity_id=event.identity_id,
        channels=split_channels(event.channels),
        environment=event.environment,
        about_endpoint_id=str(event.about_endpoint_id or ""),
        backfill_endpoint_id=str(event.backfill_endpoint_id or ""),
        # An operational event has a tenant ID only if that tenant may be notified.
        notify_tenant=event.tenant_id is not None,
    )
