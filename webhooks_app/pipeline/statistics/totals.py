"""Maintain cumulative counters, which never decrease when the underlying rows are pruned.

The periodic sweep adds each completed minute to the totals. It also stores summary rows for that minute,
which add up the statistics of all endpoints. To get current values, `read_totals()` adds the statistics that
were recorded after the last completed minute.
"""

from collections import Counter
from collections.abc import Iterable
from datetime import UTC, datetime, timedelta
from functools import partial
from typing import Any

from django.db.models import Min, Q, QuerySet, Sum

from ...conf import current
from ...core.monitoring.service_level import get_event_class
from ...db.dialect import get_column_types
from ...db.locks import try_lock
from ...db.transactions import Tx, db_now, run_transaction
from ...models import AuditEntry, Statistic, Total
from ...models.access import DISABLE_ENTRIES
from ...models.statistic import statistic_sums

ATTEMPTS, DEAD, DURATIONS, DISABLES = "attempts", "dead", "durations", "disables"
DURATION_SUM = "duration_sum"
FINAL_STATES = "final_states"
DEAD_BY_CLASS = "dead_by_class"
SWEEP_REPAIRS = "sweep_repairs"
REJECTED_RECORDS = "rejected_records"
# The latency totals by the result of the first attempt. Labels are `<class>:<bucket>` and `<class>:sum`.
LATENCIES = {"succeeded": "latency_first", "failed": "latency_retried"}
# Latency rows are kept this long after they were added to the totals, because a concurrent reader may still
# need them.
_LATENCY_RETENTION = timedelta(minutes=5)
# The name and label of the row that holds the Unix timestamp up to which the totals are complete. It is
# stored with the totals, so that one query reads consistent values.
_UNTIL = ("until", "")
# A minute is added to the totals only this long after it ends, so that its transactions have committed.
SETTLE_DELAY = timedelta(minutes=1)
# The longest period that one transaction adds when it catches up.
_MAX_PERIOD = timedelta(hours=1)

_TYPES = get_column_types(Total, "name, label, count")
_COUNTERS = ("count", *Statistic.STATE_COLUMNS)
_AGGREGATE_STATISTICS = f"""
    INSERT INTO webhooks_app_statistic (
        endpoint_id,
        at,
        event_type,
        outcome,
        error,
        http_status,
        latency,
        {", ".join(_COUNTERS)}
    )
    SELECT
        {Statistic.ALL_ENDPOINTS} AS endpoint_id,
        at,
        '' AS event_type,
        outcome,
        '' AS error,
        0 AS http_status,
        latency,
        {", ".join(map("sum({})".format, _COUNTERS))}
    FROM webhooks_app_statistic
    WHERE at >= %(since)s
        AND at < %(until)s
        AND endpoint_id > {Statistic.ALL_ENDPOINTS}
    GROUP BY at, outcome, latency
"""
_ADD = """ON CONFLICT (name, label) DO UPDATE SET count = webhooks_app_total.count + excluded.count"""

Totals = Counter[tuple[str, str]]


def read_totals() -> Totals:
    """Return the totals by name and label.

    - ATTEMPTS is labeled by error code, with "" for a success.
    - DURATIONS is labeled by the bucket of `core.monitoring.histogram`.
    - DURATION_SUM is the attempts' total duration in milliseconds, and has no label.
    - DISABLES is labeled by the reason for disabling an endpoint.
    - DEAD counts the deliveries that finished without success, and has no label.
    - FINAL_STATES counts those deliveries by state, and DEAD_BY_CLASS counts them by event class.
    - SWEEP_REPAIRS counts the state rows that the periodic sweep repaired, and has no label.
    - REJECTED_RECORDS counts the topic records that could not become events, and has no label.
    """
    counts = _read_stored()
    since = counts.pop(_UNTIL, 0)
    counts.update(_count_period(since=_to_datetime(since)))
    return counts


def add_to_total(tx: Tx, name: str, count: int) -> None:
    """Increase a total that has no label and is not derived from the statistics."""
    if count:
        tx.insert("webhooks_app_total", _TYPES, [(name, "", count)], suffix=_ADD)


def are_totals_behind(now: datetime) -> bool:
    """Return whether a completed minute has not been added to the totals."""
    return _read_stored()[_UNTIL] < _get_settled_time(now).timestamp()


def _get_settled_time(now: datetime) -> datetime:
    return (now - SETTLE_DELAY).replace(second=0, microsecond=0)


