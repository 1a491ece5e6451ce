"""Absolute URLs of portal pages, for messages to an endpoint's owner."""

import logging

from ..conf import current
from ..conf.routing import find_portal_path
from ..conf.site_urls import build_site_url, get_site_path
from ..models import Endpoint

logger = logging.getLogger("webhooks_app.alerts")


def build_portal_url(endpoint: Endpoint, page: str) -> str:
    """Return the URL of a page in the portal of the endpoint's owner, or "" if there is no such URL."""
    if not current().SITE_URL or endpoint.scope == "platform":
        return ""
    try:
        home = find_portal_path(endpoint.scope, endpoint.tenant_id or endpoint.partner_id)
    except Exception:  # The project's function can raise anything, and the owner must still be told.
        logger.exception("Could not build the link to the portal, so an owner's email has none.")
        return ""
    if home is None:
        return ""
    is_in_urlconf = home.startswith(f"{get_site_path()}/")
    return build_site_url(home, use_site_path=not is_in_urlconf) + page


def build_verification_url(endpoint: Endpoint) -> str:
    """Return the URL of the code that verifies the endpoint's requests, or "" if there is no such URL."""
    return build_portal_url(endpoint, f"security/?endpoint={endpoint.public_id}#verify")
