"""Read an actor's recent events as a new endpoint would receive them, before any endpoint exists."""

from datetime import datetime
from itertools import islice
from typing import Final

from django.db import connections
from django.db.models import Q, QuerySet

from ... import conf
from ...core import formats
from ...db import transactions
from ...db.tenancy import load_retention
from ...destinations.payload import get_visible_event
from ...models import Endpoint, Event
from ...pipeline.events.payloads import read_payloads
from ..access.actor import WEBHOOKS_READ, Actor, require
from ..access.quotas import limit_query_time
from ..access.visible import require_event_access
from ..endpoints.owner import resolve_owner
from .eligible import EligibleEvents, has_payload
from .filtering import PayloadsUnavailable

MAX_SAMPLES: Final = 3
MAX_SCANNED_EVENTS: Final = 5_000
# The number of events that are checked in Python, for their retention period and their payload.
MAX_CANDIDATES: Final = 20


def load_samples(actor: Actor, event_type: str) -> list[bytes]:
    """Return the envelopes of the newest events of one type, without personal and redacted fields.

    Raise PermissionDenied if the actor lacks `webhooks:read` or the permission for the type.
    """
    require(actor, WEBHOOKS_READ)
    require_event_access(actor, [event_type])
    owner = resolve_owner(actor, None, None)
    draft = Endpoint(events=[event_type], environment=actor.environment or "live", **owner)
    eligible = EligibleEvents(draft, transactions.db_now(), retention=load_retention(keep_on_error=True))
    with limit_query_time(actor, error_field=""):
        candidates = list(_select_candidates(_select_recent(draft, eligible), draft, eligible.now))
    bodies = (_load_body(event) for event in candidates if eligible.accepts(event))
    return list(islice(filter(None, bodies), MAX_SAMPLES))


def _select_candidates(recent: QuerySet[Event], draft: Endpoint, now: datetime) -> QuerySet[Event]:
    """Return the recent events that can be samples, newest first."""
    # The scope is only in the subquery, or the planner could search all of an owner's events for a rare type.
    rows = Event.objects.filter(
        has_payload(),
        Q(deliver_at=None) | Q(deliver_at__lte=now),
        Q(expires_at=None) | Q(expires_at__gt=now),
        pk__in=recent.values("pk")[:MAX_SCANNED_EVENTS],
        type__in=draft.events,
        environment=draft.environment,
        cancelled_at=None,
        erased_at=None,
        replay_of=None,
        backfill_endpoint_id=None,
    )
    return rows.defer("body").order_by("-occurred_at", "-pk")[:MAX_CANDIDATES]


def _select_recent(draft: Endpoint, eligible: EligibleEvents) -> QuerySet[Event]:
    """Return the events in the endpoint's scope, in the order of an index that has no others."""
    rows = eligible.select_in_scope()
    if draft.scope == "platform":
        return rows.order_by("-pk")
    if draft.environment == "test":
        rows = rows.filter(environment="test")
    return rows.order_by("-occurred_at", "-pk")


def _load_body(event: Event) -> bytes | None:
    """Return the event's envelope, or None if it can no longer be sent. Raise if it cannot be read now."""
    payload = read_payloads(conf.current().DATABASE, [event.pk], with_cancelled=True).get(event.pk)
    if payload is None and (not event.outbox_alias or event.outbox_alias in connections):
        raise PayloadsUnavailable("the events' payloads are temporarily unavailable")
    if payload is None or payload.body is None or payload.is_undecodable or payload.is_cancelled:
        return None
    stored = formats.Event(payload.body, attributes=payload.attributes)
    try:
        return get_visible_event(event.type, stored, formats.ENVELOPE, {}).envelope
    except ValueError:  # The stored body is damaged.
        return None
