"""Totals: what has been counted since the beginning. They never fall, though the rows behind them go one day.

Once a minute is over, the tick adds what it counted to the totals, and sums it up over all endpoints; whoever
reads them adds what came since.
"""

from collections import Counter
from collections.abc import Iterable
from datetime import UTC, datetime, timedelta
from functools import partial
from typing import Any

from django.db.models import Min, Q, QuerySet

from ..db.dialect import types_of
from ..db.locks import try_lock
from ..db.transactions import Tx, db_now, run_transaction
from ..models import AuditEntry, Statistic, Total
from ..models.access import DISABLED
from ..models.statistic import statistic_sums

ATTEMPTS, DEAD, DURATIONS, DISABLES = "attempts", "dead", "durations", "disables"
FINAL_STATES = "final_states"
# The row that says up to when everything is added, in seconds since 1970: read with the others, at once.
_UNTIL = ("until", "")
# No transaction that counts something lasts so long after the minute it counts for.
SETTLED = timedelta(minutes=1)
# So much is added in one transaction, should nobody have done so for long.
_STEP = timedelta(hours=1)

_TYPES = types_of(Total, "name, label, count")
_COUNTERS = ("count", *Statistic.STATE_COLUMNS)
_TOGETHER = f"""INSERT INTO webhooks_app_statistic
(endpoint_id, at, event_type, outcome, error, http_status, latency, {", ".join(_COUNTERS)})
SELECT {Statistic.TOGETHER}, at, '', outcome, '', 0, latency, {", ".join(map("sum({})".format, _COUNTERS))}
FROM webhooks_app_statistic
WHERE at >= %s AND at < %s AND endpoint_id <> {Statistic.TOGETHER} GROUP BY at, outcome, latency"""
_ADD = """ON CONFLICT (name, label) DO UPDATE SET count = webhooks_app_total.count + excluded.count"""

Totals = Counter[tuple[str, str]]


def totals(alias: str) -> Totals:
    """Return the totals by name and label.

    ATTEMPTS is labelled by error ("" for a success), DURATIONS by step of `core.histogram`, DISABLES by
    reason and FINAL_STATES by unsuccessful state. DEAD counts deliveries that failed permanently.
    """
    found = _added(alias)
    since = found.pop(_UNTIL, 0)
    found.update(_counted(alias, since=_moment(since)))
    return found


def add_up(alias: str) -> bool:
    """Add the minutes that are over, an hour's at most; return whether there were any."""
    until = (db_now(alias) - SETTLED).replace(second=0, microsecond=0)
    if _added(alias)[_UNTIL] >= until.timestamp():
        return False
    run_transaction(alias, partial(_add, until=until), durable=False)
    return True


def _add(tx: Tx, until: datetime) -> None:
    if try_lock(tx, "totals") is None:
        return  # another process is at it
    seconds = _added(tx.alias)[_UNTIL]
    since = _moment(seconds)
    first = Statistic.objects.using(tx.alias).filter(at__gte=since).aggregate(at=Min("at"))["at"]
    until = until if first is None else min(until, first + _STEP)
    # Another process may have been first.
    if since < until:
        found = _counted(tx.alias, since=since, until=until)
        found[_UNTIL] = int(until.timestamp()) - seconds
        tx.insert("webhooks_app_total", _TYPES, [(*key, found[key]) for key in sorted(found)], tail=_ADD)
        tx.execute(_TOGETHER, [tx.dialect.time(since), tx.dialect.time(until)])


def together(alias: str, since: datetime) -> QuerySet[Statistic]:
    """Return counts since a moment that sum up to those of all endpoints, and are as few as can be."""
    added = Q(endpoint_id=Statistic.TOGETHER, at__gte=since)
    until = max(since, _moment(_added(alias)[_UNTIL]))
    later = Q(at__gte=until) & ~Q(endpoint_id=Statistic.TOGETHER)
    return Statistic.objects.using(alias).filter(added | later)


def _added(alias: str) -> Totals:
    rows = Total.objects.using(alias).values_list("name", "label", "count")
    return Counter({(name, label): count for name, label, count in rows})


def _counted(alias: str, *, since: datetime, until: datetime | None = None) -> Totals:
    found: Totals = Counter()
    attempts = Statistic.objects.using(alias).exclude(endpoint_id=Statistic.TOGETHER).order_by()
    attempts = attempts.filter(**_between("at", since, until))
    groups: Iterable[Any] = attempts.values("error", "outcome", "latency").annotate(**statistic_sums())
    for group in groups:
        found[ATTEMPTS, group["error"]] += group["total_attempts"]
        found[DURATIONS, str(group["latency"])] += group["total_attempts"]
        if group["outcome"] == Statistic.Outcome.FAILED:
            found[DEAD, ""] += group["total"]
            found.update(
                {(FINAL_STATES, state): group[f"total_{state}"] for state in Statistic.STATE_COLUMNS}
            )
    entries = AuditEntry.objects.using(alias).filter(DISABLED, **_between("created_at", since, until))
    for reason in entries.values_list("details__reason", flat=True):
        found[DISABLES, str(reason)] += 1
    return +found  # Unary plus drops the zero counts.


def _between(column: str, since: datetime, until: datetime | None) -> dict[str, Any]:
    return {f"{column}__gte": since, **({} if until is None else {f"{column}__lt": until})}


def _moment(seconds: int) -> datetime:
    return datetime.fromtimestamp(seconds, UTC)
