"""Template tags that place the parts of a portal page in a layout.

The layout is rendered as a separate template. A project's layout can therefore extend the site's base
template, whose blocks and variables may have the same names as the portal's.
"""

from django import template
from django.template.context import RequestContext
from django.template.loader import render_to_string
from django.utils.safestring import SafeString
from django.utils.translation import get_language, override

from .. import conf

register = template.Library()


@register.simple_block_tag
def portal_part(content: SafeString) -> SafeString:
    """Return the enclosed HTML, so that `as` can store it in a variable."""
    return content


@register.simple_tag(takes_context=True)
def portal_layout(context: RequestContext, **parts: SafeString) -> str:
    """Render the project's layout, or the plain document in a frame. See `docs/howto/portal-layout.md`."""
    settings = conf.current()
    is_framed = context.get("is_framed")
    portal = {
        **parts,
        "account_name": context.get("account_name", ""),
        "product_name": settings.PRODUCT_NAME or "",
        "language": context.get("lang", ""),
        "is_rtl": context.get("is_rtl", False),
    }
    name = "document" if is_framed else "layout"
    # The project's layout can have a language that the portal lacks.
    with override(context.get("site_language") or get_language()):
        return render_to_string(f"webhooks_app/portal/{name}.html", {"portal": portal}, context.request)
