"""What lists and pages show of an endpoint and its health; of secrets, only that they exist.

The methods read `health`, which `attach_health` sets on the endpoint. Lists show only what costs no query.
"""

from collections.abc import Iterable
from typing import Any

from django.contrib import admin
from django.utils.html import format_html, format_html_join

from .. import conf
from ..actions.endpoints.fields import readable
from ..db import transactions
from ..models import Endpoint, EndpointState
from ..ops.health import Health
from ..pages import texts
from . import display

HEALTH = (
    "ever_matched",
    "breaker",
    "warned",
    "state__consecutive_failures",
    "moments",
    "disable_progress",
    "success_rate",
    "latency",
    "recent_errors",
    "window",
    "limited_by",
)
# What stands for a field where it cannot be changed.
READ_ONLY = {"headers": "headers_shown", "fields": "fields_shown"}
WORK = ("node", "lag", "counts", "last_error")
RATE_LIMITS = {
    "webhook": "the webhook's",
    "tenant": "the tenant's (TENANT_RATE_LIMIT)",
    "host": "the host's (HOST_RATE_LIMIT)",
    "unproven": "that of URLs that have never succeeded (UNPROVEN_RATE_LIMIT)",
}


def attach_health(endpoints: Iterable[Any]) -> None:
    """Attach to endpoints what their columns show."""
    alias = conf.current().DATABASE
    now = transactions.db_now(alias)
    for endpoint in endpoints:
        endpoint.health = Health(alias, endpoint, now)


