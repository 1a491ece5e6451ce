"""Report what became of an event at each endpoint: its delivery, or the reason why there is none."""

import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Final

from django.db.models import Case, Q, QuerySet, When

from ...core.matching.subscriptions import NEVER_FANNED_OUT
from ...core.states import FAILED_STATES, PENDING
from ...db.keyset import build_range_filter
from ...exceptions import InvalidRequest
from ...models import Delivery, Endpoint, Event
from ..access.actor import VIEW_EVENT, WEBHOOKS_READ, Actor, require, require_django_permissions
from ..access.visible import not_found, require_event_type_permissions, visible_endpoints
from .outbox_events import is_event_visible
from .reasons import Outcome, ReasonFinder

STAFF_PERMISSIONS: Final = ("view_delivery", "view_endpoint", VIEW_EVENT)
MAX_PAGE_SIZE: Final = 500
_CURSOR: Final = re.compile(r"([0-2])\.([0-9]{1,18})")
# A customer's own endpoints are listed first, then its partner's, and then the platform's.
_RANK: Final = Case(When(tenant_id__isnull=False, then=2), When(partner_id__isnull=False, then=1), default=0)


@dataclass(frozen=True, slots=True)
class OutcomePage:
    """The outcomes at a page of endpoints. `cursor` is None on the last page."""

    rows: Sequence[Outcome]
    cursor: str | None


def list_outcomes(
    actor: Actor,
    events: Sequence[Event],
    *,
    among: QuerySet[Endpoint] | None = None,
    cursor: str | None = None,
    limit: int = MAX_PAGE_SIZE,
) -> OutcomePage:
    """Return the outcome of each event at each of the actor's endpoints whose scope covers it.

    A test event, a replay's copy and a backfill's event are created for one endpoint, so only their
    deliveries are listed. An operator also sees the deliveries to deleted endpoints, as in the admin. The
    number of queries depends on neither the number of endpoints nor, up to 100, the number of events.

    Args:
        events: Stored events, or unsaved ones from `outbox_events`.
        among: Restricts the result to these endpoints.
        cursor: The cursor from the previous page.
        limit: The maximum number of endpoints.

    Raises:
        InvalidRequest: The cursor or the limit is invalid.
        NotFound: An event is outside the actor's scope.
        PermissionDenied: The actor may not read the events, their deliveries or endpoints.
    """
    require(actor, WEBHOOKS_READ)
    require_django_permissions(actor, STAFF_PERMISSIONS)
    if not all(is_event_visible(actor, event) for event in events):
        raise not_found("event_not_found")
    require_event_type_permissions(actor, {event.type for event in events})
    if type(limit) is not int or not 1 <= limit <= MAX_PAGE_SIZE:
        raise InvalidRequest([("limit", f"must be an integer from 1 to {MAX_PAGE_SIZE}")])
    event_pks = [event.pk for event in events if event.pk is not None]
    with_copies = Event.objects.filter(Q(pk__in=event_pks) | Q(replay_of__in=event_pks))
    deliveries = Delivery.objects.filter(event__in=with_copies)
    candidates = _select_endpoints(actor, events, deliveries).filter(_parse_cursor(cursor))
    if among is not None:
        candidates = candidates.filter(pk__in=among.order_by().values("pk"))
    found = list(candidates[: limit + 1])
    endpoints = found[:limit]
    by_pair = _choose_deliveries(deliveries.filter(endpoint__in=endpoints))
    finder = ReasonFinder(actor, events, endpoints)
    rows = []
    for event in events:
        for endpoint in endpoints:
            if delivery := by_pair.get((event.pk, endpoint.pk)):
                delivery.endpoint = endpoint
                is_missed = delivery.state in FAILED_STATES and delivery.first_delivered_at is None
                rows.append(Outcome(event, endpoint, delivery, is_missed=is_missed))
            elif _is_addressed(event, endpoint):
                rows.append(finder.explain(event, endpoint))
    return OutcomePage(rows, f"{endpoints[-1].rank}.{endpoints[-1].pk}" if len(found) > limit else None)


def _parse_cursor(cursor: object) -> Q:
    if cursor is None:
        return Q()
    match = _CURSOR.fullmatch(cursor) if isinstance(cursor, str) else None
    if match is None:
        raise InvalidRequest([("cursor", "must be a cursor returned by a previous page")])
    return build_range_filter(("rank", "pk"), [int(match[1]), int(match[2])], None)


def _select_endpoints(actor: Actor, events: Sequence[Event], deliveries: QuerySet[Delivery]) -> QuerySet[Any]:
    """Return the actor's endpoints that have one of the deliveries, or an owner in common with an event."""
    fanned_out = [event for event in events if is_fanned_out(event)]
    owners = Q(tenant_id__in={event.tenant_id for event in fanned_out})
    owners |= Q(partner_id__in={event.partner_id for event in fanned_out})
    if fanned_out:
        owners |= Q(tenant_id=None, partner_id=None)
    # With OR instead of a union, PostgreSQL would scan all endpoints.
    of_owners = Endpoint.objects.filter(owners, deleted_at=None).values("pk")
    keys = deliveries.values("endpoint_id").union(of_owners)
    rows = visible_endpoints(actor, with_deleted=actor.is_operator).filter(pk__in=keys)
    return rows.select_related("state").annotate(rank=_RANK).order_by("-rank", "-pk")


def is_fanned_out(event: Event) -> bool:
    """Return whether the event is for all of its subscribers, instead of one endpoint."""
    return (
        event.replay_of is None and event.backfill_endpoint_id is None and event.type not in NEVER_FANNED_OUT
    )


def _is_addressed(event: Event, endpoint: Endpoint) -> bool:
    """Return whether to explain the absence of a delivery. The endpoint may be listed for another event."""
    has_owner = endpoint.tenant_id in (None, event.tenant_id) and endpoint.partner_id in (
        None,
        event.partner_id,
    )
    is_candidate = endpoint.deleted_at is None and endpoint.pk != event.about_endpoint_id
    return has_owner and is_candidate and is_fanned_out(event)


def _choose_deliveries(deliveries: QuerySet[Delivery]) -> Mapping[tuple[int | None, int], Delivery]:
    """Return one delivery by event and endpoint. A replay with a new ID also counts for its original.

    A delivery that has succeeded takes precedence, then a pending one, and then the newest.
    """
    rows = sorted(
        deliveries.select_related("event").defer("event__body"),
        key=lambda row: (row.first_delivered_at is not None, row.state == PENDING, row.pk),
    )
    return {(pk, row.endpoint_id): row for row in rows for pk in (row.event_id, row.event.replay_of) if pk}
