"""Data for the admin overview: current problems and the statistics of the last 24 hours."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from datetime import datetime, timedelta
from itertools import zip_longest
from typing import Final, NamedTuple
from urllib.parse import urlsplit

from django.db.models import Count, F, Min, OrderBy, Q, QuerySet, Window
from django.db.models.functions import RowNumber

from ..core.causes import Cause, explain_failure
from ..core.states import CANCELLED, PENDING, UNDELIVERED_STATES
from ..db import transactions
from ..db.transactions import open_cursor
from ..models import Delivery, Endpoint, EndpointState, Job, Statistic
from ..models.endpoint import FAILING, IGNORED
from ..pipeline.totals import get_combined_statistics
from ..tenancy import attach_owner_names
from .doctor.finding import Finding, Level, ok, warning
from .doctor.flow import (
    DELAY_WARNING_THRESHOLD,
    check_inbound,
    check_jobs,
    check_outbox,
    check_quarantine,
    check_sweep,
)
from .failures import UNRESOLVED_FAILURE, count_failures, count_recovered
from .health import EndpointStatus, format_owner_possessive, get_endpoint_status, get_failure_cause
from .sample import get_latest_failures
from .statistics import Metrics, aggregate_statistics, sum_metrics
from .subscriptions import FailingSubscription, find_failing_subscriptions

DAY: Final = timedelta(days=1)
MAX_LISTED_ISSUES: Final = 5
MAX_LISTED_JOBS: Final = 3
# Counts of failed and pending deliveries stop at this number. The recovery page shows the exact number before
# it starts a job.
MAX_COUNTED_DELIVERIES: Final = 2_000

_REASON: Final = EndpointState.DisabledReason
_ENABLED: Final = Q(state__enabled=True)
_ACTIVE: Final = _ENABLED & Q(state__paused_at=None)
# The reasons for which an endpoint is disabled without any action by its owner or an operator.
_AUTOMATIC_REASONS: Final = (_REASON.FAILING, _REASON.GONE, _REASON.CONSUMER, _REASON.PARTNER_CHANGED)
AUTO_DISABLED: Final = Q(state__enabled=False, state__disabled_reason__in=_AUTOMATIC_REASONS)
# The overview and alerts report the endpoints that match the next two filters. An endpoint is left out if an
# operator has chosen to ignore its current problem.
REPORTABLE_FAILING: Final = _ACTIVE & FAILING & ~IGNORED
REPORTABLE_DISABLED: Final = (
    AUTO_DISABLED & ~IGNORED & (Q(state__ignored_at=None) | Q(state__ignored_at__lt=F("state__disabled_at")))
)


@dataclass(frozen=True, slots=True)
class Issue:
    """An endpoint that is failing, was disabled automatically or has failed deliveries."""

    endpoint: Endpoint
    # When the endpoint was disabled, was paused or started to fail. Otherwise, the time of its last failure.
    since: datetime | None
    cause: Cause | None
    # The number of deliveries that failed in the last 24 hours and have not been recovered.
    missing: int
    # The number of pending deliveries.
    waiting: int

    @property
    def has_recovered(self) -> bool:
        """Whether the endpoint is receiving events again."""
        return get_endpoint_status(self.endpoint) in (EndpointStatus.WORKING, EndpointStatus.NEW)


@dataclass(frozen=True, slots=True)
class Overview:
    """Everything that the overview page shows."""

    now: datetime
    # The number of endpoints, followed by how many of them are failing and how many were disabled
    # automatically. Those two counts leave out the endpoints whose problem an operator has chosen to ignore.
    webhooks: int
    failing: int
    auto_disabled: int
    # The numbers of ignored, paused and disabled endpoints.
    others: Mapping[str, int]
    # The first few of the `issue_count` endpoints that need attention.
    issues: Sequence[Issue]
    issue_count: int
    # The metrics of the last 24 hours, and the number of failed deliveries that were recovered in that time.
    day: Metrics
    recovered: int
    # The hours with any activity, oldest first.
    hours: Sequence[Metrics]
    jobs: Sequence[Job]
    # The results of the checks of the workers and the outbox.
    findings: Sequence[Finding]
    # The topic subscriptions that are not being read.
    subscriptions: Sequence[FailingSubscription]

    @property
    def is_healthy(self) -> bool:
        """Whether the installation has no problem of its own. Failing receivers do not affect this."""
        return not self.subscriptions and all(each.level is Level.OK for each in self.findings)


def build_overview(alias: str) -> Overview:
    """Collect the overview. The number of queries does not grow with the number of endpoints."""
    now = transactions.db_now(alias)
    since = now - DAY
    endpoints = Endpoint.objects.using(alias).filter(deleted_at__isnull=True)
    counts = endpoints.aggregate(
        all=Count("pk"),
        failing=Count("pk", filter=REPORTABLE_FAILING),
        auto_disabled=Count("pk", filter=REPORTABLE_DISABLED),
        ignored=Count("pk", filter=_ACTIVE & IGNORED),
        paused=Count("pk", filter=_ENABLED & Q(state__paused_at__isnull=False)),
        off=Count("pk", filter=~_ENABLED),
        next_poll_at=Min("state__next_at"),
    )
    hours = count_failures(alias, since, now).apply(
        aggregate_statistics(get_combined_statistics(alias, since), span="hour")
    )
    issues, issue_count = _find_issues(endpoints.select_related("state"), since)
    jobs = _get_active_jobs(alias)
    return Overview(
        now=now,
        webhooks=counts["all"],
        failing=counts["failing"],
        auto_disabled=counts["auto_disabled"],
        others={name: counts[name] for name in ("ignored", "paused", "off") if counts[name]},
        issues=issues,
        issue_count=issue_count,
        day=sum_metrics(hours),
        recovered=count_recovered(alias, since),
        hours=hours,
        jobs=jobs,
        findings=[
            *check_sweep(now),
            *check_outbox(),
            *check_quarantine(),
            *check_inbound(),
            *(check_jobs() if jobs else ()),
            _check_polling(counts["next_poll_at"], now),
        ],
        subscriptions=find_failing_subscriptions(alias, now),
    )


def is_auto_disabled(endpoint: Endpoint) -> bool:
    """Return whether the endpoint matches AUTO_DISABLED."""
    return not endpoint.state.enabled and endpoint.state.disabled_reason in _AUTOMATIC_REASONS


def needs_attention(alias: str) -> Q:
    """Return the condition for all endpoints that the overview reports."""
    since = transactions.db_now(alias) - DAY
    return REPORTABLE_FAILING | REPORTABLE_DISABLED | _build_failed_deliveries_filter(alias, since)


def _build_failed_deliveries_filter(alias: str, since: datetime) -> Q:
    failed = Delivery.objects.using(alias).filter(UNRESOLVED_FAILURE, finished_at__gte=since)
    return Q(pk__in=failed.values("endpoint_id").distinct()) & ~IGNORED


def _find_issues(endpoints: QuerySet[Endpoint], since: datetime) -> tuple[list[Issue], int]:
    """Return the first few endpoints that need attention, and their total number."""
    has_only_failed_deliveries = (
        _build_failed_deliveries_filter(endpoints.db, since) & ~REPORTABLE_FAILING & ~REPORTABLE_DISABLED
    )
    groups = [
        list(
            _order_round_robin(endpoints.filter(condition), order).annotate(total=Window(Count("pk")))[
                :MAX_LISTED_ISSUES
            ]
        )
        for condition, order in (
            (REPORTABLE_FAILING, F("state__first_failure_at").asc()),
            (REPORTABLE_DISABLED, F("state__disabled_at").desc()),
            (has_only_failed_deliveries, F("state__last_failure_at").desc()),
        )
    ]
    # Take endpoints from the three groups round-robin, so that one kind of problem cannot fill the list. Then
    # list the chosen endpoints group by group.
    chosen = [row for rows in zip_longest(*groups) for row in rows if row][:MAX_LISTED_ISSUES]
    shown = [row for group in groups for row in group if row in chosen]
    counts = count_undelivered(endpoints.db, [row.pk for row in shown], since)
    attach_owner_names(shown)
    issues = [_build_issue(endpoints.db, row, counts[row.pk]) for row in shown]
    # Each row's `total` is the size of its whole group, before the slice.
    return issues, sum(group[0].total for group in groups if group)


def _order_round_robin(rows: QuerySet[Endpoint], order_by: OrderBy) -> QuerySet[Endpoint]:
    """Order endpoints round-robin by owner, so that one owner cannot fill the page."""
    owner = [F("tenant_id"), F("partner_id")]
    rank_within_owner = Window(RowNumber(), partition_by=owner, order_by=[order_by, F("pk").asc()])
    return rows.annotate(rank_within_owner=rank_within_owner).order_by("rank_within_owner", order_by, "pk")


def _build_issue(alias: str, endpoint: Endpoint, counts: "Undelivered") -> Issue:
    state = endpoint.state
    since = state.first_failure_at if state.is_failing else state.last_failure_at
    since = (state.paused_at or since) if state.enabled else state.disabled_at
    return Issue(
        endpoint, since, get_failure_cause(alias, endpoint, format_owner_possessive(endpoint)), *counts
    )


@dataclass(frozen=True, slots=True)
class EndpointSummary:
    """An endpoint's status, metrics and failed deliveries in the last 24 hours, for use in lists."""

    endpoint: Endpoint
    endpoint_status: EndpointStatus
    cause: Cause | None
    day: Metrics
    hours: Sequence[Metrics]
    # The number of failed deliveries that have not been recovered.
    missing: int


