"""Template context for an endpoint's page: its status, failure cause and available actions.

The tabs are links to the settings form and to the filtered delivery and audit changelists.
"""

from typing import Any

from django.contrib.admin import AdminSite
from django.template.context import RequestContext
from django.utils.http import urlencode
from django.utils.timezone import get_current_timezone_name, localtime

from ..actions.access.actor import Actor, find_missing_permissions, may_read_query_strings
from ..actions.endpoints.url_verification import is_unverified
from ..actions.jobs.backfill import list_sources
from ..core.errors.causes import FixedBy
from ..core.text.readable import make_readable
from ..core.text.untrusted import escape_unprintable
from ..db.tenancy import attach_owner_names
from ..db.transactions import db_now
from ..models import Endpoint
from ..ops.report import PERIODS, Report, build_report, list_recent_undelivered
from ..ops.undelivered.account import Account, Ledger
from ..pages import texts
from ..pages.owner_links import build_verification_url
from ..pages.permissions import may_read_responses
from ..pages.readiness import get_page_status
from ..pages.recovery import build_recovery_offer
from ..pages.webhook import (
    build_metrics_context,
    count_responses,
    describe_disabled_reason,
    get_waiting_reason,
    summarize_configuration,
)
from . import display
from .base import staff_actor
from .deliveries import RESEND_PERMISSIONS
from .delivery_list import build_delivery_rows


def build_heading_context(context: RequestContext, endpoint: Endpoint, tab: str) -> dict[str, Any]:
    """Return the context for the heading on every tab: the owner, the status and the tab links."""
    attach_owner_names([endpoint])
    ledger = Ledger([endpoint], db_now(), expects_counts=False)
    return _describe_heading(context, Account(ledger, endpoint), tab)


def _describe_heading(context: RequestContext, account: Account, tab: str) -> dict[str, Any]:
    endpoint = account.endpoint
    owner, name = texts.get_endpoint_names(endpoint)
    actor = staff_actor(context["request"])
    return {
        "endpoint": endpoint,
        "may_read_query_strings": may_read_query_strings(actor),
        "owner": owner,
        "name": name,
        **get_page_status(account)._asdict(),
        "tabs": _build_tabs(display.current_site(context["request"]), actor, endpoint),
        "tab": tab,
    }


def _build_tabs(site: AdminSite, actor: Actor, endpoint: Endpoint) -> dict[str, str]:
    """Return the URLs of the tabs that the user can open. A deleted endpoint has no overview."""
    change_url = display.admin_url(site, "endpoint_change", endpoint.pk)
    tabs = {
        "Overview": change_url if endpoint.deleted_at is None else "",
        "Deliveries": _get_changelist_url(site, actor, "delivery", endpoint),
        "Settings": f"{change_url}?tab=settings",
        "Changes": _get_changelist_url(site, actor, "auditentry", endpoint),
    }
    return {name: url for name, url in tabs.items() if url}


def _get_changelist_url(site: AdminSite, actor: Actor, model_name: str, endpoint: Endpoint) -> str:
    """Return a changelist's URL filtered by endpoint, or an empty string if the user cannot view it."""
    url = display.admin_url(site, f"{model_name}_changelist")
    return (
        ""
        if find_missing_permissions(actor, [f"view_{model_name}"])
        else f"{url}?{urlencode({'q': endpoint.public_id})}"
    )


def build_webhook_context(context: RequestContext, endpoint: Endpoint) -> dict[str, Any]:
    """Return the context for an endpoint's overview tab."""
    request, time_zone = context["request"], get_current_timezone_name()
    actor, site = staff_actor(request), display.current_site(request)
    attach_owner_names([endpoint])
    period_key = request.GET["period"] if request.GET.get("period") in PERIODS else "24h"
    period = PERIODS[period_key]
    report = build_report(endpoint, period)
    deliveries_url = _get_changelist_url(site, actor, "delivery", endpoint)
    undelivered = list_recent_undelivered(report.account) if deliveries_url else []
    offer = build_recovery_offer(report.account)
    return {
        **_describe_heading(context, report.account, "Overview"),
        **build_metrics_context(report, period),
        "report": report,
        "account": report.account,
        "now": report.now,
        "state": endpoint.state,
        "disabled_reason": describe_disabled_reason(endpoint),
        "needs_test": is_unverified(endpoint.state),
        "waiting_reason": get_waiting_reason(report.account, display.settings_url(site, endpoint)),
        "periods": PERIODS,
        "period": period,
        "period_key": period_key,
        "responses": count_responses(report.responses),
        "note": _draft_owner_message(endpoint, report, time_zone),
        "configuration": summarize_configuration(report.account, report.now),
        "secret": endpoint.secrets.defer("sealed").order_by("-version").first(),
        "deliveries": deliveries_url,
        "undelivered": build_delivery_rows(request, undelivered),
        "recover": display.recover_url(site, endpoint, report.now, offer.since if offer else None),
        "offer": offer,
        "has_backfill": bool(list_sources(endpoint)),
        "was_disabled": report.account.unqueued.total > 0,
        "may_read_responses": may_read_responses(actor),
        "may_change": request.user.has_perm("webhooks_app.change_endpoint"),
        "may_resend": not find_missing_permissions(actor, RESEND_PERMISSIONS),
        "next_url": request.get_full_path(),
        "csrf_token": context.get("csrf_token"),
        "zone": time_zone,
    }


def _draft_owner_message(endpoint: Endpoint, report: Report, time_zone: str) -> str:
    """Draft a message to a failing endpoint's owner, or return "" if the owner cannot fix the failure.

    The message may be forwarded, so it omits the URL's path, which can contain a secret.
    """
    failing_since, cause = endpoint.state.first_failure_at, report.owner_cause
    if failing_since is None or cause is None or cause.fixed_by is not FixedBy.RECEIVER:
        return ""
    local_since, host = localtime(failing_since), escape_unprintable(texts.host(endpoint.url))
    missed = report.account.missed
    progress = "We are still retrying." if endpoint.state.enabled else "The endpoint is disabled."
    status = f"Missed events so far: {missed:,}." if missed else progress
    code_url = build_verification_url(endpoint) if cause.concerns_signature else ""
    code_link = f"How to verify signatures: {code_url} " if code_url else ""
    return (
        f"Our webhooks to {host} have been failing "
        f"since {local_since.day} {local_since:%b %H:%M} ({time_zone}). "
        f"{make_readable(cause.headline)} {cause.fix} {status} "
        f"Failed events can be resent once this is fixed. {code_link}"
        f"Endpoint: {endpoint.public_id}"
    )
