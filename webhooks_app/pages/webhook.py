"""Metrics, charts and configuration summaries for endpoint pages and lists."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from datetime import datetime, timedelta
from itertools import pairwise
from typing import Any, Final

from django.utils.formats import date_format
from django.utils.functional import Promise
from django.utils.html import format_html
from django.utils.timesince import timesince
from django.utils.timezone import localtime
from django.utils.translation import gettext, ngettext
from django.utils.translation import gettext_lazy as _

from ..actions.endpoints.keys import get_current_schemes
from ..core.chat.responses import find_chat_target
from ..core.errors.causes import explain_failure, format_status
from ..core.matching.subscriptions import ALL_EVENTS_PATTERN
from ..core.retries.retry_plan import plan_retries
from ..core.states import AttemptResult
from ..core.text.untrusted import escape_unprintable
from ..destinations.kinds import is_signed
from ..destinations.policy import get_endpoint_policy
from ..event_types import list_versioned_types, matches_only_retired
from ..models import Endpoint, EndpointState
from ..models.statistic import Statistic
from ..ops.health import EndpointStatus
from ..ops.holds import DISABLED, is_active
from ..ops.overview import DAY, EndpointSummary, Overview, summarize_endpoints
from ..ops.report import Period, Report
from ..ops.statistics import Metrics, sum_metrics
from ..ops.undelivered.account import Account
from ..ops.undelivered.concurrency import FIXES, MIN_IN_FLIGHT_FIX
from ..ops.undelivered.counts import MAX_COUNTED
from . import texts
from .charts import Chart, build_chart, build_latency_curves
from .readiness import explain_shared_owner, get_page_status, list_obstacles
from .texts import isolate_bidi, translated

MAX_LISTED_TYPES: Final = 3
OUTCOMES: Final = (Statistic.Outcome.DELIVERED, Statistic.Outcome.RETRIED, Statistic.Outcome.FAILED)
_HOUR: Final = timedelta(hours=1)

_REASON: Final = EndpointState.DisabledReason
# Phrases that follow "Disabled" or "Disabled <time>".
DISABLED_REASONS: Final[Mapping[str, str | Promise]] = {
    _REASON.FAILING: _("after repeated failures"),
    _REASON.GONE: _("because the server returned 410 Gone"),
    _REASON.CONSUMER: _("at the receiver's request"),
    _REASON.URL_CHANGED: _("until a test event to the new URL succeeds"),
    _REASON.UNVERIFIED: _("until a test event succeeds"),
    _REASON.EXPIRED: _("because it expired"),
    _REASON.PARTNER_CHANGED: _("because its tenant no longer belongs to the partner that set the URL"),
}
_RATE_LIMIT_MESSAGES: Final = {
    "webhook": _("This endpoint has reached its rate limit."),
    "tenant": _("The account has reached the rate limit that all of its endpoints share."),
    "host": _("The rate limit for requests to this host has been reached."),
    "unproven": _("A lower rate limit applies until the first delivery to this URL succeeds."),
}
# The admin's versions of the fixes that refer a customer to support.
_STAFF_FIXES: Final[Mapping[str, str]] = {
    FIXES["max_in_flight"]: (
        "The limit is at the endpoint's maximum. If the server can handle more, raise "
        '<a href="{url}&amp;field=max_in_flight#max_in_flight">Maximum concurrent requests</a>.'
    ),
    MIN_IN_FLIGHT_FIX: (
        "If the server can handle more, raise "
        '<a href="{url}&amp;field=min_in_flight#min_in_flight">Minimum concurrent requests</a>.'
    ),
}


def describe_disabled_reason(endpoint: Endpoint) -> str | Promise:
    """Return the phrase that says why an endpoint is disabled, or "" if the reason needs none."""
    reason = endpoint.state.disabled_reason or ""
    if reason == _REASON.GONE and find_chat_target(endpoint.url, endpoint.format):
        return _("because the chat service no longer accepts messages at this URL")
    return DISABLED_REASONS.get(reason, "")


def get_waiting_reason(account: Account, settings_url: str = "") -> str:
    """Return why an endpoint receives no events or receives them late, or "" if there is no such reason.

    Also return "" for a stalled, disabled or paused endpoint, because another banner explains that. With
    `settings_url`, the endpoint's settings in the admin, the advice links to a field and omits support.
    """
    if account.stall or not is_active(account.endpoint):
        return ""
    if obstacles := list_obstacles(account):
        return " ".join(obstacles)
    if account.pending and account.limited_by:
        explanation = gettext("The events are sent automatically as the limit allows.")
        return f"{_RATE_LIMIT_MESSAGES[account.limited_by]} {explanation}"
    if hold := account.concurrency_hold:
        explanation = gettext(
            "Events are waiting because concurrent requests are limited to {limit}, and a response takes "
            "about {duration}."
        ).format(duration=texts.format_milliseconds(hold.latency_ms), limit=hold.limit)
        return texts.join_sentences([explanation, *(_describe_fix(fix, settings_url) for fix in hold.fixes)])
    return ""


def _describe_fix(fix: str, settings_url: str) -> str:
    if settings_url and fix in _STAFF_FIXES:
        return format_html(_STAFF_FIXES[fix], url=settings_url)
    return translated(fix)


def build_metrics_context(report: Report, period: Period) -> dict[str, Any]:
    """Return the template context with the totals and charts of a period."""
    totals = sum_metrics(report.spans)
    delivered, retried, failed = _count_outcomes(totals)
    latencies = [each.latency for each in report.spans]
    return {
        "delivered": delivered,
        "retried": retried,
        "failed": failed,
        "recovered": report.recovered,
        "share": get_success_rate(totals),
        "undelivered_now": total_undelivered([report.account]),
        "latency": totals.latency,
        "chart": _build_period_chart(report, period),
        "curves": build_latency_curves([(each.p50_ms, each.p95_ms) for each in latencies]),
    }


def get_success_rate(metrics: Metrics) -> float | None:
    """Return the percentage of attempts that succeeded, or None if there are none.

    A delivery that failed without a request counts as an attempt. After any failure, the result is at most
    99.9, so that it is not displayed as 100%.
    """
    delivered, retried, failed = _count_outcomes(metrics)
    # `failed` leaves out the deliveries that were recovered, but `times` still has their requests.
    attempts = max(metrics.times.total(), delivered + retried + failed)
    if delivered == attempts:
        return 100.0 if delivered else None
    return min(99.9, 100 * delivered / attempts)


def format_capped_count(number: int) -> str:
    """Format a number of undelivered events, with "+" if counting stopped at the limit."""
    return texts.format_number(number) + ("+" if number >= MAX_COUNTED else "")


def summarize_undelivered(*accounts: Account) -> str:
    """Return a summary such as "3 missed, 66 retrying", or "" if everything was delivered."""
    disabled = [account for account in accounts if DISABLED.is_met(account.endpoint)]
    enabled = [account for account in accounts if not DISABLED.is_met(account.endpoint)]
    counts = {
        gettext("{count} missed"): sum(account.missed for account in accounts),
        gettext("{count} held"): sum(account.pending for account in disabled),
        gettext("{count} retrying"): sum(account.retrying for account in enabled),
        gettext("{count} waiting"): sum(account.waiting for account in enabled),
    }
    return ", ".join(text.format(count=format_capped_count(count)) for text, count in counts.items() if count)


@dataclass(frozen=True, slots=True)
class UndeliveredTotal:
    """The undelivered events that a page shows beside a success rate, which covers only requests."""

    total: str
    summary: str
    has_missed: bool


def total_undelivered(accounts: Sequence[Account]) -> UndeliveredTotal | None:
    """Add up the accounts. Return None if everything was delivered."""
    missed = sum(account.missed for account in accounts)
    total = missed + sum(account.pending for account in accounts)
    if not total:
        return None
    return UndeliveredTotal(format_capped_count(total), summarize_undelivered(*accounts), missed > 0)


def _count_outcomes(metrics: Metrics) -> tuple[int, int, int]:
    delivered, retried, failed = (metrics.outcomes[each] for each in OUTCOMES)
    return delivered, retried, failed


def _build_period_chart(report: Report, period: Period) -> Chart:
    # Use the current UTC offset for all labels, so that a daylight saving change does not shift them.
    local_now = localtime(report.now)
    timestamps = [
        *(local_now - (report.now - each) for each in period.get_interval_starts(report.now)),
        local_now,
    ]
    time_labels = [texts.format_date(each, period.long_format) for each in timestamps]
    intervals = [
        (begin if period.length == DAY else f"{begin}–{end}", *_count_outcomes(each))
        for (begin, end), each in zip(pairwise(time_labels), report.spans, strict=True)
    ]
    # The x-axis has space for four or five labels, followed by the current time. `period.spans` is the number
    # of intervals.
    intervals_per_label = period.spans // (5 if period.spans % 4 else 4)
    axis_times = (*timestamps[:-1:intervals_per_label], timestamps[-1])
    return replace(
        build_chart(intervals), labels=[texts.format_date(each, period.short_format) for each in axis_times]
    )


@dataclass(frozen=True, slots=True)
class ResponseCount:
    """The count of one kind of response. `share` is a percentage of the highest count."""

    name: str
    count: int
    share: float
    is_failure: bool


def count_responses(metrics: Sequence[Metrics], *, possessive: str = "Their") -> list[ResponseCount]:
    """Return the count of each kind of response. `possessive` starts a failure message, such as "Your"."""
    max_count = max((each.attempts for each in metrics), default=1)
    return [
        ResponseCount(
            _label_response(each, possessive),
            each.attempts,
            round(100 * each.attempts / max_count, 1),
            is_failure=bool(each.error),
        )
        for each in metrics
    ]


def _label_response(metrics: Metrics, possessive: str) -> str:
    if metrics.http_status is not None:
        return isolate_bidi(format_status(metrics.http_status))
    cause = explain_failure(AttemptResult(error=metrics.error or ""), possessive=possessive)
    return translated(cause.message).rstrip(".") if cause else gettext("Accepted")


def summarize_configuration(account: Account, now: datetime) -> dict[str, str]:
    """Return an endpoint's subscriptions, format, signature schemes and retry limit, keyed by label."""
    endpoint = account.endpoint
    plan = plan_retries(get_endpoint_policy(endpoint), retention_seconds=account.retention_seconds)
    attempts_text = gettext("Up to {count}").format(count=plan.retries + 1)
    if plan.seconds >= 60:
        span = timesince(now, now + timedelta(seconds=plan.seconds))
        attempts_text = gettext("Up to {count} within {span}").format(count=plan.retries + 1, span=span)
    # The default payload mode, "thin" (all fields except personal fields), is not mentioned in the summary.
    payload_format = (
        endpoint.format if endpoint.payload_mode == "thin" else f"{endpoint.format}, {endpoint.payload_mode}"
    )
    batch_size = endpoint.batch["max_events"] if endpoint.batch else None
    schemes = get_current_schemes(endpoint.secrets.all()) if is_signed(endpoint.url, endpoint.format) else ()
    options = {
        gettext("Channels"): ", ".join(map(isolate_bidi, endpoint.channels or ())),
        gettext("Payload filter"): gettext("Only matching events are sent") if endpoint.filter else "",
        gettext("Batches"): gettext("Up to {count} per request").format(count=batch_size)
        if batch_size
        else "",
    }
    return {
        gettext("Subscribed events"): summarize_event_types(endpoint.events),
        **{label: text for label, text in options.items() if text},
        gettext("Payload format"): payload_format,
        **_summarize_versions(endpoint),
        gettext("Signature scheme"): ", ".join(schemes) or texts.EMPTY_VALUE,
        gettext("Attempts"): attempts_text,
    }


