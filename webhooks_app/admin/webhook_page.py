"""What the admin shows of one webhook: how it does, why, and what to press.

Its page has tabs, each a link: the settings are a form, deliveries and changes are lists that exist anyway.
"""

from typing import Any

from django.contrib.admin import AdminSite
from django.template.context import RequestContext
from django.utils.http import urlencode
from django.utils.timezone import get_current_timezone_name, localtime

from .. import conf
from ..actions.access.actor import Actor, missing
from ..core.causes import FixedBy
from ..core.untrusted import printable
from ..models import Endpoint
from ..ops.health import situation_of
from ..ops.report import PERIODS, Report, report
from ..pages import texts
from ..pages.webhook import WHY_OFF, about, answers, figures, why_waiting
from ..tenancy import name_owners
from . import display
from .base import staff_actor
from .deliveries import RESEND
from .delivery_list import rows_of


def at_heading(context: RequestContext, endpoint: Endpoint, tab: str) -> dict[str, Any]:
    """Return what stands on top in every tab: whose webhook it is, how it does, and the tabs."""
    name_owners([endpoint])
    owner, name = texts.names(endpoint)
    return {
        "endpoint": endpoint,
        "owner": owner,
        "name": name,
        "situation": situation_of(endpoint).value,
        "tabs": _tabs(display.current_site(context["request"]), staff_actor(context["request"]), endpoint),
        "tab": tab,
    }


def _tabs(site: AdminSite, actor: Actor, endpoint: Endpoint) -> dict[str, str]:
    """Return the tabs that the person may open, and their URLs; a deleted webhook does nothing any more."""
    page = display.admin_url(site, "endpoint_change", endpoint.pk)
    tabs = {
        "Overview": page if endpoint.deleted_at is None else "",
        "Deliveries": _list_url(site, actor, "delivery", endpoint),
        "Settings": f"{page}?tab=settings",
        "Changes": _list_url(site, actor, "auditentry", endpoint),
    }
    return {name: url for name, url in tabs.items() if url}


def _list_url(site: AdminSite, actor: Actor, model: str, endpoint: Endpoint) -> str:
    """Return the URL of what a list has of a webhook, "" for those who may not see it."""
    url = display.admin_url(site, f"{model}_changelist")
    return "" if missing(actor, [f"view_{model}"]) else f"{url}?{urlencode({'q': endpoint.public_id})}"


def at_webhook(context: RequestContext, endpoint: Endpoint) -> dict[str, Any]:
    """Return what the overview of a webhook shows."""
    request, zone = context["request"], get_current_timezone_name()
    actor, site = staff_actor(request), display.current_site(request)
    heading = at_heading(context, endpoint, "Overview")  # first: it names the owner, whom causes speak of
    period = PERIODS.get(request.GET.get("period", ""), PERIODS["24h"])
    found = report(conf.current().DATABASE, endpoint, period)
    deliveries = _list_url(site, actor, "delivery", endpoint)
    return {
        **heading,
        **figures(found, period),
        "report": found,
        "now": found.now,
        "state": endpoint.state,
        "why_off": WHY_OFF.get(endpoint.state.disabled_reason or "", ""),
        "why_waiting": why_waiting(endpoint, found),
        "periods": PERIODS,
        "period": period,
        "answers": answers(found.answers),
        "note": _note(endpoint, found, zone),
        "about": about(endpoint, found.now),
        "secret": endpoint.secrets.defer("sealed").order_by("-version").first(),
        "deliveries": deliveries,
        "undelivered": rows_of(request, found.undelivered) if deliveries else [],
        "recover": display.recover_url(site, endpoint, found.now),
        "may_change": request.user.has_perm("webhooks_app.change_endpoint"),
        "may_resend": not missing(actor, RESEND),
        "here": request.get_full_path(),
        "csrf_token": context.get("csrf_token"),
        "zone": zone,
    }


def _note(endpoint: Endpoint, found: Report, zone: str) -> str:
    """Return what to write to the owner of a webhook that fails; "" when it is not theirs to mend.

    The URL's path may hold a secret, and notes are forwarded.
    """
    since, told = endpoint.state.first_failure_at, found.told
    if since is None or told is None or told.fixed_by is not FixedBy.RECEIVER:
        return ""
    local, host = localtime(since), printable(texts.host(endpoint.url))
    lost = f"Failed so far: {found.missing:,}. They" if found.missing else "We go on trying; events that fail"
    return (
        f"Since {local.day} {local:%b %H:%M} ({zone}) our webhooks to {host} fail. "
        f"{printable(told.message)} {told.fix} {lost} can be sent again once it works. "
        f"Webhook: {endpoint.public_id}"
    )
