"""Report: why one webhook fails, what it lacks, and how its last hour, day, week or month went."""

from collections.abc import Sequence
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from typing import Final
from urllib.parse import urlsplit

from django.utils.timezone import localtime

from ..core.causes import Cause, cause_of
from ..core.states import PENDING
from ..core.texts import say
from ..db import transactions
from ..db.transactions import reading
from ..models import Delivery, Endpoint, Statistic
from .failures import FAILED_STATES, count_failures, count_recovered
from .health import whose
from .overview import DAY, undelivered
from .sample import latest_failure
from .statistics import Figures

MOST_UNDELIVERED: Final = 7
MOST_ANSWERS: Final = 5

_HOUR: Final = timedelta(hours=1)
_EPOCH: Final = datetime(1970, 1, 1, tzinfo=UTC)


@dataclass(frozen=True, slots=True)
class Period:
    """The time up to now as so many spans of equal length.

    `clock` is how a page writes when one begins, `mark` how it does so where there is little room, both as
    Django's filter `date` has it.
    """

    name: str
    spans: int
    length: timedelta
    clock: str
    mark: str

    def moments(self, now: datetime) -> list[datetime]:
        """Return when the spans begin, the oldest first; days begin at midnight of the present time zone."""
        # By whole hours: older counts are those of an hour of UTC.
        offset = (localtime(now).utcoffset() or timedelta()) // _HOUR * _HOUR
        last = now - (now - _EPOCH + offset) % self.length
        return [last - back * self.length for back in reversed(range(self.spans))]


PERIODS: Final = {
    "1h": Period(say("1 h"), 60, timedelta(minutes=1), "H:i", "H:i"),
    "24h": Period(say("24 h"), 24, _HOUR, "H:i", "H:i"),
    "7d": Period(say("7 days"), 28, 6 * _HOUR, "D H:i", "D"),
    "30d": Period(say("30 days"), 30, DAY, "d M", "d M"),
}


@dataclass(frozen=True, slots=True)
class Report:
    """How one webhook does.

    `cause` and `told` say why it fails, to the operator and to its owner; both are None while it works.
    `missing` deliveries failed for good within a day, and `waiting` ones are open; `undelivered` are the
    newest that failed or retry. `spans` are the figures of a period, the oldest first, `answers` those of its
    most frequent statuses and errors, whatever the outcome.
    """

    now: datetime
    cause: Cause | None
    told: Cause | None
    missing: int
    waiting: int
    # Deliveries that arrived in the period after having failed permanently.
    recovered: int
    undelivered: Sequence[Delivery]
    spans: Sequence[Figures]
    answers: Sequence[Figures]


def report(alias: str, endpoint: Endpoint, period: Period, *, include_ignored: bool = False) -> Report:
    """Collect the report for an endpoint. Call `name_owners()` on the endpoint first."""
    now = transactions.db_now(alias)
    cause = told = None
    if endpoint.state.is_failing:
        failure, host = latest_failure(alias, endpoint), urlsplit(endpoint.url).hostname or ""
        cause = cause_of(failure, whose=whose(endpoint), host=host)
        told = cause_of(failure, whose="Your", host=host)
    counts = undelivered(alias, [endpoint.pk], now - DAY, include_ignored=include_ignored)[endpoint.pk]
    spans, answers = _counted(alias, endpoint.pk, period, now)
    since = period.moments(now)[0]
    failures = count_failures(alias, since, now, interval=period.length, endpoint_ids=[endpoint.pk])
    return Report(
        now=now,
        cause=cause,
        told=told,
        missing=counts.missing,
        waiting=counts.waiting,
        undelivered=_newest(alias, endpoint, now - DAY),
        recovered=count_recovered(alias, since, endpoint.pk),
        spans=failures.apply(spans, endpoint.pk),
        answers=answers,
    )


# Two columns at once, as only the key has them: by the time alone, planners read the rows of all endpoints.
_COUNTED: Final = """FROM webhooks_app_statistic
WHERE endpoint_id = %s AND (endpoint_id, at) BETWEEN (%s, %s) AND (%s, %s)"""
_SPANS: Final = f"""SELECT (CAST({{seconds}} AS bigint) - %s) / %s, outcome, latency,
CAST(sum(CASE WHEN latency = {Statistic.NO_REQUEST} THEN {" + ".join(FAILED_STATES)} ELSE count END)
AS bigint) {_COUNTED} GROUP BY 1, outcome, latency"""
_ANSWERS: Final = f"""SELECT http_status, error,
CAST(sum(count) AS bigint) {_COUNTED} AND count > 0
GROUP BY http_status, error ORDER BY 3 DESC LIMIT {MOST_ANSWERS}"""


def _counted(
    alias: str, endpoint_id: int, period: Period, now: datetime
) -> tuple[list[Figures], list[Figures]]:
    """Return the figures of each span, and those of the most frequent answers."""
    spans, answers = [Figures(moment) for moment in period.moments(now)], []
    first = period.moments(now)[0]
    with reading(alias) as tx:
        # Up to now: a minute that has begun since has no span.
        begin, end = tx.dialect.time(first), tx.dialect.time(now)
        within = [endpoint_id, endpoint_id, begin, endpoint_id, end]
        numbers = [int(first.timestamp()), int(period.length.total_seconds())]
        tx.execute(_SPANS.format(seconds=tx.dialect.epoch("at")), [*numbers, *within])
        for place, outcome, latency, count in tx.rows():
            spans[place].outcomes[outcome] += count
            if latency != Statistic.NO_REQUEST:
                spans[place].times[latency] += count
        tx.execute(_ANSWERS, within)
        for status, error, count in tx.rows():
            answers.append(Figures(None, http_status=status or None, error=error or None))
            answers[-1].outcomes.update({"all": count})
    return spans, answers


def _newest(alias: str, endpoint: Endpoint, since: datetime) -> list[Delivery]:
    """Return what waits for a retry, and what has failed for good; each kind has an index of its own."""
    own = endpoint.deliveries.using(alias)
    rows = Delivery.objects.using(alias).select_related("event").defer("event__body")
    lost = own.filter(state__in=FAILED_STATES, first_delivered_at__isnull=True).order_by("-event_id")
    retrying = own.filter(state=PENDING, priority=Delivery.Priority.RETRY).order_by("-due_at")
    ended = rows.filter(pk__in=lost.values("pk")[:MOST_UNDELIVERED])
    both = ended.union(rows.filter(pk__in=retrying.values("pk")[:MOST_UNDELIVERED]), all=True)
    found = [row for row in both if row.state == PENDING or (row.finished_at and row.finished_at >= since)]
    for row in found:
        row.endpoint = endpoint
    return sorted(found, key=lambda each: each.event_id, reverse=True)[:MOST_UNDELIVERED]
