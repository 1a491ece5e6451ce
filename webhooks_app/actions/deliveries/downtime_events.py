"""Find the events of a period in which an endpoint was disabled, at a bounded cost."""

from datetime import timedelta
from typing import Final

from django.db.models import QuerySet

from ...models import Downtime, Endpoint, Event
from ...models.event import IS_OUT_OF_ORDER
from ...pipeline.emitting.validation import MAX_FUTURE_OFFSET
from .eligible import EligibleEvents

# A count reads at most this many events for each period, and at most this many periods.
MAX_SCANNED_EVENTS: Final = 50_000
MAX_PERIODS: Final = 20
# The events are indexed by `occurred_at`, so one that occurred this long before the period needs a search
# of its own. See `select_backdated()`.
MAX_EVENT_AGE: Final = timedelta(days=1)
# `fanned_out_at` records the start of a fan-out. A fan-out that started shortly before the endpoint was
# disabled may still have skipped the endpoint, so a search looks back by this much extra time.
MAX_FAN_OUT_DURATION: Final = timedelta(minutes=1)


def select_newest_first(
    eligible: EligibleEvents, endpoint: Endpoint, period: Downtime, max_age: timedelta = MAX_EVENT_AGE
) -> QuerySet[Event]:
    """Return the events in the endpoint's scope, from the end of the period backward, in index order."""
    rows = eligible.select_in_scope()
    if endpoint.scope == "platform":
        return (rows.filter(pk__lte=period.last_event_id) if period.pk else rows).order_by("-pk")
    time_range = (period.since - max_age, period.until + MAX_FUTURE_OFFSET)
    return rows.filter(occurred_at__range=time_range).order_by("-occurred_at", "-pk")


def select_backdated(eligible: EligibleEvents, period: Downtime, max_age: timedelta) -> QuerySet[Event]:
    """Return the events of a tenant or partner that are dated too far back for `select_newest_first()`.

    Do not order them, so that the planner can use the index of out-of-order events.
    """
    start = period.since - max_age
    return eligible.select_in_scope().filter(
        IS_OUT_OF_ORDER,
        occurred_at__gt=eligible.retention_cutoff,
        occurred_at__lt=start,
        recorded_at__range=(start, period.until),
    )
