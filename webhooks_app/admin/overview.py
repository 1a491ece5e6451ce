"""Template context for the overview, which replaces the app's index page in the admin.

Django finds the `app_index.html` template by the app label.
"""

from typing import Any

from django.apps import apps
from django.contrib.admin import AdminSite
from django.http import HttpRequest
from django.template.context import RequestContext
from django.utils.timezone import get_current_timezone_name

from .. import conf
from ..models import RefusedRecord, TopicSubscription
from ..ops.overview import Overview, build_overview
from ..pages.jobs import describe_job
from ..pages.permissions import may_read_responses
from ..pages.webhook import OUTCOMES, build_day_chart, get_success_rate
from . import display
from .base import staff_actor
from .repairs import list_repair_links
from .sending_pause import find_pause_url
from .setup import get_setup
from .status_texts import summarize_endpoints


def build_overview_context(context: RequestContext) -> dict[str, Any]:
    """Return the overview's context: current problems, metrics for the last 24 hours and running jobs."""
    site = display.current_site(context["request"])
    overview = build_overview()
    return {
        **_build_metrics_context(context, overview),
        "overview": overview,
        "headline": summarize_endpoints(overview),
        "setup": get_setup(overview),
        "may_read_responses": may_read_responses(staff_actor(context["request"])),
        "may_add": context["request"].user.has_perm("webhooks_app.add_endpoint"),
        "may_see_jobs": context["request"].user.has_perm("webhooks_app.view_job"),
        "job_reports": [(job, describe_job(job)) for job in overview.jobs],
        "may_see_inbound": context["request"].user.has_perm("webhooks_app.view_inboundevent"),
        "repair_links": list_repair_links(site, context["request"]),
        "pause_url": find_pause_url(site, context["request"], is_paused=overview.is_sending_paused),
        "tables": _get_changelist_links(site, context["request"]),
    }


def _get_changelist_links(site: AdminSite, request: HttpRequest) -> list[tuple[str, str]]:
    """Return the name and URL of each changelist the user can view, including those hidden from menus."""
    models = [
        model for model in apps.get_app_config("webhooks_app").get_models() if site.is_registered(model)
    ]
    if not _uses_topics():
        models = [model for model in models if model not in (TopicSubscription, RefusedRecord)]
    return [
        (
            str(model._meta.verbose_name_plural),
            display.admin_url(site, f"{model._meta.model_name}_changelist"),
        )
        for model in models
        if site.get_model_admin(model).has_view_permission(request)
    ]


def _uses_topics() -> bool:
    """Return whether topic subscriptions are enabled, or any are still stored."""
    settings = conf.current()
    return bool(settings.TOPIC_SOURCES) or TopicSubscription.objects.exists()


def _build_metrics_context(context: RequestContext, overview: Overview) -> dict[str, Any]:
    """Return the context for the metrics, the chart and the action buttons."""
    delivered, retried, failed = (overview.day.outcomes[each] for each in OUTCOMES)
    return {
        "now": overview.now,
        "delivered": delivered,
        "retried": retried,
        "failed": failed,
        "recovered": overview.recovered,
        "share": get_success_rate(overview.day),
        "latency": overview.day.latency,
        "chart": build_day_chart(overview, overview.now),
        "may_change": context["request"].user.has_perm("webhooks_app.change_endpoint"),
        "csrf_token": context.get("csrf_token"),
        "zone": get_current_timezone_name(),
    }
