"""Select the events or deliveries of a period, for recoveries, replays, bulk retries and lists.

A period has the events that occurred or were emitted in it, and also the earlier delayed events that became
due in it. Recoveries and bulk retries go by the time of emission, so that they find backdated events.
"""

from dataclasses import dataclass
from datetime import datetime

from django.db.models import OuterRef, Q, Subquery
from django.db.models.lookups import GreaterThanOrEqual, LessThan

from ...db.time_keys import MAX_DISORDER, clamp_time
from ...models import Event
from ...models.event import IS_OUT_OF_ORDER
from ...pipeline.emitting.validation import MAX_FUTURE_OFFSET


@dataclass(frozen=True, slots=True, kw_only=True)
class Period:
    """The time from `since` (inclusive) to `until` (exclusive). A bound is None if there is none.

    Attributes:
        due_by: Delayed events that are due after this time are not added. It is usually the current time.
        by_emission: Select events by `recorded_at` instead of `occurred_at`. An event that is dated ahead is
            also included if the period starts between these times, because lists show its `occurred_at`.
    """

    since: datetime | None
    until: datetime | None = None
    due_by: datetime | None
    by_emission: bool = False

    def build_event_filter(self) -> Q:
        """Return a filter for the period's events."""
        in_period = self.build_time_filter()
        return in_period if self.since is None else in_period | self.build_due_event_filter()

    def build_owner_index_filter(self) -> Q:
        """Return a filter that all of the period's events pass, for the index of a tenant or partner.

        That index has only `occurred_at`. Do not use this filter in a scan by primary key, where each batch
        could read all backdated events.
        """
        if not self.by_emission or self.since is None:
            return Q()
        end = self.until and clamp_time(self.until) + MAX_FUTURE_OFFSET + MAX_DISORDER
        nearby = Period(since=clamp_time(self.since) - MAX_DISORDER, until=end, due_by=None)
        is_backdated = IS_OUT_OF_ORDER & self.build_range_filter("recorded_at")
        return nearby.build_time_filter() | is_backdated | self.build_due_event_filter()

    def build_time_filter(self) -> Q:
        """Return a filter for the period's events, without the earlier ones that became due in it."""
        if not self.by_emission:
            return self.build_range_filter("occurred_at")
        has_started = Q(recorded_at__gte=self.since) | Q(occurred_at__gte=self.since) if self.since else Q()
        return has_started & Q(recorded_at__lt=self.until) if self.until else has_started

    def build_due_event_filter(self) -> Q:
        """Return a filter for the delayed events that precede the period and became due in it."""
        column = "recorded_at" if self.by_emission else "occurred_at"
        return self.build_due_filter("deliver_at") & Q(**{f"{column}__lt": self.since})

    def build_delivery_filter(self, column: str = "occurred_at") -> Q:
        """Return a filter for the deliveries whose `column` or whose event's due time is in the period."""
        in_period = self._build_emission_filter() if self.by_emission else self.build_range_filter(column)
        if self.since is None:
            return in_period
        # A debounced delivery has `delayed_until` too.
        is_due = self.build_due_filter("delayed_until") & Q(debounce_key=None)
        return in_period | is_due

    def _build_emission_filter(self) -> Q:
        """Return `build_time_filter()` for deliveries. With a join, the planner may read all events."""
        emitted_at = Subquery(Event.objects.filter(pk=OuterRef("event_id")).values("recorded_at"))
        condition = Q()
        if self.since:
            # A delivery is never created before its event, so older ones need no lookup.
            is_recent = Q(created_at__gte=clamp_time(self.since) - MAX_DISORDER)
            is_backdated = is_recent & Q(GreaterThanOrEqual(emitted_at, self.since))
            condition = Q(occurred_at__gte=self.since) | is_backdated
        return condition & Q(LessThan(emitted_at, self.until)) if self.until else condition

    def build_range_filter(self, column: str) -> Q:
        """Return a filter for the rows whose `column` is in the period."""
        bounds = {f"{column}__gte": self.since, f"{column}__lt": self.until}
        return Q(**{lookup: time for lookup, time in bounds.items() if time is not None})

    def build_due_filter(self, column: str) -> Q:
        """Return a filter for the rows whose due time `column` is in the period."""
        has_passed = Q() if self.due_by is None else Q(**{f"{column}__lte": self.due_by})
        return self.build_range_filter(column) & has_passed
