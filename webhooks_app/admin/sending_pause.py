"""The pages that pause and resume sending to all endpoints."""

from collections.abc import Mapping
from typing import Any, Final

from django.contrib.admin import AdminSite
from django.core.exceptions import PermissionDenied
from django.http import HttpRequest, HttpResponse

from .. import exceptions
from ..actions.access.actor import Actor
from . import display
from .base import WebhooksAdmin, staff_actor
from .pages import Action, handle_action_page
from .repairs import has_job_pages, sees_all_customers
lazy from ..actions.sending_pause import pause_sending, require_pause_permission, resume_sending


def _pause(actor: Actor, *_: Any) -> str:
    return "Sending is paused." if pause_sending(actor) else "Sending was already paused."


def _resume(actor: Actor, *_: Any) -> str:
    return "Sending has resumed." if resume_sending(actor) else "Sending was not paused."


# The actions by the name of their page.
ACTIONS: Final[Mapping[str, Action]] = {
    "pause_sending": Action(
        title="Pause all sending",
        text="This holds the deliveries to all endpoints until you resume, and rejects tests and resends. "
        "Events are still accepted. Customers see a delay on your side. An event is missed if it expires or "
        "passes its retention period in the meantime.",
        button="Pause",
        run=_pause,
        redirects_to_overview=True,
    ),
    "resume_sending": Action(
        title="Resume sending",
        text="This sends the held and new events. Paused endpoints and suspended customers stay as they are.",
        button="Resume",
        run=_resume,
        redirects_to_overview=True,
    ),
}


def find_pause_url(site: AdminSite, request: HttpRequest, *, is_paused: bool) -> str:
    """Return the URL of the page that ends or starts the pause, or "" if the user may not use it."""
    if not has_job_pages(site) or not _may_pause(site, request):
        return ""
    return display.admin_url(site, "job_resume_sending" if is_paused else "job_pause_sending")


def _may_pause(site: AdminSite, request: HttpRequest) -> bool:
    try:
        require_pause_permission(staff_actor(request))
    except exceptions.PermissionDenied:
        return False
    return sees_all_customers(site, request)


def handle_pause_page(model_admin: WebhooksAdmin, action: Action, request: HttpRequest) -> HttpResponse:
    """Ask for confirmation, then pause or resume."""
    if not _may_pause(model_admin.admin_site, request):
        raise PermissionDenied
    return handle_action_page(model_admin, request, action)
