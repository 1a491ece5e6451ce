"""Sample consumers for a pull endpoint."""

from typing import Any, Final

from django.http import HttpRequest
from django.template.loader import render_to_string
from django.urls import NoReverseMatch

from .. import conf
from ..actions.endpoints.keys import get_current_schemes
from ..conf.routing import get_url_arguments, load_url_arguments, reverse_url, use_url_language
from ..conf.site_urls import build_site_url
from ..models import Endpoint

_EXTENSIONS: Final = {"Python": "py", "curl": "sh"}


def build_consumer_context(request: HttpRequest, endpoint: Endpoint) -> dict[str, Any]:
    """Return the context of `consumer_samples.html`. There are no samples if the REST API is not routed."""
    settings = conf.current()
    # The API's prefix can have other arguments than the portal's.
    owner_arguments = load_url_arguments(endpoint.scope, endpoint.tenant_id or endpoint.partner_id)
    arguments = {**get_url_arguments(request), **(owner_arguments or {})}
    try:
        with use_url_language(request):
            path = reverse_url(
                "webhooks_app:webhook-detail", [endpoint.public_id], request=request, arguments=arguments
            )
    except NoReverseMatch:
        return {}
    context = {
        "url": build_site_url(path, request),
        "has_v1": "v1" in get_current_schemes(endpoint.secrets.all()),
        "ack_seconds": settings.PULL_ACK_SECONDS,
    }
    samples = {
        language: render_to_string(f"webhooks_app/consumers/consumer.{extension}.txt", context).strip()
        for language, extension in _EXTENSIONS.items()
    }
    return {"consumers": samples, "ack_seconds": settings.PULL_ACK_SECONDS}
