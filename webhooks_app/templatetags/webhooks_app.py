"""Tags and filters of this app's pages in Django's admin.

Django imports this module for every host's templates, with or without the admin, which the tags therefore
import when they are used.
"""

from datetime import datetime, timedelta
from typing import Any

from django import template
from django.template.context import RequestContext
from django.utils.formats import date_format
from django.utils.html import format_html
from django.utils.safestring import SafeString
from django.utils.timezone import localtime
from django.utils.translation import gettext

from ..core.causes import cause_of
from ..core.states import AttemptResult
from ..core.untrusted import printable
from ..models import Delivery, Endpoint
from ..routing import reverse_url

register = template.Library()


@register.inclusion_tag("admin/webhooks_app/overview.html", takes_context=True)
def webhooks_overview(context: RequestContext) -> dict[str, Any]:
    """Show what is broken, how the last day went, and what is under way."""
    from ..admin.overview import at_all

    return at_all(context)


@register.inclusion_tag("admin/webhooks_app/webhook_heading.html", takes_context=True)
def webhook_heading(context: RequestContext, endpoint: Endpoint, tab: str) -> dict[str, Any]:
    """Show whose webhook it is and how it does, and the tabs of its page."""
    from ..admin.webhook_page import at_heading

    return at_heading(context, endpoint, tab)


@register.inclusion_tag("admin/webhooks_app/report.html", takes_context=True)
def webhook_report(context: RequestContext, endpoint: Endpoint) -> dict[str, Any]:
    """Show how one webhook does, and what to press."""
    from ..admin.webhook_page import at_webhook

    return at_webhook(context, endpoint)


@register.inclusion_tag("admin/webhooks_app/delivery_report.html", takes_context=True)
def delivery_report(context: RequestContext, delivery: Delivery) -> dict[str, Any]:
    """Show whether a delivery arrived, and each request with its answer."""
    from ..admin.delivery_page import at_delivery

    return at_delivery(context, delivery)


@register.filter
def count(number: int) -> str:
    """Return a number with its thousands apart."""
    from ..pages.texts import amount

    return amount(number)


@register.filter
def capped_count(number: int) -> str:
    """Format a number of failed or pending deliveries, with "+" if counting stopped at the limit."""
    from ..ops.overview import MOST_COUNTED

    return f"{count(number)}+" if number >= MOST_COUNTED else count(number)


@register.filter
def disabled_reason(endpoint: Endpoint) -> str:
    """Return the phrase that completes "Turned off", or "" if the endpoint was disabled manually."""
    from ..pages.webhook import WHY_OFF

    return str(WHY_OFF.get(endpoint.state.disabled_reason or "", ""))


@register.filter
def unlocalized(number: float) -> str:
    """Return a number as SVG and forms read it, whatever the visitor's language."""
    return str(number)


@register.filter
def shown(text: str) -> str:
    """Return a stranger's text without what does not print, or turns others around."""
    return printable(text)


@register.filter
def called(endpoint: Any) -> str:
    """Return what people call a webhook; others have an id."""
    from ..pages import texts

    return texts.called(endpoint)


@register.filter
def label(endpoint: Endpoint) -> str:
    """Return what its owner calls a webhook: its description, or its host."""
    from ..pages import texts

    return texts.names(endpoint)[1]


@register.filter
def owner(endpoint: Endpoint) -> str:
    """Return whose a webhook is, for those who see several customers'."""
    from ..pages import texts

    return texts.names(endpoint)[0]


@register.filter
def receives(events: list[str]) -> str:
    """Return which event types a webhook gets; of many the first few."""
    from ..pages.webhook import receives

    return receives(events)


@register.simple_tag
def outcomes(delivered: int, retried: int, failed: int) -> str:
    """Return what became of requests, in words."""
    from ..pages.charts import outcomes

    return outcomes(delivered, retried, failed)


@register.filter
def translated(text: str) -> str:
    """Return one of our sentences in the visitor's language."""
    from ..pages.texts import translated

    return translated(text)


@register.simple_tag(takes_context=True)
def portal_url(context: template.Context, name: str, *args: Any) -> str:
    """Return the path of a portal page, whichever namespace the project includes the portal under."""
    return reverse_url(f"webhooks_portal:{name}", args, request=getattr(context, "request", None))


@register.simple_tag(takes_context=True)
def recover_url(context: RequestContext, endpoint: Endpoint, now: datetime) -> str:
    """Return the address of the page that recovers what a webhook has missed in the last day."""
    from ..admin.display import current_site, recover_url

    return recover_url(current_site(context.request), endpoint, now)


@register.filter
def why(code: str) -> str:
    """Return an error code in words."""
    cause = cause_of(AttemptResult(error=code), whose="Their")
    return cause.message if cause else ""


@register.filter
def host(endpoint: Endpoint) -> str:
    """Return scheme and host of a webhook's URL; its path often holds a secret of the receiver."""
    from ..pages.texts import host

    return printable(host(endpoint.url))


@register.filter
def when(at: datetime, now: datetime) -> str:
    """Return a moment as people say it: today's by the time alone."""
    local, today = localtime(at), localtime(now).date()
    clock = date_format(local, "H:i")
    if local.date() == today:
        return clock
    if local.date() == today - timedelta(days=1):
        return gettext("yesterday {time}").format(time=clock)
    return date_format(local, "j M H:i")


@register.filter
def when_exactly(at: datetime, now: datetime) -> str:
    """Return a moment to the second, for lists with many in a minute."""
    return f"{when(at, now)}:{localtime(at):%S}"


@register.filter
def moment(at: datetime, now: datetime) -> SafeString:
    """Return the same as `when`, as HTML that programs can read, too."""
    return format_html('<time datetime="{}">{}</time>', localtime(at).isoformat(), when(at, now))
