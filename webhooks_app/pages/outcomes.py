"""Texts for the reasons why an endpoint has no delivery of an event, and the step that helps."""

from typing import Final

from django.utils.timezone import now
from django.utils.translation import gettext
from django.utils.translation import gettext_lazy as _

from ..actions.deliveries.reasons import MISMATCHES, Outcome, Reason
from ..actions.endpoints.url_verification import is_unverified
from ..core.states import EVENT_ERASED
from .deliveries import WITHDRAWAL_LABELS
from .texts import translated

REASON_MESSAGES: Final = {
    Reason.NOT_FANNED_OUT: _("The event is waiting to be processed."),
    Reason.QUARANTINED: _("The event is quarantined, because it could not be processed."),
    Reason.EVENT_CANCELLED: _("The event was canceled or withdrawn."),
    Reason.EVENT_ERASED: WITHDRAWAL_LABELS[EVENT_ERASED],
    Reason.ADDED_LATER: _("The endpoint was added after the event."),
    Reason.DISABLED: _("The endpoint was disabled at the time."),
    Reason.SCOPE: _("The endpoint receives only the events of the partner that configured it."),
    Reason.ENVIRONMENT: _("The endpoint is in another environment."),
    Reason.EVENT_TYPE: _("The endpoint does not subscribe to this event type."),
    Reason.IDENTITY: _("The endpoint does not subscribe to the event's identity."),
    Reason.CHANNEL: _("The endpoint subscribes to none of the event's channels."),
    Reason.FILTER: _("The endpoint's filter excludes the event."),
    Reason.PAYLOAD_REMOVED: _("The payload was erased or pruned, so the filter cannot be checked."),
    Reason.PAYLOAD_UNAVAILABLE: _("The payload is temporarily unavailable, so the filter cannot be checked."),
    Reason.PAST_RETENTION: _("The event is past its retention period, so a delivery may have been deleted."),
    Reason.UNKNOWN: _(
        "No reason is known. The endpoint's settings, such as its event types or filter, may have changed "
        "since the event."
    ),
}


def describe_reason(outcome: Outcome) -> str:
    """Return why there is no delivery, or "" if there is one."""
    if outcome.reason is None:
        return ""
    if outcome.is_subscribed_later:
        return gettext("The endpoint was not subscribed to the event at the time.")
    sentences = [str(REASON_MESSAGES[outcome.reason]), *map(translated, outcome.conditions)]
    if outcome.by_current_settings:
        sentences.append(gettext("This is by the current settings, which may have changed since the event."))
    elif outcome.is_excluded and outcome.reason not in MISMATCHES:
        sentences.append(gettext("The endpoint's current settings exclude the event too."))
    return " ".join(sentences)


def choose_step(outcome: Outcome) -> str:
    """Return the step that helps at the endpoint: "enable", "recover", "settings" or "" for none."""
    endpoint = outcome.endpoint
    if endpoint.deleted_at is not None:
        return ""
    if outcome.is_excluded:
        # Neither an endpoint's environment nor its scope is a setting that can be edited.
        return "" if outcome.reason in (Reason.ENVIRONMENT, Reason.SCOPE) else "settings"
    if endpoint.state.enabled:
        return "recover" if outcome.is_recoverable else ""
    has_expired = endpoint.expires_at is not None and endpoint.expires_at <= now()
    can_resend = outcome.is_missed if outcome.delivery else outcome.is_recoverable
    return "enable" if can_resend and not has_expired and not is_unverified(endpoint.state) else ""