def _summarize_versions(endpoint: Endpoint) -> dict[str, str]:
    """Return the endpoint's pin, and its version of each subscribed type that has several."""
    pinned = endpoint.pinned_versions
    summary = {}
    if endpoint.api_version is not None:
        summary[gettext("Payload version")] = gettext("Pinned to {version}").format(
            version=isolate_bidi(endpoint.api_version)
        )
    versions = [
        gettext("{name}: version {version} of {newest}").format(
            name=isolate_bidi(definition.name),
            version=definition.get_sent_version(pinned),
            newest=definition.version,
        )
        for definition in list_versioned_types(endpoint.events)
    ]
    if versions:
        summary[gettext("Event versions")] = "; ".join(versions)
    return summary


def summarize_event_types(events: Sequence[str]) -> str:
    """Return a list of subscribed event types as text, abbreviated if it is long."""
    if ALL_EVENTS_PATTERN in events:
        return gettext("All event types")
    retired_first = sorted(events, key=matches_only_retired, reverse=True)
    listed = ", ".join(map(_label_event_type, retired_first[:MAX_LISTED_TYPES]))
    if len(events) > MAX_LISTED_TYPES:
        return gettext("{names} and {count} more").format(names=listed, count=len(events) - MAX_LISTED_TYPES)
    return listed or gettext("No event types")