class EndpointColumns:
    """Columns and read-only fields of EndpointAdmin."""

    admin_site: admin.AdminSite

    @admin.display(description="status")
    def situation(self, endpoint: Any) -> str:
        """Return whether it receives events, and if not, why and since when."""
        if endpoint.deleted_at:
            return f"deleted {texts.moment(endpoint.deleted_at)}"
        state, parts = endpoint.state, []
        if not state.enabled:
            since = f" {texts.moment(state.disabled_at)}" if state.disabled_at else ""
            parts.append(f"disabled ({state.disabled_reason}){since}")
        if state.paused_at:
            parts.append(f"paused {texts.moment(state.paused_at)}")
        if endpoint.health.hold_until:
            parts.append(f"silent as its receiver asked until {texts.moment(endpoint.health.hold_until)}")
        if parts:
            return ", ".join(parts)
        if state.is_failing:
            return f"failing since {texts.moment(state.first_failure_at)}"
        return "working" if state.last_success_at or state.tested_at else "new"

    @admin.display(description="see")
    def links(self, endpoint: Endpoint) -> str:
        """Return links to what belongs to the endpoint."""
        names = {"delivery": "deliveries", "attempt": "attempts", "auditentry": "audit"}
        links = [
            display.search_link(self.admin_site, name, endpoint.public_id, text)
            for name, text in names.items()
        ]
        if endpoint.deleted_at is None:
            url = display.admin_url(self.admin_site, "endpoint_missed", endpoint.pk)
            links.append(format_html('<a href="{}">missed events</a>', url))
        return format_html_join(" · ", "{}", ((each,) for each in links))

    @admin.display(description="headers")
    def headers_shown(self, endpoint: Endpoint) -> str:
        """Return the custom headers without secret values."""
        return texts.pre_json(readable(endpoint.headers))

    @admin.display(description="fields")
    def fields_shown(self, endpoint: Endpoint) -> str:
        """Return what a snapshot consists of; Django takes `fields` for an option of the page."""
        return ", ".join(endpoint.fields) or texts.NOTHING

    @admin.display(description="versions")
    def secrets_shown(self, endpoint: Endpoint) -> str:
        """Return the versions and dates of the secrets."""
        return texts.pre(
            "\n".join(
                f"{row.version} ({row.scheme.replace(' ', ', ')}): since {texts.moment(row.created_at)}"
                + (f", ends {texts.moment(row.expires_at)}" if row.expires_at else "")
                + (f", last used {texts.moment(row.last_used_at)}" if row.last_used_at else "")
                + (f"\n   public key {row.public_key}" if row.public_key else "")
                for row in endpoint.secrets.defer("sealed").order_by("-version")
            )
        )

    # --- health

    @admin.display(description="matching events")
    def ever_matched(self, endpoint: Any) -> str:
        """Return whether any event has ever matched: a misspelt event type or tenant looks healthy."""
        return "yes" if endpoint.health.ever_matched else "none yet: check its events and its owner"

    @admin.display(description="breaker")
    def breaker(self, endpoint: Endpoint) -> str:
        """Return the breaker's state; while it is not closed also why, since when, and how it goes on."""
        state = endpoint.state
        if state.breaker == EndpointState.Breaker.CLOSED:
            return state.breaker
        parts = [
            f"{state.breaker.replace('_', '-')}: {state.breaker_error or 'no error'}",
            f"since {texts.moment(state.breaker_at)}",
        ]
        if state.probe_at:
            parts.append(f"next probe {texts.moment(state.probe_at, seconds=True)}")
        parts.append(f"successes in a row: {state.breaker_successes}")
        return format_html_join("", '<div class="wh-line">{}</div>', ((part,) for part in parts))

    @admin.display(description="warnings")
    def warned(self, endpoint: Endpoint) -> str:
        """Return how many warnings the present failures caused, and the error code to look at."""
        state = endpoint.state
        times = f"{state.warnings}× failing" if state.warnings else ""
        return ", ".join(part for part in (times, state.health_warning) if part) or texts.NOTHING

    @admin.display(description="last success / last failure / failing since")
    def moments(self, endpoint: Endpoint) -> str:
        """Return when attempts last succeeded and failed, and when the present failures began."""
        state = endpoint.state
        times = (state.last_success_at, state.last_failure_at, state.first_failure_at)
        return " / ".join(texts.moment(at) for at in times)

    @admin.display(description="progress to being disabled")
    def disable_progress(self, endpoint: Any) -> str:
        """Return how close continued failure is to disabling the endpoint."""
        found = endpoint.health.disable_progress
        return "its policy never disables" if found is None else f"{found:.0%}"

    @admin.display(description="success rate")
    def success_rate(self, endpoint: Any) -> str:
        """Return the share of successful attempts, and how many were looked at."""
        found = endpoint.health.sample
        if found.success_rate is None or found.since is None:
            return texts.NOTHING
        return f"{found.success_rate:.1%} of {found.attempts:,} since {texts.moment(found.since)}"

    @admin.display(description="response time")
    def latency(self, endpoint: Any) -> str:
        """Return the smoothed response time and its percentiles."""
        found = endpoint.health.sample.latency
        times = {
            "now": endpoint.state.latency_ms,
            "p50": found.p50_ms,
            "p95": found.p95_ms,
            "p99": found.p99_ms,
        }
        parts = [f"{name} {value:,} ms" for name, value in times.items() if value is not None]
        return ", ".join(parts) or texts.NOTHING

    @admin.display(description="recent errors")
    def recent_errors(self, endpoint: Any) -> str:
        """Return error codes, how often they occurred, and when last."""
        errors = endpoint.health.sample.errors
        return texts.pre(
            "\n".join(f"{each.count:,}× {each.code}, {texts.moment(each.last_at)}" for each in errors)
        )

    @admin.display(description="concurrent requests")
    def window(self, endpoint: Any) -> int:
        """Return how many requests the endpoint may have open now."""
        return int(endpoint.health.window)

    @admin.display(description="waiting for a rate limit")
    def limited_by(self, endpoint: Any) -> str:
        """Return the rate limit that due deliveries wait for."""
        return RATE_LIMITS.get(endpoint.health.limited_by, texts.NOTHING)

    # --- deliveries

    @admin.display(description="sent by")
    def node(self, endpoint: Any) -> str:
        """Return the node that sends to the endpoint now."""
        unnamed = "several or unknown" if endpoint.health.delivering else texts.NOTHING
        return endpoint.health.owner or unnamed

    @admin.display(description="open deliveries")
    def lag(self, endpoint: Any) -> str:
        """Return how many are open, and how long the oldest due one has waited."""
        found = endpoint.health.lag
        wait = f", due for {found.seconds:,.0f} s" if found.seconds else ""
        return f"{found.deliveries:,}{' or more' if found.more else ''}{wait}"

    @admin.display(description="delivered / retried / failed / dead")
    def counts(self, endpoint: Endpoint) -> str:
        """Return how many deliveries and attempts ended how."""
        state = endpoint.state
        return f"{state.delivered:,} / {state.retried:,} / {state.failed:,} / {state.dead_lettered:,}"

    @admin.display(description="last error")
    def last_error(self, endpoint: Endpoint) -> str:
        """Return the last failed attempt's error code and time."""
        state = endpoint.state
        at = f", {texts.moment(state.last_failure_at)}" if state.last_failure_at else ""
        return f"{state.last_error}{at}" if state.last_error else texts.NOTHING
