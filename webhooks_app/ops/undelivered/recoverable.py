"""Count the missed deliveries and the later retries that a recovery can still send.

A recovery skips an event that has expired or was erased, or to which the endpoint no longer subscribes.
"""

from collections import Counter
from collections.abc import Mapping, Sequence
from datetime import datetime
from typing import Final

from ...actions.deliveries.eligible import EligibleEvents
from ...actions.deliveries.missed_counts import MIN_RETRY_DELAY
from ...core.states import PENDING
from ...db.transactions import open_cursor
from ...models import Delivery, Endpoint, Event
from ...pipeline.scheduling.states import EPOCH
from . import counts
from .downtime import MATCHED_COLUMNS

# The same deliveries as the count of failed deliveries, through the same index.
_LIST_FAILURES: Final = f"""
    SELECT d.event_id
    FROM webhooks_app_delivery d
    WHERE {counts.FAILED_AFTER_SQL.format(id="%(endpoint_id)s", after="%(dismissed_at)s")}
        AND d.occurred_at > %(cutoff)s
    ORDER BY d.endpoint_id, d.finished_at
    {counts.HIDDEN_LIMIT_SQL}
"""
_LIST_LATER_RETRIES: Final = " UNION ALL ".join(
    f"""
    SELECT *
    FROM (
        SELECT d.event_id
        FROM webhooks_app_delivery d
        WHERE d.endpoint_id = %(endpoint_id)s
            AND d.state = '{PENDING}'
            AND d.priority = {priority}
            AND {counts.IS_LATER_RETRY_SQL}
            AND d.occurred_at > %(cutoff)s
        ORDER BY d.due_at, d.id
        LIMIT %(limit)s
    ) AS priority_{priority}
    """
    for priority in Delivery.Priority.values
    if priority != Delivery.Priority.DELAYED
)
_COUNT_EVENT_GROUPS: Final = f"""
    SELECT %(endpoint_id)s, count(*), min(e.id), {", ".join(MATCHED_COLUMNS)}
    FROM ({{deliveries}}) AS found
    JOIN webhooks_app_event e ON e.id = found.event_id
    WHERE (e.expires_at IS NULL OR e.expires_at > %(now)s)
        AND (e.body IS NOT NULL OR e.outbox_alias IS NOT NULL)
    GROUP BY {", ".join(MATCHED_COLUMNS)}
"""
_COLUMN_TYPES: Final = {"endpoint_id": "bigint", "dismissed_at": "timestamptz", "cutoff": "timestamptz"}


def count_recoverable_failures(
    endpoints: Sequence[Endpoint], eligible: Mapping[int, EligibleEvents], now: datetime
) -> Counter[int]:
    """Return the counts by endpoint ID. `eligible` has the same keys.

    Payloads are not read, so an event counts even if it fails a payload filter that was added later.
    """
    return _count_recoverable(_LIST_FAILURES, endpoints, eligible, now=now)


def count_recoverable_retries(
    endpoints: Sequence[Endpoint], eligible: Mapping[int, EligibleEvents], now: datetime
) -> Counter[int]:
    """Count the later retries, like `count_recoverable_failures()`."""
    return _count_recoverable(_LIST_LATER_RETRIES, endpoints, eligible, now=now)


def _count_recoverable(
    deliveries_sql: str,
    endpoints: Sequence[Endpoint],
    eligible: Mapping[int, EligibleEvents],
    *,
    now: datetime,
) -> Counter[int]:
    table = [
        (row.pk, row.state.dismissed_at or EPOCH, eligible[row.pk].retention_cutoff) for row in endpoints
    ]
    with open_cursor() as tx:
        params = {"now": now, "soon": now + MIN_RETRY_DELAY, "limit": counts.MAX_COUNTED}
        groups = tx.query_union(
            _COUNT_EVENT_GROUPS.format(deliveries=deliveries_sql), params, (_COLUMN_TYPES, table)
        )
    totals: Counter[int] = Counter()
    for endpoint_id, total, event_pk, *values in groups:
        event = Event(pk=event_pk, **dict(zip(MATCHED_COLUMNS, values, strict=True)))
        if eligible[endpoint_id].is_subscribed(event):
            totals[endpoint_id] += total
    return totals