def _label_event_type(name: str) -> str:
    label = isolate_bidi(escape_unprintable(name))
    return gettext("{name} (retired)").format(name=label) if matches_only_retired(name) else label


def build_day_chart(overview: Overview, now: datetime) -> Chart:
    """Return the chart of the last 24 hours, up to `now`."""
    hour_starts = _list_hours(now)
    time_labels = [
        date_format(localtime(timestamp), "H:i") for timestamp in (*hour_starts, hour_starts[-1] + _HOUR, now)
    ]
    intervals = [
        (f"{begin}–{end}", *counts)
        for begin, end, counts in zip(
            time_labels, time_labels[1:], _count_by_hour(overview, hour_starts), strict=False
        )
    ]
    # Label every sixth hour and the current time.
    return replace(build_chart(intervals), labels=(*time_labels[:24:6], time_labels[-1]))


def _list_hours(now: datetime) -> list[datetime]:
    """Return the start of each of the last 24 hours, including the current hour."""
    first = now.replace(minute=0, second=0, microsecond=0) - 23 * _HOUR
    return [first + index * _HOUR for index in range(24)]


def _count_by_hour(
    metrics: Overview | EndpointSummary, timestamps: Sequence[datetime]
) -> list[tuple[int, int, int]]:
    hours = {each.at: _count_outcomes(each) for each in metrics.hours}
    return [hours.get(timestamp, (0, 0, 0)) for timestamp in timestamps]