def summarize_endpoints(
    alias: str,
    endpoints: Sequence[Endpoint],
    now: datetime,
    *,
    possessive: str = "Their",
    include_ignored: bool = False,
) -> list[EndpointSummary]:
    """Summarize a page of endpoints in a fixed number of queries.

    `possessive` starts the description of a failure's cause. See `count_undelivered()` for `include_ignored`.
    """
    endpoint_ids = [endpoint.pk for endpoint in endpoints]
    statistics = Statistic.objects.using(alias).filter(endpoint_id__in=endpoint_ids, at__gte=now - DAY)
    hours_by_public_id: dict[str | None, list[Metrics]] = {}
    for each in aggregate_statistics(statistics, span="hour", by=["webhook"]) if endpoint_ids else []:
        hours_by_public_id.setdefault(each.webhook_id, []).append(each)
    failures = count_failures(alias, now - DAY, now, endpoint_ids=endpoint_ids)
    counts = count_undelivered(alias, endpoint_ids, now - DAY, include_ignored=include_ignored)
    attach_owner_names(endpoints)
    failing = [each for each in endpoints if get_endpoint_status(each) is EndpointStatus.FAILING]
    latest_failures = get_latest_failures(alias, failing)
    summaries = []
    for endpoint in endpoints:
        hourly = failures.apply(hours_by_public_id.get(endpoint.public_id, []), endpoint.pk)
        endpoint_status = get_endpoint_status(endpoint)
        failure, host = latest_failures.get(endpoint.pk), urlsplit(endpoint.url).hostname or ""
        cause = (
            explain_failure(failure, possessive=possessive, host=host, url=endpoint.url) if failure else None
        )
        summaries.append(
            EndpointSummary(
                endpoint, endpoint_status, cause, sum_metrics(hourly), hourly, counts[endpoint.pk].missing
            )
        )
    return summaries


