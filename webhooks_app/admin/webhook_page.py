"""Template context for an endpoint's page: its status, failure cause and available actions.

The tabs are links to the settings form and to the filtered delivery and audit changelists.
"""

from dataclasses import replace
from typing import Any

from django.contrib.admin import AdminSite
from django.template.context import RequestContext
from django.utils.http import urlencode
from django.utils.timezone import get_current_timezone_name, localtime

from .. import conf
from ..actions.access.actor import Actor, find_missing_permissions
from ..core.causes import FixedBy
from ..core.untrusted import escape_unprintable
from ..models import Endpoint
from ..ops.health import get_endpoint_status
from ..ops.report import PERIODS, Report, build_report
from ..pages import texts
from ..pages.downtime import find_missed_while_disabled
from ..pages.permissions import may_read_responses
from ..pages.webhook import (
    DISABLED_REASONS,
    build_metrics_context,
    count_responses,
    get_waiting_reason,
    summarize_configuration,
)
from ..tenancy import attach_owner_names
from . import display
from .base import staff_actor
from .deliveries import RESEND_PERMISSIONS
from .delivery_list import build_delivery_rows


def build_heading_context(context: RequestContext, endpoint: Endpoint, tab: str) -> dict[str, Any]:
    """Return the context for the heading on every tab: the owner, the status and the tab links."""
    attach_owner_names([endpoint])
    owner, name = texts.get_endpoint_names(endpoint)
    return {
        "endpoint": endpoint,
        "owner": owner,
        "name": name,
        "endpoint_status": get_endpoint_status(endpoint).value,
        "tabs": _build_tabs(
            display.current_site(context["request"]), staff_actor(context["request"]), endpoint
        ),
        "tab": tab,
    }


def _build_tabs(site: AdminSite, actor: Actor, endpoint: Endpoint) -> dict[str, str]:
    """Return the URLs of the tabs that the user can open. A deleted endpoint has no overview."""
    page = display.admin_url(site, "endpoint_change", endpoint.pk)
    tabs = {
        "Overview": page if endpoint.deleted_at is None else "",
        "Deliveries": _get_changelist_url(site, actor, "delivery", endpoint),
        "Settings": f"{page}?tab=settings",
        "Changes": _get_changelist_url(site, actor, "auditentry", endpoint),
    }
    return {name: url for name, url in tabs.items() if url}


def _get_changelist_url(site: AdminSite, actor: Actor, model: str, endpoint: Endpoint) -> str:
    """Return a changelist's URL filtered by endpoint, or an empty string if the user cannot view it."""
    url = display.admin_url(site, f"{model}_changelist")
    return (
        ""
        if find_missing_permissions(actor, [f"view_{model}"])
        else f"{url}?{urlencode({'q': endpoint.public_id})}"
    )


def build_webhook_context(context: RequestContext, endpoint: Endpoint) -> dict[str, Any]:
    """Return the context for an endpoint's overview tab."""
    request, zone = context["request"], get_current_timezone_name()
    actor, site = staff_actor(request), display.current_site(request)
    # Build the heading first. It loads the owner's name, which failure messages include.
    heading = build_heading_context(context, endpoint, "Overview")
    period = PERIODS.get(request.GET.get("period", ""), PERIODS["24h"])
    summary = build_report(conf.current().DATABASE, endpoint, period)
    if missed := find_missed_while_disabled(actor, endpoint, summary.now):
        summary = replace(summary, missing=missed.total)
    deliveries = _get_changelist_url(site, actor, "delivery", endpoint)
    return {
        **heading,
        **build_metrics_context(summary, period),
        "report": summary,
        "now": summary.now,
        "state": endpoint.state,
        "disabled_reason": DISABLED_REASONS.get(endpoint.state.disabled_reason or "", ""),
        "waiting_reason": get_waiting_reason(endpoint, summary),
        "periods": PERIODS,
        "period": period,
        "responses": count_responses(summary.responses),
        "note": _draft_owner_message(endpoint, summary, zone),
        "configuration": summarize_configuration(endpoint, summary.now),
        "secret": endpoint.secrets.defer("sealed").order_by("-version").first(),
        "deliveries": deliveries,
        "undelivered": build_delivery_rows(request, summary.undelivered) if deliveries else [],
        "recover": display.recover_url(site, endpoint, summary.now, missed.since if missed else None),
        "was_disabled": missed is not None,
        "may_read_responses": may_read_responses(actor),
        "may_change": request.user.has_perm("webhooks_app.change_endpoint"),
        "may_resend": not find_missing_permissions(actor, RESEND_PERMISSIONS),
        "next_url": request.get_full_path(),
        "csrf_token": context.get("csrf_token"),
        "zone": zone,
    }


def _draft_owner_message(endpoint: Endpoint, summary: Report, zone: str) -> str:
    """Draft a message to a failing endpoint's owner, or return "" if the owner cannot fix the failure.

    The message omits the URL's path, which can contain a secret, because it may be forwarded.
    """
    since, cause = endpoint.state.first_failure_at, summary.owner_cause
    if since is None or cause is None or cause.fixed_by is not FixedBy.RECEIVER:
        return ""
    local, host = localtime(since), escape_unprintable(texts.host(endpoint.url))
    status = (
        f"Failed deliveries so far: {summary.missing:,}." if summary.missing else "We are still retrying."
    )
    return (
        f"Our webhooks to {host} have been failing since {local.day} {local:%b %H:%M} ({zone}). "
        f"{escape_unprintable(cause.message)} {cause.fix} {status} "
        "Failed events can be resent once this is fixed. "
        f"Webhook: {endpoint.public_id}"
    )
