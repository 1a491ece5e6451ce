"""Count failed and recovered deliveries from the delivery rows.

The counters in `Statistic` never decrease. They include a delivery each time it fails, even after it has
been recovered, so they cannot show how many events are still undelivered.
"""

from collections import Counter, defaultdict
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from typing import Final

from django.db.models import F, Q

from ..conf import current
from ..core.states import CANCELLED, UNDELIVERED_STATES
from ..db.transactions import open_cursor
from ..models import Delivery, Statistic
from .statistics import Metrics

# A cancelled delivery was stopped on purpose, so it is not a failure.
FAILED_STATES: Final = sorted(state.value for state in UNDELIVERED_STATES - {CANCELLED})
# Failed deliveries that never arrived and that no operator has dismissed with "Ignore".
UNRESOLVED: Final = Q(state__in=FAILED_STATES, first_delivered_at=None) & (
    Q(endpoint__state__ignored_at=None) | Q(finished_at__gt=F("endpoint__state__ignored_at"))
)
# A page counts at most this many rows. Above the limit, it uses the counters.
MAX_ROWS: Final = 50_000

# SQLite uses a partial index only if the query repeats its condition exactly.
_COUNT_SQL: Final = f"""SELECT endpoint, FLOOR(({{seconds}} - %s) / %s), count(*) FROM (
 SELECT {{endpoint}} AS endpoint, finished_at FROM webhooks_app_delivery
 WHERE state IN ({", ".join(f"'{state}'" for state in sorted(UNDELIVERED_STATES))}) AND state <> '{CANCELLED}'
 AND first_delivered_at IS NULL AND finished_at BETWEEN %s AND %s AND {{condition}} LIMIT %s
) AS failed GROUP BY 1, 2"""


@dataclass(frozen=True, slots=True)
class FailureCounts:
    """The number of deliveries that are still failed, by endpoint and by start of the interval."""

    counts: defaultdict[int, Counter[datetime]]
    # Counts of earlier intervals are lower bounds, because rows were pruned or were too many to read.
    exact_from: datetime

    def apply(self, intervals: Iterable[Metrics], endpoint_id: int = Statistic.TOGETHER) -> list[Metrics]:
        """Replace the failure counters in `intervals`, and add the intervals that have only failures."""
        counts, failed = self.counts[endpoint_id], Statistic.Outcome.FAILED
        by_start = {start: Metrics(start) for start in counts}
        by_start.update((interval.at, interval) for interval in intervals if interval.at)
        for start, interval in by_start.items():
            counter = interval.outcomes[failed] if start < self.exact_from else 0
            interval.outcomes[failed] = max(counts[start], counter)
        return [by_start[start] for start in sorted(by_start)]


def count_failures(
    alias: str,
    since: datetime,
    now: datetime,
    *,
    interval: timedelta = timedelta(hours=1),
    endpoint_ids: Sequence[int] | None = None,
) -> FailureCounts:
    """Count the deliveries that failed after `since` and have never been delivered.

    Intervals start at the full hour (UTC) before `since`. Without `endpoint_ids`, all endpoints are
    counted together.
    """
    origin = since.astimezone(UTC).replace(minute=0, second=0, microsecond=0)
    counts: defaultdict[int, Counter[datetime]] = defaultdict(Counter)
    with open_cursor(alias) as tx:
        condition, ids = (
            ("TRUE", []) if endpoint_ids is None else tx.dialect.in_condition("endpoint_id", endpoint_ids)
        )
        column = Statistic.TOGETHER if endpoint_ids is None else "endpoint_id"
        sql = _COUNT_SQL.format(
            seconds=tx.dialect.epoch_sql("finished_at"), endpoint=column, condition=condition
        )
        window = tx.dialect.adapt_datetime(since), tx.dialect.adapt_datetime(now)
        tx.execute(sql, [origin.timestamp(), interval.total_seconds(), *window, *ids, MAX_ROWS])
        first, last = (since - origin) // interval, (now - origin) // interval
        for endpoint_id, index, count in tx.fetchall():
            # SQLite rounds timestamps, which can move a row just outside the window.
            counts[endpoint_id][origin + interval * min(max(int(index), first), last)] += count
    is_truncated = sum(each.total() for each in counts.values()) >= MAX_ROWS
    return FailureCounts(counts, now if is_truncated else now - timedelta(days=current().RETENTION_DAYS))


def count_recovered(alias: str, since: datetime, endpoint_id: int | None = None) -> int:
    """Count the deliveries that had failed permanently and then arrived after `since`."""
    rows = Delivery.objects.using(alias).filter(
        previously_failed_at__isnull=False, first_delivered_at__gte=since
    )
    return (rows if endpoint_id is None else rows.filter(endpoint_id=endpoint_id)).count()
