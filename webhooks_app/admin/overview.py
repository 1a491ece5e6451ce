"""What the admin shows at a glance: all webhooks on the app's own page, and how each of a list does.

Django looks the template of an app's page up by the app's name.
"""

from typing import Any

from django.apps import apps
from django.contrib.admin import AdminSite
from django.http import HttpRequest
from django.template.context import RequestContext
from django.utils.timezone import get_current_timezone_name

from .. import conf
from ..ops.overview import Overview, overview
from ..pages.webhook import OUTCOMES, chart_of_day, delivered_percentage
from . import display


def at_all(context: RequestContext) -> dict[str, Any]:
    """Return what the overview shows: what is broken, how the last day went, what is under way."""
    site = display.current_site(context["request"])
    found = overview(conf.current().DATABASE)
    return {
        **_shared(context, found),
        "overview": found,
        "may_see_jobs": context["request"].user.has_perm("webhooks_app.view_job"),
        "tables": _tables(site, context["request"]),
        "search": _search(site, context["request"]),
    }


def _search(site: AdminSite, request: HttpRequest) -> str:
    """Return the list that finds what customers say on the phone, "" for those who may not see it."""
    url = display.admin_url(site, "delivery_changelist")
    return url if request.user.has_perm("webhooks_app.view_delivery") else ""


def _tables(site: AdminSite, request: HttpRequest) -> list[tuple[str, str]]:
    """Return names and URLs of all lists that the person may see, also of those that no menu shows."""
    models = [
        model for model in apps.get_app_config("webhooks_app").get_models() if site.is_registered(model)
    ]
    return [
        (
            str(model._meta.verbose_name_plural),
            display.admin_url(site, f"{model._meta.model_name}_changelist"),
        )
        for model in models
        if site.get_model_admin(model).has_view_permission(request)
    ]


def _shared(context: RequestContext, found: Overview) -> dict[str, Any]:
    """Return what the page shows: the figures of a day, and what their buttons need."""
    delivered, retried, failed = (found.day.outcomes[each] for each in OUTCOMES)
    return {
        "now": found.now,
        "delivered": delivered,
        "retried": retried,
        "failed": failed,
        "recovered": found.recovered,
        "share": delivered_percentage(delivered, failed),
        "latency": found.day.latency,
        "chart": chart_of_day(found, found.now),
        "may_change": context["request"].user.has_perm("webhooks_app.change_endpoint"),
        "csrf_token": context.get("csrf_token"),
        "zone": get_current_timezone_name(),
    }
