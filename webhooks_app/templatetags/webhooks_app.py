"""Template tags and filters for the admin and the portal.

Django loads this module even if the admin is not installed, so the tags import admin code lazily.
"""

from datetime import datetime
from typing import TYPE_CHECKING, Any, cast

from django import template
from django.apps import apps
from django.template.context import RequestContext
from django.utils import timezone
from django.utils.html import format_html, format_html_join
from django.utils.safestring import SafeString
from django.utils.timezone import localtime
from django.utils.translation import gettext

from ..conf.routing import reverse_url
from ..core.errors.causes import explain_failure
from ..core.http.queries import mask_query
from ..core.monitoring.histogram import round_estimate
from ..core.states import AttemptResult
from ..core.text.readable import make_readable
from ..core.text.untrusted import escape_unprintable
from ..models import Delivery, Endpoint, Job
lazy from ..admin import display
lazy from ..admin.columns import get_stored_text
lazy from ..admin.delivery_page import build_delivery_context
lazy from ..admin.display import JOB_NAMES, current_site, customer_url
lazy from ..admin.endpoints import has_endpoint_pages
lazy from ..admin.language import use_english
lazy from ..admin.overview import build_overview_context
lazy from ..admin.status_texts import describe_endpoint_status
lazy from ..admin.webhook_page import build_heading_context, build_webhook_context
lazy from ..event_types import matches_only_retired
lazy from ..pages import texts
lazy from ..pages.charts import format_outcomes
lazy from ..pages.nonces import render_nonce_attribute
lazy from ..pages.readiness import get_page_status
lazy from ..pages.recovery import build_recovery_offer
lazy from ..pages.texts import (
    describe_due_time,
    format_date,
    format_milliseconds,
    format_number,
    format_short_time,
    render_time,
)
lazy from ..pages.waits import describe_delivery_wait, describe_endpoint_waits, get_late_arrival
lazy from ..pages.webhook import (
    describe_disabled_reason,
    format_capped_count,
    summarize_event_types,
    summarize_undelivered,
)

# Registering a tag evaluates its annotations, which would resolve a lazy import.
if TYPE_CHECKING:
    from ..ops.overview import EndpointSummary
    from ..ops.undelivered.account import Account
    from ..pages.recovery import RecoveryOffer

register = template.Library()


@register.simple_tag(takes_context=True)
def webhooks_app_index(context: RequestContext) -> SafeString:
    """Render the app's index page in English.

    The view for this page belongs to the admin site, so the app cannot decorate it with `english_view()`.
    """
    page = cast(template.Template, context.template).engine.get_template("admin/webhooks_app/index_page.html")
    title = f"{apps.get_app_config('webhooks_app').verbose_name} administration"
    site = current_site(context.request)
    has_overview = has_endpoint_pages(site) and context.request.user.has_perm("webhooks_app.view_endpoint")
    with use_english(site), context.push(title=title, has_overview=has_overview):
        return page.render(context)


@register.simple_tag(takes_context=True)
def webhooks_nonce(context: template.Context) -> str:
    """Render the `nonce` attribute of a script or a stylesheet, if a content security policy has a nonce."""
    return render_nonce_attribute(getattr(context, "request", None))


@register.simple_block_tag
def webhooks_breadcrumbs(content: SafeString) -> SafeString:
    """Render breadcrumbs that are separated by `&rsaquo;` like Django's, which are a list."""
    # django-jazzmin has no styles for Django's list.
    if apps.is_installed("jazzmin"):
        return format_html('<div class="breadcrumbs">{}</div>', content)
    *parents, current = (SafeString(part.strip()) for part in content.split("&rsaquo;"))
    items = format_html_join("\n", "<li>{}</li>", ((parent,) for parent in parents))
    return format_html('<ol class="breadcrumbs">{}\n<li aria-current="page">{}</li></ol>', items, current)


@register.inclusion_tag("admin/webhooks_app/overview.html", takes_context=True)
def webhooks_overview(context: RequestContext) -> dict[str, Any]:
    """Render current problems, metrics for the last 24 hours and running jobs."""
    return build_overview_context(context)


