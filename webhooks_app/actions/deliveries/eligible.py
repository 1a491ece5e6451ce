"""Which events an endpoint may be given today: of its scope and filters, alive, within the retention."""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from datetime import datetime

from django.db.models import Q, QuerySet

from ...core.matching import EVERYTHING, NEVER_FANNED_OUT, EventFacts, Subscription, wants
from ...models import Endpoint, Event
from ...tenancy import Retention, retention
from ..access.actor import WEBHOOKS_READ, Actor, require
from ..access.visible import visible_endpoints

# What judging an event and queueing it takes; a body is never among it.
COLUMNS = (
    "type",
    "tenant_id",
    "partner_id",
    "identity_id",
    "owner_kind",
    "owner_id",
    "subject",
    "environment",
    "occurred_at",
    "expires_at",
    "about_endpoint_id",
)


def asking_partner(actor: Actor) -> str | None:
    """Return the partner whose key asks; None: somebody else does."""
    return actor.scope_id if actor.scope == "partner" else None


class Eligible:
    """The events that one endpoint may be given at `now`.

    Args:
        partner_id: of the partner that asks (`asking_partner`): it is told nothing of a tenant's events
            from before the tenant was its own, not even how many they are.
        kept: the retention, where it was read already.
    """

    def __init__(
        self,
        alias: str,
        endpoint: Endpoint,
        now: datetime,
        *,
        partner_id: str | None = None,
        kept: Retention | None = None,
    ) -> None:
        self._partner_id = partner_id
        self._alias = alias
        self._endpoint = endpoint
        self.now = now
        self._subscription = subscription_of(endpoint)
        self._kept = kept or retention(alias)

    @property
    def since(self) -> datetime:
        """The moment before which no event can be eligible."""
        return self._kept.cutoff(self.now, self._endpoint.tenant_id)

    def rows(self) -> QuerySet[Event]:
        """Return the events that may be eligible; narrowed down in SQL, for `takes` to decide."""
        return self.wanted().filter(Q(expires_at__isnull=True) | Q(expires_at__gt=self.now))

    def wanted(self) -> QuerySet[Event]:
        """Return the events of the endpoint's scope and filters whatever their age, for `wants` to decide."""
        endpoint = self._endpoint
        rows = self.owned().filter(environment=endpoint.environment)
        if endpoint.identity_ids is not None:
            rows = rows.filter(identity_id__in=endpoint.identity_ids)
        if self._partner_id is not None:
            rows = rows.filter(partner_id=self._partner_id)
        return rows.filter(_types(endpoint.events)).exclude(type__in=NEVER_FANNED_OUT)

    def owned(self) -> QuerySet[Event]:
        """Return the events of the endpoint's scope: of its tenant, of its partner's tenants, or all."""
        endpoint = self._endpoint
        partner_id = endpoint.partner_id or endpoint.chosen_by_partner
        owned = {"tenant_id": endpoint.tenant_id, "partner_id": partner_id}
        owner = {name: value for name, value in owned.items() if value is not None}
        return Event.objects.using(self._alias).filter(**owner)

    def wants(self, event: Event) -> bool:
        """Whether the event is of the endpoint's scope and filters, whatever its age."""
        is_told = self._partner_id in (None, event.partner_id)
        return is_told and wants(self._subscription, _facts(event))

    def is_alive(self, event: Event) -> bool:
        """Whether the event is neither expired nor past its retention."""
        has_expired = event.expires_at is not None and event.expires_at <= self.now
        return not has_expired and self.keeps(event)

    def keeps(self, event: Event) -> bool:
        """Whether the event is within its retention, at this endpoint."""
        return event.occurred_at > self._kept.cutoff(self.now, event.tenant_id, self._endpoint.tenant_id)

    def takes(self, event: Event) -> bool:
        """Whether the endpoint may be given this event."""
        return self.is_alive(event) and self.wants(event)


def _types(patterns: Sequence[str]) -> Q:
    wanted = Q(type__in=patterns)
    for pattern in patterns:
        if pattern == "*":
            return Q()
        if pattern.endswith("*"):
            wanted |= Q(type__startswith=pattern[:-1])
    return wanted


def subscription_of(endpoint: Endpoint) -> Subscription:
    """Return what the endpoint is for, as matching takes it."""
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
    )


def _facts(event: Event) -> EventFacts:
    return EventFacts(
        type=event.type,
        tenant_id=event.tenant_id,
        partner_id=event.partner_id,
        identity_id=event.identity_id,
        environment=event.environment,
        about=str(event.about_endpoint_id or ""),
        # An operational event names the tenant only when the tenant may hear of it.
        notify_tenant=event.tenant_id is not None,
    )


def has_payload(of: str = "") -> Q:
    """Return the condition that an event has its payload; `of` leads to the event, such as `event__`."""
    return Q(**{f"{of}body__isnull": False}) | Q(**{f"{of}outbox_alias__isnull": False})


def is_bare(event: Event) -> bool:
    """Whether the event's payload is gone."""
    return event.body is None and event.outbox_alias is None


MAX_MATCHES = 1_000


@dataclass(frozen=True, slots=True)
class Match:
    """One endpoint. ``reason`` says why it would not get the event; None = it would."""

    endpoint: Endpoint
    reason: str | None


def match_event(actor: Actor, event: EventFacts) -> list[Match]:
    """Tell, for the actor's endpoints of the event's tenant, its partner and the platform, who would get it.

    Reasons: `environment`, `scope` (the type is not for it), `event_type`, `identity`, `disabled`. A paused
    endpoint gets its events later. At most 1,000 endpoints, the oldest first.

    Raises PermissionDenied without `webhooks:read`.
    """
    require(actor, WEBHOOKS_READ)
    owner = Q(tenant_id__isnull=True, partner_id__isnull=True)
    if event.tenant_id is not None:
        owner |= Q(tenant_id=event.tenant_id)
    if event.partner_id is not None:
        owner |= Q(partner_id=event.partner_id)
    rows = visible_endpoints(actor).filter(owner).select_related("state").order_by("pk")
    return [Match(each, _reason(each, event)) for each in rows[:MAX_MATCHES]]


def _reason(endpoint: Endpoint, event: EventFacts) -> str | None:
    sub = subscription_of(endpoint)
    refused = next((name for name, wider in _widened(sub, event) if not wants(wider, event)), None)
    if refused is None and not endpoint.state.enabled:
        return "disabled"
    return refused


def _widened(sub: Subscription, event: EventFacts) -> Iterator[tuple[str, Subscription]]:
    """Yield the subscription with one more of its conditions in force each time, and that one's name."""
    everything = replace(sub, environment=event.environment, events=(EVERYTHING,), identity_ids=None)
    yield "scope", everything
    yield "environment", replace(everything, environment=sub.environment)
    yield "event_type", replace(everything, environment=sub.environment, events=sub.events)
    yield "identity", sub
