"""Data for the admin overview: current problems and the statistics of the last 24 hours."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from datetime import datetime, timedelta
from itertools import zip_longest
from typing import Final, NamedTuple

from django.db.models import Count, F, Min, OrderBy, Q, QuerySet, Window
from django.db.models.functions import RowNumber

from ..core.causes import Cause, cause_of
from ..core.states import CANCELLED, DEAD, PENDING, AttemptResult
from ..db import transactions
from ..db.transactions import reading
from ..models import Delivery, Endpoint, EndpointState, Job, Statistic
from ..models.endpoint import FAILING, IGNORED
from ..pipeline.totals import together
from ..tenancy import name_owners
from .doctor.finding import Finding, Level, ok, warning
from .doctor.flow import WAIT_WARNING, check_inbound, check_jobs, check_outbox, check_set_aside, check_tick
from .failures import UNRESOLVED, count_failures, count_recovered
from .health import Situation, situation_of, whose, why_it_fails
from .statistics import Figures, statistics, total
from .subscriptions import FailingSubscription, failing_subscriptions

DAY: Final = timedelta(days=1)
MOST_ISSUES: Final = 5
MOST_JOBS: Final = 3
# Whoever recovers them is told the exact number first.
MOST_COUNTED: Final = 2_000

_REASON: Final = EndpointState.DisabledReason
_ON: Final = Q(state__enabled=True)
_ACTIVE: Final = _ON & Q(state__paused_at=None)
# Endpoints that were disabled although neither their owner nor an operator planned it.
_AUTOMATIC: Final = (_REASON.FAILING, _REASON.GONE, _REASON.CONSUMER, _REASON.PARTNER_CHANGED)
AUTO_DISABLED: Final = Q(state__enabled=False, state__disabled_reason__in=_AUTOMATIC)
REPORTED_FAILING: Final = _ACTIVE & FAILING & ~IGNORED
REPORTED_DISABLED: Final = (
    AUTO_DISABLED & ~IGNORED & (Q(state__ignored_at=None) | Q(state__ignored_at__lt=F("state__disabled_at")))
)


@dataclass(frozen=True, slots=True)
class Issue:
    """An endpoint that is failing, was disabled automatically or has failed deliveries."""

    endpoint: Endpoint
    since: datetime | None
    cause: Cause | None
    # Deliveries that failed permanently in the last 24 hours and have not been recovered.
    missing: int
    # Pending deliveries.
    waiting: int

    @property
    def works_again(self) -> bool:
        """Whether the endpoint is receiving events again."""
        return situation_of(self.endpoint) in (Situation.WORKING, Situation.NEW)


@dataclass(frozen=True, slots=True)
class Overview:
    """Everything that the overview page shows."""

    now: datetime
    webhooks: int
    failing: int
    auto_disabled: int
    # The numbers of ignored, paused and disabled endpoints.
    others: Mapping[str, int]
    # The first few of the `issue_count` endpoints that need attention.
    issues: Sequence[Issue]
    issue_count: int
    day: Figures
    recovered: int
    # The hours with any activity, oldest first.
    hours: Sequence[Figures]
    jobs: Sequence[Job]
    findings: Sequence[Finding]
    subscriptions: Sequence[FailingSubscription]

    @property
    def is_flowing(self) -> bool:
        """Whether no event is delayed by a problem on the sending side."""
        return not self.subscriptions and all(each.level is Level.OK for each in self.findings)


def overview(alias: str) -> Overview:
    """Collect the overview. The number of queries does not grow with the number of endpoints."""
    now = transactions.db_now(alias)
    since = now - DAY
    alive = Endpoint.objects.using(alias).filter(deleted_at__isnull=True)
    counts = alive.aggregate(
        all=Count("pk"),
        failing=Count("pk", filter=REPORTED_FAILING),
        auto_disabled=Count("pk", filter=REPORTED_DISABLED),
        ignored=Count("pk", filter=_ACTIVE & IGNORED),
        paused=Count("pk", filter=_ON & Q(state__paused_at__isnull=False)),
        off=Count("pk", filter=~_ON),
        alarm=Min("state__next_at"),
    )
    hours = count_failures(alias, since, now).apply(statistics(together(alias, since), span="hour"))
    issues, issue_count = _issues(alive.select_related("state"), since)
    jobs = _jobs(alias)
    return Overview(
        now=now,
        webhooks=counts["all"],
        failing=counts["failing"],
        auto_disabled=counts["auto_disabled"],
        others={name: counts[name] for name in ("ignored", "paused", "off") if counts[name]},
        issues=issues,
        issue_count=issue_count,
        day=total(hours),
        recovered=count_recovered(alias, since),
        hours=hours,
        jobs=jobs,
        findings=[
            *check_tick(now),
            *check_outbox(),
            *check_set_aside(),
            *check_inbound(),
            *(check_jobs() if jobs else ()),
            _check_alarms(counts["alarm"], now),
        ],
        subscriptions=failing_subscriptions(alias, now),
    )


def is_auto_disabled(endpoint: Endpoint) -> bool:
    """Return whether the endpoint matches AUTO_DISABLED."""
    return not endpoint.state.enabled and endpoint.state.disabled_reason in _AUTOMATIC


def needs_attention(alias: str) -> Q:
    """Return the condition for all endpoints that the overview reports."""
    since = transactions.db_now(alias) - DAY
    return REPORTED_FAILING | REPORTED_DISABLED | _has_failed_deliveries(alias, since)


def _has_failed_deliveries(alias: str, since: datetime) -> Q:
    failed = Delivery.objects.using(alias).filter(UNRESOLVED, finished_at__gte=since)
    return Q(pk__in=failed.values("endpoint_id").distinct()) & ~IGNORED


def _issues(alive: QuerySet[Endpoint], since: datetime) -> tuple[list[Issue], int]:
    """Return the first few endpoints that need attention, and their total number."""
    incomplete = _has_failed_deliveries(alive.db, since) & ~REPORTED_FAILING & ~REPORTED_DISABLED
    groups = [
        list(_in_turn(alive.filter(condition), order).annotate(total=Window(Count("pk")))[:MOST_ISSUES])
        for condition, order in (
            (REPORTED_FAILING, F("state__first_failure_at").asc()),
            (REPORTED_DISABLED, F("state__disabled_at").desc()),
            (incomplete, F("state__last_failure_at").desc()),
        )
    ]
    # The groups share the rows round-robin, so that one kind of problem cannot hide another.
    chosen = [row for rows in zip_longest(*groups) for row in rows if row][:MOST_ISSUES]
    shown = [row for group in groups for row in group if row in chosen]
    counts = undelivered(alive.db, [row.pk for row in shown], since)
    name_owners(shown)
    issues = [_issue(alive.db, row, counts[row.pk]) for row in shown]
    return issues, sum(group[0].total for group in groups if group)


def _in_turn(rows: QuerySet[Endpoint], by: OrderBy) -> QuerySet[Endpoint]:
    """Let each owner have one before any has two, or one could push all others off the page."""
    owner = [F("tenant_id"), F("partner_id")]
    turn = Window(RowNumber(), partition_by=owner, order_by=[by, F("pk").asc()])
    return rows.annotate(turn=turn).order_by("turn", by, "pk")


def _issue(alias: str, endpoint: Endpoint, found: "Undelivered") -> Issue:
    state = endpoint.state
    since = state.first_failure_at if state.is_failing else state.last_failure_at
    since = (state.paused_at or since) if state.enabled else state.disabled_at
    return Issue(endpoint, since, why_it_fails(alias, endpoint, whose(endpoint)), *found)


@dataclass(frozen=True, slots=True)
class Glance:
    """One of many webhooks: how it does, how its last day went, and how many deliveries failed for good."""

    endpoint: Endpoint
    situation: Situation
    cause: Cause | None
    day: Figures
    hours: Sequence[Figures]
    missing: int


def glances(
    alias: str,
    endpoints: Sequence[Endpoint],
    now: datetime,
    *,
    whose: str = "Their",
    include_ignored: bool = False,
) -> list[Glance]:
    """Summarize a page of endpoints in a fixed number of queries. Causes come from error codes only."""
    keys = [endpoint.pk for endpoint in endpoints]
    counted = Statistic.objects.using(alias).filter(endpoint_id__in=keys, at__gte=now - DAY)
    hours: dict[str | None, list[Figures]] = {}
    for each in statistics(counted, span="hour", by=["webhook"]) if keys else []:
        hours.setdefault(each.webhook_id, []).append(each)
    failures = count_failures(alias, now - DAY, now, endpoint_ids=keys)
    counts = undelivered(alias, keys, now - DAY, include_ignored=include_ignored)
    name_owners(endpoints)
    found = []
    for endpoint in endpoints:
        own = failures.apply(hours.get(endpoint.public_id, []), endpoint.pk)
        situation = situation_of(endpoint)
        fails = situation is Situation.FAILING
        known = AttemptResult(error=endpoint.state.last_error)
        cause = cause_of(known, whose=whose) if fails else None
        found.append(Glance(endpoint, situation, cause, total(own), own, counts[endpoint.pk].missing))
    return found


class Undelivered(NamedTuple):
    """How many deliveries failed for good and nobody ignores, and how many are open."""

    missing: int
    waiting: int


# Of each endpoint on its own, so that nobody's many hide those of others.
_UNDELIVERED: Final = f"""SELECT s.endpoint_id, (SELECT count(*) FROM (
 SELECT state, first_delivered_at, finished_at FROM webhooks_app_delivery d
 WHERE d.endpoint_id = s.endpoint_id AND d.state IN ({", ".join(f"'{state}'" for state in sorted(DEAD))})
 ORDER BY d.event_id DESC LIMIT {MOST_COUNTED}) AS newest
 WHERE state <> '{CANCELLED}' AND first_delivered_at IS NULL AND finished_at >= %s
 AND (%s OR s.ignored_at IS NULL OR finished_at > s.ignored_at)),
