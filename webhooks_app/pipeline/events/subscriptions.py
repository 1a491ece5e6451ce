"""Describe which events an endpoint subscribes to."""

from ...core.matching.subscriptions import Subscription
from ...models import Endpoint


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
