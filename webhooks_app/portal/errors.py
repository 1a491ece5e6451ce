"""Customer-facing messages that replace the API's error messages in the portal.

The API's own messages are written for programmers, and are not translated.
"""

from collections.abc import Mapping
from typing import Final

from django.utils.functional import Promise
from django.utils.translation import gettext
from django.utils.translation import gettext_lazy as _

from ..exceptions import ActionError, InvalidRequest, NotFound
from ..pages.texts import translated

_NOT_FOUND: Final = (_("This item does not exist or has been deleted."), "")
# The message and suggested fix for each error code.
ERROR_MESSAGES: Final[Mapping[str, tuple[str | Promise, str | Promise]]] = {
    "backfill_running": (_("This endpoint already has a backfill."), _("Reload the page.")),
    "breaker_open": (
        _("Deliveries are on hold after repeated failures."),
        _("They are retried automatically. Try again once the endpoint has recovered."),
    ),
    "cannot_duplicate": (
        _("This endpoint has restrictions that the form cannot copy."),
        _("Contact support for details."),
    ),
    "conflict": (_("This item has changed since you opened the page."), _("Reload the page.")),
    "deliveries_pending": (
        _("This change conflicts with the endpoint's pending deliveries."),
        _("Wait for them to finish, or cancel them."),
    ),
    "delivery_in_flight": (_("This delivery is in progress."), _("Check again in a few seconds.")),
    "event_delayed": (_("This event is scheduled for a later time."), _("It will be sent at that time.")),
    "event_unavailable": (_("The event is no longer stored."), _("It cannot be sent again.")),
    "job_ended": (_("This job has already finished."), ""),
    "no_customer": (
        _("This account does not have access to the webhook portal."),
        _("Log in as a customer."),
    ),
    "not_subscribed": (
        _("This endpoint no longer subscribes to this event type."),
        _("Select the event type in the endpoint's settings first."),
    ),
    "permission_denied": (
        _("You do not have permission to do this."),
        _("Ask your account administrator for access."),
    ),
    "rate_limited": (_("Too many requests."), _("Wait a minute, then try again.")),
    "sending_paused": (
        _("We have paused sending, so events are delayed on our side."),
        _("Try again when we have resumed."),
    ),
    "storage_quota_exceeded": (
        _("Your storage quota has been reached."),
        _("Try again later, or contact support to increase the quota."),
    ),
    "tenant_suspended": (_("Your account is suspended."), _("Contact support for details.")),
    "too_many_secrets": (
        _("This endpoint has too many active secrets."),
        _("Wait for an older secret to expire."),
    ),
    "unavailable": (_("The service is temporarily unavailable."), _("Try again in a minute.")),
    "unsupported_server": (
        _("This server runs under gevent or eventlet, so it cannot send tests or resend events."),
        _("Contact support for details."),
    ),
    "webhook_disabled": (_("The endpoint is disabled."), _("Enable it first.")),
    "webhook_limit_reached": (
        _("You have reached the maximum number of endpoints."),
        _("Delete an unused endpoint, or contact support to increase the limit."),
    ),
}


def describe_error(error: ActionError) -> tuple[str, str]:
    """Return the translated message and suggested fix for an error. The fix may be empty."""
    if isinstance(error, InvalidRequest):
        if "expires_at" in dict(error.errors):  # The portal has no such field.
            return gettext("The endpoint has expired. Contact support to extend it."), ""
        return " ".join(translated(message) for _, message in error.errors), translated(error.fix)
    portal_texts = ERROR_MESSAGES.get(error.code, _NOT_FOUND if isinstance(error, NotFound) else None)
    if portal_texts is None:
        return translated(error.message), translated(error.fix)
    summary, fix = portal_texts
    return str(summary), str(fix)
