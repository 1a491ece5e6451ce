"""Count the events that were never queued for an endpoint because it was disabled.

These events have no deliveries, so they are found by reading the events of each period of downtime.
"""

from collections.abc import Iterable, Iterator
from datetime import datetime, timedelta
from typing import Final, NamedTuple

from django.db.models import Count, Exists, Min, OuterRef, QuerySet

from ...actions.deliveries.eligible import EligibleEvents
from ...actions.jobs.recover import MAX_FAN_OUT_DURATION
from ...db import transactions
from ...models import Delivery, Downtime, Endpoint, Event
from ...pipeline.emit import MAX_FUTURE_OFFSET
from ...tenancy import load_retention
from . import counts

# A count reads at most this many events for each period, and at most this many periods.
MAX_SCANNED_EVENTS: Final = 50_000
MAX_PERIODS: Final = 20
# The events are indexed by `occurred_at`, so one that occurred this long before the period is not found.
MAX_EVENT_AGE: Final = timedelta(days=1)
MAX_CHECKED_DOWNTIMES: Final = 20

# The columns that decide whether an event matches an endpoint, apart from its payload.
_MATCHED_COLUMNS: Final = (
    "type",
    "tenant_id",
    "partner_id",
    "identity_id",
    "channels",
    "environment",
    "about_endpoint_id",
)


class Unqueued(NamedTuple):
    """A number of events, and when the oldest occurred. With `is_capped`, there may be more."""

    total: int = 0
    oldest_at: datetime | None = None
    is_capped: bool = False


def count_unqueued(eligible: EligibleEvents, endpoint: Endpoint, downtimes: Iterable[Downtime]) -> Unqueued:
    """Count the events of these past periods, and of the current period if the endpoint is disabled.

    `downtimes` must be ordered newest first.
    """
    periods = list(downtimes)
    if not endpoint.state.enabled:
        periods.insert(
            0, Downtime(since=endpoint.state.disabled_at or endpoint.created_at, until=eligible.now)
        )
    return _count_periods(eligible, endpoint, periods)


def _count_periods(eligible: EligibleEvents, endpoint: Endpoint, periods: list[Downtime]) -> Unqueued:
    results = [Unqueued(is_capped=len(periods) > MAX_PERIODS)]
    for index, period in enumerate(periods[:MAX_PERIODS]):
        # A fan-out that started shortly before the endpoint was disabled may have skipped the endpoint. The
        # other times keep an event from being counted twice, or from before the endpoint existed.
        after = max(
            period.since - MAX_FAN_OUT_DURATION,
            endpoint.created_at - timedelta.resolution,
            endpoint.state.dismissed_at or endpoint.created_at - timedelta.resolution,
            *(earlier.until for earlier in periods[index + 1 : index + 2]),
        )
        if max(after, eligible.retention_cutoff - MAX_FUTURE_OFFSET) < period.until:
            results += _count_period(eligible, endpoint, period, after)
    total = sum(result.total for result in results)
    return Unqueued(
        total,
        min((result.oldest_at for result in results if result.oldest_at), default=None),
        total >= counts.MAX_COUNTED or any(result.is_capped for result in results),
    )


def _count_period(
    eligible: EligibleEvents, endpoint: Endpoint, period: Downtime, after: datetime
) -> Iterator[Unqueued]:
    """Yield the counts of the events that were fanned out between `after` and the end of the period."""
    scanned = _select_newest_first(eligible, endpoint, period)
    deliveries = Delivery.objects.filter(endpoint=endpoint.pk, event=OuterRef("pk"))
    rows = eligible.select_matching().filter(
        ~Exists(deliveries),
        pk__in=scanned.values("pk")[:MAX_SCANNED_EVENTS],
        fanned_out_at__gt=after,
        fanned_out_at__lte=period.until,
        occurred_at__gt=eligible.retention_cutoff,
        replay_of=None,
    )
    counted = eligible.exclude_filtered(rows).order_by("occurred_at").values("pk")[: counts.MAX_COUNTED]
    groups = Event.objects.using(rows.db).filter(pk__in=counted).values(*_MATCHED_COLUMNS)
    for group in groups.annotate(first=Min("pk"), total=Count("pk"), oldest_at=Min("occurred_at")):
        # SQL only prefilters the events. All events of a group match, or none.
        if eligible.matches(Event(pk=group["first"], **{name: group[name] for name in _MATCHED_COLUMNS})):
            yield Unqueued(group["total"], group["oldest_at"])
    first_unread = scanned.values_list("fanned_out_at", flat=True)[
        MAX_SCANNED_EVENTS : MAX_SCANNED_EVENTS + 1
    ]
    yield Unqueued(is_capped=any(at is None or at > after for at in first_unread))


def _select_newest_first(eligible: EligibleEvents, endpoint: Endpoint, period: Downtime) -> QuerySet[Event]:
    """Return the events in the endpoint's scope, from the end of the period backward, in index order."""
    rows = eligible.select_in_scope()
    if endpoint.scope == "platform":
        return (rows.filter(pk__lte=period.last_event_id) if period.pk else rows).order_by("-pk")
    time_range = (period.since - MAX_EVENT_AGE, period.until + MAX_FUTURE_OFFSET)
    return rows.filter(occurred_at__range=time_range).order_by("-occurred_at", "-pk")


def delete_settled_downtimes(alias: str) -> None:
    """Delete past periods without a missed event, so that they are not searched again.

    Each call checks a random sample, which gives every period its turn without a stored position.
    """
    now = transactions.db_now(alias)
    rows = Downtime.objects.using(alias).filter(until__lt=now - MAX_FAN_OUT_DURATION)
    sample = list(rows.order_by("?").values_list("pk", flat=True)[:MAX_CHECKED_DOWNTIMES])
    if not sample:
        return
    retention = load_retention(alias, keep_on_error=True)
    for downtime in rows.filter(pk__in=sample).select_related("endpoint__state"):
        eligible = EligibleEvents(alias, downtime.endpoint, now, retention=retention)
        if (
            downtime.endpoint.deleted_at
            or _count_periods(eligible, downtime.endpoint, [downtime]) == Unqueued()
        ):
            downtime.delete()