@register.inclusion_tag("admin/webhooks_app/webhook_heading.html", takes_context=True)
def webhook_heading(context: RequestContext, endpoint: Endpoint, tab: str) -> dict[str, Any]:
    """Render an endpoint's owner, status and tabs."""
    return build_heading_context(context, endpoint, tab)


@register.inclusion_tag("admin/webhooks_app/report.html", takes_context=True)
def webhook_report(context: RequestContext, endpoint: Endpoint) -> dict[str, Any]:
    """Render an endpoint's overview tab."""
    return build_webhook_context(context, endpoint)


@register.inclusion_tag("admin/webhooks_app/delivery_report.html", takes_context=True)
def delivery_report(context: RequestContext, delivery: Delivery) -> dict[str, Any]:
    """Render a delivery's state and its attempts."""
    return build_delivery_context(context, delivery)


@register.inclusion_tag("webhooks_app/parts/delivery_wait.html")
def delivery_wait(delivery: Delivery, settings_url: str = "") -> dict[str, Any]:
    """Render how long a delivery waited for its first attempt."""
    return describe_delivery_wait(delivery, settings_url)


@register.inclusion_tag("webhooks_app/parts/late_arrival.html")
def late_arrival(delivery: Delivery, listed_at: datetime, now: datetime) -> dict[str, Any]:
    """Render when a delivery arrived, if that was noticeably after the time that its row shows."""
    return {"arrived_at": get_late_arrival(delivery, listed_at), "now": now}


@register.inclusion_tag("webhooks_app/parts/endpoint_waits.html")
def endpoint_waits(account: Account) -> dict[str, Any]:
    """Render the typical and the longest wait of an endpoint's recent deliveries, if any was late."""
    return describe_endpoint_waits(account.endpoint, account.now)


@register.filter
def count(number: int) -> str:
    """Format a number with thousands separators."""
    return format_number(number)


@register.filter
def capped_count(number: int) -> str:
    """Format a number of undelivered events, with "+" if counting stopped at the limit."""
    return format_capped_count(number)


@register.filter
def undelivered(account: Account) -> str:
    """Summarize an endpoint's missed, retrying and waiting events."""
    return summarize_undelivered(account)


@register.filter
def duration_ms(milliseconds: int) -> str:
    """Format a number of milliseconds with a suitable unit."""
    return format_milliseconds(milliseconds)


@register.filter
def estimated_ms(milliseconds: int | None) -> str:
    """Format a percentile of the response times, which is only an estimate."""
    if milliseconds is None:
        return "–"
    return gettext("about {duration}").format(duration=duration_ms(round_estimate(milliseconds)))


@register.filter
def old_secret_expiries(endpoint: Endpoint) -> list[datetime]:
    """Return when each of an endpoint's replaced secrets that are still valid expires, in order."""
    expiry_times = endpoint.secrets.filter(expires_at__gt=timezone.now()).values_list("expires_at", flat=True)
    return sorted(filter(None, expiry_times))


@register.filter
def disabled_reason(endpoint: Endpoint) -> str:
    """Return the reason that follows the word "Disabled", or "" if the endpoint was disabled manually."""
    return str(describe_disabled_reason(endpoint))


@register.filter
def unready_reason(account: Account) -> str:
    """Return why a listed endpoint that seems healthy will not receive the next event, or ""."""
    return get_page_status(account, owner_reason="").unready_reason


@register.filter
def status_detail(summary: EndpointSummary, now: datetime) -> str:
    """Return the line below an endpoint's status in the admin's lists."""
    return describe_endpoint_status(summary, now)


@register.filter
def unlocalized(number: float) -> str:
    """Format a number without localization, for SVG attributes and form values."""
    return str(number)


@register.filter
def printable(text: str) -> str:
    """Escape control characters and bidirectional overrides in untrusted text."""
    return make_readable(text)


@register.filter
def display_name(endpoint: Any) -> str:
    """Return an endpoint's display name, or the ID of any other object."""
    return texts.get_display_name(endpoint)


@register.filter
def label(endpoint: Endpoint) -> str:
    """Return an endpoint's description, or its host if it has none."""
    return texts.get_endpoint_names(endpoint).label


