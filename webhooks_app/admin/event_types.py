"""The admin page that lists the event types."""

from django.core.exceptions import PermissionDenied
from django.http import HttpRequest, HttpResponse

from ..actions.access.visible import get_readable_types
from ..pages.event_catalog import group_event_types, search_event_types
from .base import WebhooksAdmin, staff_actor
from .pages import render


def render_event_types_page(model_admin: WebhooksAdmin, request: HttpRequest) -> HttpResponse:
    """List the event types that the user can read, with their fields and examples."""
    if not (model_admin.has_view_permission(request) or model_admin.has_add_permission(request)):
        raise PermissionDenied
    term, selected_type = request.GET.get("q", ""), request.GET.get("type", "")
    matches = search_event_types(get_readable_types(staff_actor(request)), term, selected_type)
    groups = list(group_event_types(matches))
    return render(
        model_admin,
        request,
        "event_types",
        None,
        title="Event types",
        groups=groups,
        term=term,
        selected=selected_type,
    )
