"""Select the events or deliveries of a period, for recoveries, replays, bulk retries and lists.

A period has the events that occurred in it, and also the earlier delayed events that became due in it.
"""

from dataclasses import dataclass
from datetime import datetime

from django.db.models import Q


@dataclass(frozen=True, slots=True, kw_only=True)
class Period:
    """The time from `since` (inclusive) to `until` (exclusive). A bound is None if there is none.

    Attributes:
        due_by: Delayed events that are due after this time are not added. It is usually the current time.
        event_column: The time by which events are selected. `recorded_at` is when they were emitted.
    """

    since: datetime | None
    until: datetime | None = None
    due_by: datetime | None
    event_column: str = "occurred_at"

    def build_event_filter(self) -> Q:
        """Return a filter for the period's events."""
        if self.since is None:
            return self.build_range_filter(self.event_column)
        return self.build_range_filter(self.event_column) | self.build_due_event_filter()

    def build_due_event_filter(self) -> Q:
        """Return a filter for the delayed events that occurred before the period and became due in it."""
        return self.build_due_filter("deliver_at") & Q(**{f"{self.event_column}__lt": self.since})

    def build_delivery_filter(self, column: str = "occurred_at") -> Q:
        """Return a filter for the deliveries whose `column` or whose event's due time is in the period."""
        if self.since is None:
            return self.build_range_filter(column)
        # A debounced delivery has `delayed_until` too.
        is_due = self.build_due_filter("delayed_until") & Q(debounce_key=None)
        return self.build_range_filter(column) | is_due

    def build_range_filter(self, column: str) -> Q:
        """Return a filter for the rows whose `column` is in the period."""
        bounds = {f"{column}__gte": self.since, f"{column}__lt": self.until}
        return Q(**{lookup: time for lookup, time in bounds.items() if time is not None})

    def build_due_filter(self, column: str) -> Q:
        """Return a filter for the rows whose due time `column` is in the period."""
        has_passed = Q() if self.due_by is None else Q(**{f"{column}__lte": self.due_by})
        return self.build_range_filter(column) & has_passed