@register.filter
def owner(endpoint: Endpoint) -> str:
    """Return the name of an endpoint's owner."""
    return texts.get_endpoint_names(endpoint).owner


@register.filter
def event_summary(events: list[str]) -> str:
    """Summarize an endpoint's event types, truncating a long list."""
    return summarize_event_types(events)


@register.filter
def retired_subscriptions(events: list[str]) -> list[str]:
    """Return an endpoint's subscriptions that match only retired types."""
    return list(filter(matches_only_retired, events))


@register.simple_tag
def outcomes(delivered: int, retried: int, failed: int) -> str:
    """Describe the numbers of delivered, retried and failed requests."""
    return format_outcomes(delivered, retried, failed)


@register.filter
def translated(text: str) -> str:
    """Translate a message into the active language."""
    return texts.translated(text)


@register.simple_tag(takes_context=True)
def portal_url(context: template.Context, name: str, *args: Any) -> str:
    """Return the path of a portal page, with the namespaces and URL arguments of the current request."""
    return reverse_url(f"webhooks_portal:{name}", args, request=getattr(context, "request", None))


@register.simple_tag
def recovery_offer(account: Account | None) -> RecoveryOffer | None:
    """Return what the endpoint's Recover button sends, or None if there is nothing to recover."""
    return build_recovery_offer(account) if account else None


@register.simple_tag(takes_context=True)
def recover_url(
    context: RequestContext, endpoint: Endpoint, now: datetime, since: datetime | None = None
) -> str:
    """Return the URL of an endpoint's recovery page, prefilled with `since` or else the last 24 hours."""
    return display.recover_url(current_site(context.request), endpoint, now, since)


@register.simple_tag(takes_context=True)
def customer_link(context: RequestContext, tenant_id: str | None, text: str) -> str:
    """Return the text, as a link to the tenant's customer page if the user can open that page."""
    if not tenant_id or not context.request.user.has_perm("webhooks_app.view_endpoint"):
        return make_readable(text)
    url = customer_url(current_site(context.request), tenant_id)
    return format_html('<a class="wh-quiet" href="{}">{}</a>', url, make_readable(text))


@register.filter
def stored_tenant_id(row: Any) -> str | None:
    """Return the tenant ID of a changelist's row, without the escapes that are added for display."""
    return cast(str | None, get_stored_text(row, "tenant_id"))


@register.filter
def job_name(job: Job) -> str:
    """Return the admin's name for a job's kind."""
    return JOB_NAMES.get(job.kind, job.kind)


@register.filter
def failure_message(code: str) -> str:
    """Return a readable description of an error code."""
    cause = explain_failure(AttemptResult(error=code), possessive="Their")
    return cause.message if cause else ""


@register.filter
def visible_url(endpoint: Endpoint, may_read_query_strings: bool) -> str:
    """Return an endpoint's URL, with a masked query string unless the user may read that."""
    return escape_unprintable(endpoint.url if may_read_query_strings else mask_query(endpoint.url))


@register.filter
def host(endpoint: Endpoint) -> str:
    """Return the scheme and host of an endpoint's URL. The path is omitted because it can be secret."""
    return escape_unprintable(texts.host(endpoint.url))


@register.filter
def short_time(at: datetime, now: datetime) -> str:
    """Format a timestamp in local time, omitting the date if it is today."""
    return format_short_time(at, now)


@register.filter
def local_date(at: datetime, date_template: str) -> str:
    """Format a timestamp in local time, with the day and month in the active language's form."""
    return format_date(localtime(at), date_template)


@register.filter
def precise_time(at: datetime, now: datetime) -> str:
    """Format a timestamp like `short_time`, with seconds."""
    return f"{short_time(at, now)}:{localtime(at):%S}"


@register.filter
def time_element(at: datetime, now: datetime) -> SafeString:
    """Format a timestamp like `short_time`, inside a `<time>` element."""
    return render_time(at, now)


@register.filter
def due_time(due_at: datetime, now: datetime) -> SafeString:
    """Say when a delivery's next attempt is, or since when it has been due."""
    return describe_due_time(due_at, now)
