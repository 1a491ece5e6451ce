"""Select the deliveries of a list or an export in the portal and the API.

Lists are ordered by event, newest first, and use keyset pagination. A page scans a limited number of rows, so
it can be short or empty even though more matches follow.
"""

from dataclasses import dataclass, field, replace
from datetime import datetime
from functools import partial
from heapq import nlargest
from typing import Final, Self

from django.db.models import F, OuterRef, Q, QuerySet, Subquery
from django.db.models.lookups import IsNull

from ...db.keyset import InArray, Key, ScanLimiter, skip_other_periods
from ...db.transactions import db_now
from ...models import Attempt, Delivery, Endpoint, Event
from ..access.actor import Actor
from ..access.visible import MAX_MERGED_OWNERS
from .newest import limit_delivery_scan, limit_scan_per_endpoint
from .period_keys import build_delivery_key_filter, find_previous_delivered_event
from .periods import Period
from .query import build_query
from .search import MAX_INDEX_MATCHES, EventMatches, search_events

# Matching text is slow, so the first page of an unindexed search scans fewer rows than later pages.
FIRST_SEARCH_SCAN_ROWS: Final = 250
# For a search with many matches, pages after the first read up to this many events from the search index.
# They can then skip directly to old matches, which a scan would take long to reach.
MAX_CANDIDATES: Final = 50_000


