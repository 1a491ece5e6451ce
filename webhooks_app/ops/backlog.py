"""Measure an endpoint's backlog, which consists of its pending deliveries.

Each query reads a bounded part of an index, however large the backlog is.
"""

from collections.abc import Iterable
from dataclasses import dataclass
from datetime import datetime
from json import dumps
from typing import Any

from django.db.models import F, OuterRef, Q, QuerySet, Subquery

from ..conf import current
from ..core.rate import count_tokens
from ..core.states import PENDING
from ..models import Delivery, Endpoint, EndpointState, RateBucket
from ..models.endpoint import UNPROVEN
from ..pipeline.limits import (
    REFILL_SECONDS,
    SHARED_REFILL_SECONDS,
    count_refill_tokens,
    get_shared_limits,
    resolve_rate,
)

MAX_COUNTED = 1_000


@dataclass(frozen=True, slots=True)
class Backlog:
    """An endpoint's pending deliveries.

    Attributes:
        deliveries: The number of pending deliveries, up to MAX_COUNTED.
        more: Whether there are more than MAX_COUNTED.
        seconds: How long the oldest due delivery has been due, or 0 if none is due.
    """

    deliveries: int
    more: bool
    seconds: float


def measure_backlog(alias: str, endpoint_id: int, now: datetime) -> Backlog:
    """Return an endpoint's backlog, including scheduled retries. This runs two queries."""
    rows = Delivery.objects.using(alias).filter(endpoint_id=endpoint_id, state=PENDING)
    # Ordering by the index columns keeps the planner from scanning all pending rows.
    count = len(rows.order_by("priority", "due_at", "id").values_list("priority")[: MAX_COUNTED + 1])
    return Backlog(min(count, MAX_COUNTED), count > MAX_COUNTED, get_backlog_seconds(alias, endpoint_id, now))


def get_backlog_seconds(alias: str, endpoint_id: int, now: datetime) -> float:
    """Return how many seconds the oldest due delivery has been due, or 0 if none is due."""
    # The index is sorted by priority first, so each priority needs its own subquery.
    subqueries = {
        f"first_{int(each)}": Subquery(_build_earliest_due_query(alias, each)) for each in Delivery.Priority
    }
    rows: Iterable[tuple[datetime | None, ...]] = (
        EndpointState.objects.using(alias)
        .filter(pk=endpoint_id)
        .annotate(**subqueries)
        .values_list(*subqueries)
    )
    due = [due_at for row in rows for due_at in row if due_at is not None and due_at <= now]
    return (now - min(due)).total_seconds() if due else 0.0


def _build_earliest_due_query(alias: str, priority: Delivery.Priority) -> QuerySet[Delivery, Any]:
    rows = Delivery.objects.using(alias).filter(
        endpoint_id=OuterRef("pk"), state=PENDING, priority=priority, due_at__isnull=False
    )
    return rows.order_by("due_at", "id").values("due_at")[:1]


def find_oldest_due(
    alias: str, now: datetime, *, max_endpoints: int | None = None
) -> tuple[datetime, str] | None:
    """Return the due time and the endpoint's public ID for the most overdue delivery, or None.

    An endpoint is skipped if its deliveries can be delayed on purpose:

    - It is disabled or paused, or its circuit breaker is open.
    - Its receiver has requested a delay.
    - It has its own rate limit.
    - It has failed without ever succeeding, so that UNPROVEN_RATE_LIMIT applies.

    Args:
        max_endpoints: Check only this many endpoints, those with the earliest `due_at`. None checks all.
    """
    is_not_held = Q(hold_until__isnull=True) | Q(hold_until__lte=now)
    states = EndpointState.objects.using(alias).filter(is_not_held, enabled=True, paused_at__isnull=True)
    states = states.exclude(breaker=EndpointState.Breaker.OPEN)
    # An endpoint with requests in flight is waiting for its receiver, not for a worker.
    states = states.filter(Q(claims__isnull=True) | Q(claims={}), endpoint__rate_limit__isnull=True)
    # Unproven endpoints are throttled on purpose, and their delays would hide real ones.
    states = states.exclude(UNPROVEN) if current().UNPROVEN_RATE_LIMIT else states
    if max_endpoints is not None:
        earliest_ids = states.filter(due_at__lte=now).order_by("due_at").values_list("pk", flat=True)
        states = EndpointState.objects.using(alias).filter(pk__in=list(earliest_ids[:max_endpoints]))
    oldest_per_priority = (
        _find_oldest_due_by_priority(states, priority, now) for priority in Delivery.Priority.values
    )
    return min((row for row in oldest_per_priority if row), default=None)


def _find_oldest_due_by_priority(
    states: QuerySet[EndpointState], priority: int, now: datetime
) -> tuple[datetime, str] | None:
    """Return the result of `find_oldest_due()` for the deliveries of one priority.

    A subquery reads only the first due delivery of each endpoint from the index, instead of the whole
    backlog.
    """
    unleased = Q(lease_until__isnull=True) | Q(lease_until__lt=now)
    due: QuerySet[Delivery] = Delivery.objects.using(states.db).filter(
        unleased, endpoint_id=OuterRef("endpoint_id"), state=PENDING, priority=priority, due_at__lte=now
    )
    oldest = Subquery(due.order_by("due_at").values("due_at")[:1])
    rows = states.annotate(oldest=oldest).filter(oldest__isnull=False).order_by("oldest")
    return rows.annotate(public_id=F("endpoint__public_id")).values_list("oldest", "public_id").first()


# The results of `find_limiting_rate()`. `webhook` is the endpoint's own limit. The other limits are shared by
# the endpoints of a tenant or partner, the endpoints of a host, and the unproven endpoints of a host.
RATE_LIMIT_NAMES = ("webhook", "tenant", "host", "unproven")
# When a token bucket runs out, workers wait until it has refilled to a certain level. A shared limit is
# reported as the cause of a delay only while its bucket holds less than this fraction of that level.
MIN_TOKEN_FRACTION = 0.9


def find_limiting_rate(alias: str, endpoint: Endpoint, now: datetime) -> str | None:
    """Return the name of the rate limit that is delaying an endpoint's deliveries, or None.

    Each limit is a token bucket. When a bucket runs out, workers wait until it has refilled to the level that
    `count_refill_tokens()` returns. A limit is reported if its bucket is below that level.

    Load the endpoint with `select_related("state")`.
    """
    state = endpoint.state
    endpoint_limit = resolve_rate(dumps(endpoint.rate_limit))
    if endpoint_limit is not None and count_tokens(
        endpoint_limit, state.tokens, state.tokens_at, now
    ) < count_refill_tokens(endpoint_limit, REFILL_SECONDS):
        return "webhook"
    limits = get_shared_limits(
        endpoint.tenant_id, endpoint.partner_id, endpoint.url, unproven=state.is_unproven
    )
    rows = RateBucket.objects.using(alias).filter(pk__in=limits)
    depleted_keys = [
        row.key
        for row in rows
        if count_tokens(limits[row.key], row.tokens, row.updated_at, now)
        < count_refill_tokens(limits[row.key], SHARED_REFILL_SECONDS) * MIN_TOKEN_FRACTION
    ]
    if not depleted_keys:
        return None
    # Keys start with the limit's name. If several buckets are depleted, the alphabetically last one is
    # reported.
    kind = max(depleted_keys).partition(":")[0]
    return "tenant" if kind == "partner" else kind