@dataclass(frozen=True, slots=True)
class EndpointRow:
    """A row of the endpoint list, with a chart of the last 24 hours."""

    summary: EndpointSummary
    chart: Chart
    delivered: int
    retried: int
    failed: int
    page_status: EndpointStatus
    unready_reason: str


def build_endpoint_rows(
    endpoints: Sequence[Endpoint],
    now: datetime,
    *,
    possessive: str = "Their",
    partner_id: str | None = None,
) -> list[EndpointRow]:
    """Build the rows of the endpoint list.

    `possessive` starts a failure message, such as "Your".
    """
    summaries = summarize_endpoints(endpoints, now, possessive=possessive, partner_id=partner_id)
    owner_reason = explain_shared_owner(endpoints)
    hour_starts = _list_hours(now)
    return [
        EndpointRow(
            each,
            build_chart([("", *counts) for counts in _count_by_hour(each, hour_starts)]),
            *_count_outcomes(each.day),
            *get_page_status(each.account, owner_reason),
        )
        for each in summaries
    ]


def describe_cancellation(count: int, *, has_job: bool) -> str:
    """Say how many deliveries a narrower subscription has canceled. Return "" if there are none."""
    sentences = []
    if count:
        text = ngettext(
            "{count} pending delivery was canceled, because it no longer matches.",
            "{count} pending deliveries were canceled, because they no longer match.",
            count,
        )
        sentences.append(text.format(count=count))
    if has_job:
        sentences.append(
            gettext("The remaining deliveries that no longer match are being canceled in the background.")
        )
    return " ".join(sentences)