@dataclass(frozen=True, slots=True, kw_only=True)
class DeliverySelection:
    """A filtered list of deliveries.

    Attributes:
        endpoints: The endpoints whose deliveries are listed. The actor must be allowed to see them.
        endpoint_id: The primary key of one of these endpoints, to list only its deliveries.
        condition: A filter on the deliveries' own columns.
        since, until: The period in which the deliveries were created or their delayed events became due,
            excluding `until`.
        is_dead: Whether `condition` selects only deliveries that finished without success (the status
            `dead`). These deliveries have their own index.
        events: Searches that the event must match.
        warnings: Explanations of why the result of a search may be incomplete.
        test_attempt: The attempt of a test event that the search found instead of a delivery.
    """

    endpoints: QuerySet[Endpoint]
    endpoint_id: int | None = None
    condition: Q = field(default_factory=Q)
    since: datetime | None = None
    until: datetime | None = None
    is_dead: bool = False
    events: tuple[EventMatches, ...] = ()
    warnings: tuple[str, ...] = ()
    test_attempt: Attempt | None = None

    def filter_events(self, matches: EventMatches) -> Self:
        """Keep the deliveries of these events."""
        return replace(self, events=(*self.events, matches))

    def filter_type(self, event_type: str | None) -> Self:
        """Keep the deliveries of one event type. If the type is empty, keep all deliveries."""
        if not event_type:
            return self
        events = Event.objects.all()
        return self.filter_events(EventMatches(events.filter(type=event_type)))

    def search(self, actor: Actor, text: str | None) -> Self:
        """Keep the deliveries that match a search. If the text is empty, keep all deliveries."""
        if not text:
            return self
        endpoints = self.endpoints.filter(pk=self.endpoint_id) if self.endpoint_id else self.endpoints
        query = build_query(endpoints, text, partial(search_events, actor))
        selection = replace(self, warnings=query.warnings, test_attempt=query.test_attempt)
        if query.endpoint_condition:
            endpoints = endpoints.filter(query.endpoint_condition)
            selection = replace(selection, endpoints=endpoints, endpoint_id=None)
        if query.events is not None:
            selection = selection.filter_events(query.events)
        if query.delivery_ids is None:
            return selection
        selection = replace(selection, condition=self.condition & Q(pk__in=query.delivery_ids))
        ids = list(selection.select_page().values_list("event_id", flat=True))
        events = Event.objects.filter(pk__in=ids)
        return selection.filter_events(EventMatches(events, ids))

    def select_all(self) -> QuerySet[Delivery]:
        """Return the deliveries, in a form that is efficient for reading all of them."""
        in_period = build_delivery_key_filter(self._build_period())
        matches = (Q(event__in=each.rows) for each in self.events if each.ids is None)
        if not in_period or self.endpoint_id:
            return self._filter(in_period, *matches)
        # Given a subquery, the planner expects an average endpoint, and reads all deliveries of a busy one.
        ids = list(self.endpoints.order_by().values_list("pk", flat=True)[: MAX_MERGED_OWNERS + 1])
        is_listed = Q(endpoint__in=ids) if len(ids) <= MAX_MERGED_OWNERS else Q()
        return self._filter(in_period, is_listed, *matches)

    def select_page(self) -> QuerySet[Delivery]:
        """Return the deliveries, in a form that is efficient within the bounds of `limit_scan()`."""
        # With a join instead of a correlated subquery, the planner may read every event in the page's range,
        # which is slow for an endpoint that receives few of them.
        scanned = (each.rows.filter(pk=OuterRef("event_id")) for each in self.events if each.ids is None)
        return self._filter(*(Q(IsNull(Subquery(rows.values("pk")), False)) for rows in scanned))

    def is_quick_scan(self, last: Key | None) -> bool:
        """Return whether the page after the key `last` scans only FIRST_SEARCH_SCAN_ROWS rows.

        This applies to the first page of a slow text search, even if none of those rows match.
        """
        return last is None and any(each.is_partial_text for each in self.events)

    def limit_scan(self, *keys: str) -> ScanLimiter:
        """Return the function that limits how many rows each page scans.

        `keys` are the columns that order the list, and the first must be `event_id`. The function receives
        the key of the previous page's last row and the page size. It returns a condition for the rows to scan
        and the lowest key to scan, which is None if the scan reaches the end of the list.
        """
        if any(each.ids is not None for each in self.events):
            # The matching events are already known, so the scan needs no limit.
            return lambda last, limit: (Q(), None)

        def bound_scan(last: Key | None, limit: int) -> tuple[Q, Key | None]:
            if last is not None and (ids := self._find_candidates(last[0])) is not None:
                # A key is `[event_id]` or `[event_id, pk]`. A `pk` of 0 is below every delivery of the event.
                end = [ids[-1], 0][: len(keys)] if len(ids) == MAX_INDEX_MATCHES else None
                return Q(InArray(F("event_id"), ids)), end
            is_filtered = bool(self.condition or self.events or self.since or self.until)
            if self.is_quick_scan(last):
                is_filtered, limit = False, FIRST_SEARCH_SCAN_ROWS
            limiter = self._build_limiter(*keys, is_dead=self.is_dead, is_filtered=is_filtered)
            if self.since or self.until:
                limiter = self._skip_other_periods(limiter, *keys)
            return limiter(last, limit)

        return bound_scan

    def _skip_other_periods(self, limiter: ScanLimiter, *keys: str) -> ScanLimiter:
        period = self._build_period()
        find_previous = partial(find_previous_delivered_event, self._select_any_period(), period)
        in_period = Delivery.objects.filter(period.build_delivery_filter("created_at"))
        return skip_other_periods(
            limiter, find_previous, *keys, has_until=bool(self.until), in_period=in_period
        )

    def _find_candidates(self, newest_pk: int) -> list[int] | None:
        """Return the primary keys of the next events that can match, in descending order from `newest_pk`.

        Return None if the search index cannot supply them, so that a scan is needed.
        """
        for each in self.events:
            if each.candidates is not None:
                ids = list(each.candidates.values_list("pk", flat=True)[: MAX_CANDIDATES + 1])
                if len(ids) <= MAX_CANDIDATES:
                    return nlargest(MAX_INDEX_MATCHES, (key for key in ids if key <= newest_pk))
        return None

    def _build_limiter(self, *keys: str, **options: bool) -> ScanLimiter:
        if self.endpoint_id:
            return limit_scan_per_endpoint([self.endpoint_id], *keys, **options)
        return limit_delivery_scan(self.endpoints, *keys, **options)

    def _build_period(self) -> Period:
        now = db_now() if self.since else None
        return Period(since=self.since, until=self.until, due_by=now)

    def _filter(self, *conditions: Q) -> QuerySet[Delivery]:
        is_in_period = self._build_period().build_delivery_filter("created_at")
        return self._select_any_period().filter(is_in_period, *conditions)

    def _select_any_period(self) -> QuerySet[Delivery]:
        return Delivery.objects.filter(
            self.condition,
            *(InArray(F("event_id"), each.ids) for each in self.events if each.ids is not None),
            Q(endpoint=self.endpoint_id) if self.endpoint_id else Q(endpoint__in=self.endpoints.order_by()),
        )