def update_totals() -> bool:
    """Add at most an hour of completed minutes to the totals, and return whether there were any."""
    now = db_now()
    if not are_totals_behind(now):
        return False
    run_transaction(current().DATABASE, partial(_add_period, until=_get_settled_time(now)), durable=False)
    return True


def _add_period(tx: Tx, until: datetime) -> None:
    if try_lock(tx, "totals") is None:
        return  # Another process is updating the totals.
    stored_until = _read_stored()[_UNTIL]
    since = _to_datetime(stored_until)
    first_minute = Statistic.objects.filter(at__gte=since).aggregate(at=Min("at"))["at"]
    until = until if first_minute is None else min(until, first_minute + _MAX_PERIOD)
    # Another process may have added this period already.
    if since < until:
        counts = _count_period(since=since, until=until)
        # The upsert adds to the stored value, so pass the difference from the previous timestamp.
        counts[_UNTIL] = int(until.timestamp()) - stored_until
        tx.insert("webhooks_app_total", _TYPES, [(*key, counts[key]) for key in sorted(counts)], suffix=_ADD)
        tx.execute(_AGGREGATE_STATISTICS, {"since": since, "until": until})
        tx.execute(
            "DELETE FROM webhooks_app_statistic WHERE endpoint_id < 0 AND at < %(before)s",
            {"before": since - _LATENCY_RETENTION},
        )


def get_combined_statistics(since: datetime) -> QuerySet[Statistic]:
    """Return the statistics of all endpoints from `since`, using the summary rows where they exist."""
    summary_rows = Q(endpoint_id=Statistic.ALL_ENDPOINTS, at__gte=since)
    until = max(since, _to_datetime(_read_stored()[_UNTIL]))
    recent_rows = Q(at__gte=until) & ~Q(endpoint_id=Statistic.ALL_ENDPOINTS)
    return Statistic.objects.filter(summary_rows | recent_rows)


def _read_stored() -> Totals:
    rows = Total.objects.values_list("name", "label", "count")
    return Counter({(name, label): count for name, label, count in rows})


def _count_period(*, since: datetime, until: datetime | None = None) -> Totals:
    counts = _count_latencies(since, until)
    attempts = Statistic.objects.exclude(endpoint_id=Statistic.ALL_ENDPOINTS).order_by()
    attempts = attempts.filter(**_between("at", since, until))
    groups: Iterable[Any] = attempts.values("error", "outcome", "latency").annotate(
        Sum("duration_sum_ms"), **statistic_sums()
    )
    for group in groups:
        counts[ATTEMPTS, group["error"]] += group["total_attempts"]
        counts[DURATIONS, str(group["latency"])] += group["total_attempts"]
        counts[DURATION_SUM, ""] += group["duration_sum_ms__sum"]
        if group["outcome"] == Statistic.Outcome.FAILED:
            counts[DEAD, ""] += group["total"]
            counts.update(
                {(FINAL_STATES, state): group[f"total_{state}"] for state in Statistic.STATE_COLUMNS}
            )
    if counts[DEAD, ""]:
        failed = attempts.filter(outcome=Statistic.Outcome.FAILED).values_list("event_type")
        for event_type, total in failed.annotate(total=statistic_sums()["total"]):
            counts[DEAD_BY_CLASS, get_event_class(current().EVENT_CLASSES, event_type)] += total
    entries = AuditEntry.objects.filter(DISABLE_ENTRIES, **_between("created_at", since, until))
    for reason in entries.values_list("details__reason", flat=True):
        counts[DISABLES, str(reason)] += 1
    return +counts  # Unary plus drops the zero counts.


def _count_latencies(since: datetime, until: datetime | None) -> Totals:
    counts: Totals = Counter()
    rows = Statistic.latencies.filter(latency_count__gt=0, **_between("at", since, until))
    groups: Iterable[Any] = rows.values_list("event_type", "latency").annotate(
        Sum("latency_count"), Sum("latency_sum_ms")
    )
    for labels, bucket, count, sum_ms in groups:
        first_attempt, _, event_class = labels.partition(":")
        counts[LATENCIES[first_attempt], f"{event_class}:{bucket}"] += count
        counts[LATENCIES[first_attempt], f"{event_class}:sum"] += sum_ms
    return counts


def _between(column: str, since: datetime, until: datetime | None) -> dict[str, Any]:
    return {f"{column}__gte": since, **({} if until is None else {f"{column}__lt": until})}


def _to_datetime(seconds: int) -> datetime:
    return datetime.fromtimestamp(seconds, UTC)
