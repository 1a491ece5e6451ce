"""Count attempts and finished deliveries in the transaction that records them.

Callers hold the locks on the endpoints' state rows, so no other transaction updates the same counters.
"""

from bisect import bisect_left
from collections import Counter, defaultdict
from collections.abc import Mapping, Sequence
from datetime import datetime

from ...conf import current
from ...core.monitoring.histogram import get_bucket
from ...core.monitoring.service_level import LATENCY_BOUNDS, get_event_class
from ...db.dialect import get_column_types
from ...db.transactions import Tx, db_now
from ...models import Attempt, Statistic
from ..scheduling.scheduler_state import get_scheduler_state
from ..work import FailedDelivery
from .groups import Group

DELIVERED, RETRIED, FAILED = Statistic.Outcome.values
_KEY = "at, endpoint_id, event_type, outcome, error, http_status, latency"
_STATE_COLUMNS = Statistic.STATE_COLUMNS
_COUNTERS = ("count", "duration_sum_ms", "latency_count", "latency_sum_ms")
_ATTEMPT_TYPES = get_column_types(Statistic, f"{_KEY}, {', '.join(_COUNTERS)}")
_ALL_TYPES = get_column_types(Statistic, f"{_KEY}, {', '.join(_COUNTERS)}, {', '.join(_STATE_COLUMNS)}")
ADD_ON_CONFLICT = f"ON CONFLICT ({_KEY}) DO UPDATE SET " + ", ".join(
    f"{column} = webhooks_app_statistic.{column} + excluded.{column}"
    for column in (*_COUNTERS, *_STATE_COLUMNS)
)

# The event type, whether the first attempt succeeded, and the seconds from the event to the success.
LatencySample = tuple[str, bool, float]

_READ_DELIVERY_DETAILS = """
    SELECT
        d.id,
        (SELECT type FROM webhooks_app_event WHERE id = d.event_id),
        e.tenant_id,
        COALESCE(e.partner_id, (SELECT partner_id FROM webhooks_app_tenant WHERE id = e.tenant_id))
    FROM webhooks_app_delivery d
    LEFT JOIN webhooks_app_endpoint e ON e.id = LOOKUP(d.endpoint_id)
    WHERE d.id IN %(ids)s
"""


def count_delivered(tx: Tx, attempt: Attempt, now: datetime, samples: Sequence[LatencySample]) -> None:
    """Count an attempt as successful when its receipt arrives."""
    status, latency = attempt.http_status or 0, get_bucket(attempt.duration_ms)
    group = Group(attempt.endpoint_id, attempt.event_type, DELIVERED, "", status, latency)
    add_counts(tx, {group: [attempt.duration_ms]}, {}, now, samples=samples)


def count_finished_without_request(tx: Tx, deliveries: Sequence[FailedDelivery]) -> None:
    """Count deliveries that finished without success for a reason other than a failed attempt."""
    if not deliveries:
        return
    # Use the current time, because the caller's timestamp can be old, as in a long pruning run. The minute of
    # an old timestamp may already have been added to the totals.
    now = db_now(tx.alias)
    by_id = {delivery.delivery_id: delivery for delivery in deliveries}
    tx.execute(_READ_DELIVERY_DETAILS, {"ids": by_id})
    states: dict[Group, Counter[str]] = defaultdict(Counter)
    limiter = get_scheduler_state().statistic_group_limiter
    for delivery_id, event_type, tenant_id, partner_id in tx.fetchall():
        delivery = by_id[delivery_id]
        group = Group(delivery.endpoint_id, event_type or "", FAILED, delivery.error, 0, Statistic.NO_REQUEST)
        owner = (tenant_id, None) if partner_id is None else (None, partner_id)
        states[limiter.limit(group, owner, now)][delivery.state] += 1
    add_counts(tx, dict.fromkeys(states, ()), states, now)


def add_counts(
    tx: Tx,
    attempts: Mapping[Group, Sequence[int]],
    states: Mapping[Group, Counter[str]],
    now: datetime,
    *,
    samples: Sequence[LatencySample] = (),
) -> None:
    """Add attempts, final states and latencies to the current minute, with one statement.

    `attempts` has the duration of each attempt in milliseconds. Each group in `states` must be in `attempts`.
    """
    if not attempts:
        return
    minute = now.replace(second=0, microsecond=0)
    # Most batches have no failed delivery, so they use a shorter statement without the state columns.
    types, columns = (_ALL_TYPES, _STATE_COLUMNS) if states else (_ATTEMPT_TYPES, ())
    rows: list[tuple[object, ...]] = [
        (
            minute,
            *group,
            len(durations),
            sum(durations),
            None,
            None,
            *(states[group][column] if group in states else 0 for column in columns),
        )
        for group, durations in sorted(attempts.items())
    ]
    # Latency rows are marked by a negative endpoint ID (see `Statistic`). All samples of the batch are stored
    # under the ID of a single endpoint, whichever endpoints they came from, so that they need few rows. This
    # transaction has locked that endpoint's state row, so no other worker writes the same rows.
    latency_endpoint_id = -min(attempts).endpoint_id
    rows += [
        (
            minute,
            latency_endpoint_id,
            labels,
            DELIVERED,
            "",
            0,
            bucket,
            0,
            0,
            len(values),
            round(sum(values) * 1000),
            *[0] * len(columns),
        )
        for (labels, bucket), values in _group_samples(samples).items()
    ]
    tx.insert("webhooks_app_statistic", types, rows, suffix=ADD_ON_CONFLICT)


def _group_samples(samples: Sequence[LatencySample]) -> dict[tuple[str, int], list[float]]:
    """Return the latencies by their labels and bucket."""
    classes, groups = current().EVENT_CLASSES, defaultdict(list)
    for event_type, is_first_attempt, seconds in samples:
        labels = ("succeeded:" if is_first_attempt else "failed:") + get_event_class(classes, event_type)
        groups[labels, bisect_left(LATENCY_BOUNDS, seconds)].append(max(0.0, seconds))
    return groups