(SELECT count(*) FROM (SELECT priority FROM webhooks_app_delivery d
 WHERE d.endpoint_id = s.endpoint_id AND d.state = '{PENDING}'
 ORDER BY priority, due_at, id LIMIT {MOST_COUNTED}) AS open)
FROM webhooks_app_endpointstate s WHERE {{ids}}"""


def undelivered(
    alias: str, endpoint_ids: Sequence[int], since: datetime, *, include_ignored: bool = False
) -> dict[int, Undelivered]:
    """Count each endpoint's pending deliveries and its unrecovered failures after `since`.

    Each count stops at MOST_COUNTED. The portal passes `include_ignored`, because an operator's
    "Ignore" must not hide missing events from the customer.
    """
    with reading(alias) as tx:
        condition, ids = tx.dialect.among("s.endpoint_id", endpoint_ids)
        tx.execute(_UNDELIVERED.format(ids=condition), [tx.dialect.time(since), include_ignored, *ids])
        return {key: Undelivered(*counts) for key, *counts in tx.rows()}


def _jobs(alias: str) -> list[Job]:
    is_open = Job.objects.using(alias).filter(state__in=[Job.State.QUEUED, Job.State.RUNNING])
    found = list(is_open.order_by("pk").select_related("endpoint")[:MOST_JOBS])
    name_owners(job.endpoint for job in found if job.endpoint is not None)
    return found


def _check_alarms(first: datetime | None, now: datetime) -> Finding:
    """Tell whether workers look where alarms ring; `first` is the earliest that is set."""
    if first is None or now - first < WAIT_WARNING:
        return ok("deliveries", "workers are in time")
    told = f"have been due for {(now - first).total_seconds():.0f} s, and no worker has taken them"
    return warning("deliveries", told, "Start more workers, or look into their log.")