class Undelivered(NamedTuple):
    """The numbers of an endpoint's deliveries that have not succeeded.

    Attributes:
        missing: The number of failed deliveries that have not been recovered.
        waiting: The number of pending deliveries.
    """

    missing: int
    waiting: int


# The limits apply per endpoint, so that one large backlog cannot hide the others.
_UNDELIVERED_SQL: Final = f"""SELECT s.endpoint_id, (SELECT count(*) FROM (
 SELECT state, first_delivered_at, finished_at FROM webhooks_app_delivery d
 WHERE d.endpoint_id = s.endpoint_id
 AND d.state IN ({", ".join(f"'{state}'" for state in sorted(UNDELIVERED_STATES))})
 ORDER BY d.event_id DESC LIMIT {MAX_COUNTED_DELIVERIES}) AS newest
 WHERE state <> '{CANCELLED}' AND first_delivered_at IS NULL AND finished_at >= %s
 AND (%s OR s.ignored_at IS NULL OR finished_at > s.ignored_at)),
(SELECT count(*) FROM (SELECT priority FROM webhooks_app_delivery d
 WHERE d.endpoint_id = s.endpoint_id AND d.state = '{PENDING}'
 ORDER BY priority, due_at, id LIMIT {MAX_COUNTED_DELIVERIES}) AS open)
FROM webhooks_app_endpointstate s WHERE {{ids}}"""


def count_undelivered(
    alias: str, endpoint_ids: Sequence[int], since: datetime, *, include_ignored: bool = False
) -> dict[int, Undelivered]:
    """Count each endpoint's pending deliveries and its unrecovered failures after `since`.

    Each count stops at MAX_COUNTED_DELIVERIES.

    `include_ignored` also counts the failed deliveries that an operator has dismissed with "Ignore". The
    portal sets it, because the customer must still see those failures.
    """
    with open_cursor(alias) as tx:
        condition, condition_params = tx.dialect.in_condition("s.endpoint_id", endpoint_ids)
        tx.execute(
            _UNDELIVERED_SQL.format(ids=condition),
            [tx.dialect.adapt_datetime(since), include_ignored, *condition_params],
        )
        return {endpoint_id: Undelivered(*counts) for endpoint_id, *counts in tx.fetchall()}


def _get_active_jobs(alias: str) -> list[Job]:
    unfinished = Job.objects.using(alias).filter(state__in=[Job.State.QUEUED, Job.State.RUNNING])
    jobs = list(unfinished.order_by("pk").select_related("endpoint")[:MAX_LISTED_JOBS])
    attach_owner_names(job.endpoint for job in jobs if job.endpoint is not None)
    return jobs


def _check_polling(next_poll_at: datetime | None, now: datetime) -> Finding:
    """Check that workers are polling endpoints on time, given the earliest scheduled poll."""
    if next_poll_at is None or now - next_poll_at < DELAY_WARNING_THRESHOLD:
        return ok("deliveries", "workers are keeping up")
    message = (
        f"some have been due for {(now - next_poll_at).total_seconds():.0f} s, and no worker has claimed them"
    )
    return warning("deliveries", message, "Start more workers, or check their logs.")
