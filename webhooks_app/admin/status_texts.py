"""The lines in which the admin sums up an endpoint or the whole installation."""

from datetime import datetime

from django.template.defaultfilters import pluralize
from django.utils.html import format_html

from ..ops.health import EndpointStatus
from ..ops.overview import EndpointSummary, Overview
from ..pages.texts import format_number, format_short_time, render_time
from ..pages.webhook import describe_disabled_reason


def describe_endpoint_status(summary: EndpointSummary, now: datetime) -> str:
    """Return since when or why an endpoint has its status."""
    state = summary.endpoint.state
    status = summary.endpoint_status
    cause = summary.cause.headline if summary.cause else ""
    if status in {EndpointStatus.FAILING, EndpointStatus.STALLED}:
        since = state.first_failure_at if status is EndpointStatus.FAILING else summary.account.delayed_since
        return format_html("Since {}. {}", render_time(since, now), cause) if since else cause
    if status is EndpointStatus.UNCONFIRMED:
        only_tested = "A test succeeded, but the latest real event failed"
        return only_tested if state.has_passed_test else f"Last failure: {cause}"
    if status is EndpointStatus.WORKING and state.last_success_at:
        return format_html("Last delivered {}", render_time(state.last_success_at, now))
    if status is EndpointStatus.WORKING:
        return "Tested, no events yet"
    if status is EndpointStatus.NEW:
        return "No events yet"
    if status is EndpointStatus.OFF and state.disabled_at:
        reason = describe_disabled_reason(summary.endpoint)
        return f"since {format_short_time(state.disabled_at, now)} {reason}".rstrip()
    stopped_at = state.paused_at or state.disabled_at
    return f"since {format_short_time(stopped_at, now)}" if stopped_at else ""


def summarize_endpoints(overview: Overview) -> str:
    """Return the overview's headline about the endpoints."""
    return _summarize_issues(overview) if overview.issues else _summarize_health(overview)


def _summarize_issues(overview: Overview) -> str:
    if count := overview.failing or overview.stalled:
        share = f"{format_number(count)} of {format_number(overview.webhooks)} endpoints"
        return f"{share} {pluralize(count, 'is,are')} {'failing' if overview.failing else 'delayed'}"
    if count := overview.auto_disabled:
        subject = pluralize(count, "endpoint was,endpoints were")
        return f"{format_number(count)} {subject} disabled automatically"
    return "Some events were missed"


def _summarize_health(overview: Overview) -> str:
    if not overview.webhooks:
        return "No endpoints yet"
    # The overview's counts cannot show that an endpoint works, because they include those that are not ready.
    return "No other endpoints are failing" if overview.others else "No endpoints are failing"
