"""Action pages for one endpoint, such as testing it, rotating its secret and recovering events.

A recovery is a background job that queues the events that the endpoint has not received, which are called
missed events.
"""

from typing import Any

from django import forms
from django.http import HttpRequest, HttpResponse
from django.utils import timezone
from django.utils.http import urlencode

from ..actions.access.actor import Actor
from ..actions.deliveries.attempt import send_test
from ..actions.deliveries.cancel import cancel_pending
from ..actions.deliveries.missed import MissedPage, list_missed_events
from ..actions.endpoints.lifecycle import disable, dismiss_missed, enable, ignore, pause, resume
from ..actions.endpoints.pull import rotate_token
from ..actions.endpoints.secrets import expire_old_secrets, rotate_secret, select_old_keys
from ..actions.jobs.recover import count_recoverable
from ..exceptions import ActionError
from ..models import Endpoint
from ..ops.undelivered.account import load_account
from ..pages import texts
from ..pages.endpoint_form.delivery import SigningField, build_keep_secret_field, build_secret_field
from ..pages.forms import ExpireSecretsForm, TimestampField, TrimMixin, add_action_errors
from ..pages.recovery import build_missed_rows, count_imminent_retries, list_recovery_presets, start_recovery
from .backfill import BACKFILL
from .base import WebhooksAdmin, may_read_events, staff_actor
from .customer_names import CustomerNames
from .pages import Action, NewToken, Preset, render
from .replay import REPLAY


class RotateForm(TrimMixin, forms.Form):
    """Options for rotating a signing secret."""

    overlap_hours = forms.IntegerField(
        min_value=0,
        max_value=168,
        initial=24,
        help_text=(
            "How long requests are also signed with the current secret. Enter 0 to revoke a leaked secret "
            "immediately."
        ),
    )
    signing = SigningField("Leave unselected to keep the current signature schemes.")
    keep_secret = build_keep_secret_field()
    secret = build_secret_field()


class RecoverForm(TrimMixin, forms.Form):
    """Selects events by time range. Times are in the current time zone."""

    since = TimestampField(help_text="Events that were emitted at or after this time.")
    until = TimestampField(required=False, help_text="Events that were emitted before this time.")


def _build_recovery_presets(actor: Actor, endpoint: Endpoint) -> list[Preset]:
    """Return preset time ranges with their counts, or an empty list if recovery is not possible."""
    return [
        Preset(
            preset.label,
            # The value includes the UTC offset, because a local time can be ambiguous.
            {"since": preset.since.isoformat()},
            preset.total,
            f"since {texts.format_timestamp(preset.since, seconds=True)}",
            preset.is_primary,
        )
        for preset in list_recovery_presets(actor, endpoint)
    ]


def _describe_imminent_retries(endpoint: Endpoint) -> str:
    count = count_imminent_retries(load_account(endpoint, timezone.now()))
    text = "Events that are about to be retried automatically, which a recovery does not include"
    return f"{text}: {texts.format_number(count)}." if count else ""


def _cancel_pending(actor: Actor, endpoint: Endpoint, values: dict[str, Any]) -> str:
    result = cancel_pending(actor, endpoint)
    hint = "" if result.finished else " More are pending. Run this action again to cancel them."
    return f"Canceled deliveries: {result.count}.{hint}"


def _enable(actor: Actor, endpoint: Endpoint, values: dict[str, Any]) -> str:
    enable(actor, endpoint)
    return "The endpoint is enabled."


def _disable(actor: Actor, endpoint: Endpoint, values: dict[str, Any]) -> str:
    disable(actor, endpoint)
    return "The endpoint is disabled."


def _pause(actor: Actor, endpoint: Endpoint, values: dict[str, Any]) -> str:
    pause(actor, endpoint)
    if not endpoint.state.enabled:
        return "The endpoint is paused, and stays disabled."
    return "The endpoint is paused. Its events are held until you resume it."


def _resume(actor: Actor, endpoint: Endpoint, values: dict[str, Any]) -> str:
    resume(actor, endpoint)
    if not endpoint.state.enabled:
        return "The endpoint was resumed, but stays disabled."
    return "The endpoint was resumed. Held events and new events will be sent."


def _stop_ignoring(actor: Actor, endpoint: Endpoint, values: dict[str, Any]) -> str:
    ignore(actor, endpoint, on=False)
    return f"{texts.get_display_name(endpoint)} will appear on the overview while it is failing."


def _ignore(actor: Actor, endpoint: Endpoint, values: dict[str, Any]) -> str:
    ignore(actor, endpoint)
    return f"{texts.get_display_name(endpoint)} is ignored until it succeeds and then fails again."


def _dismiss(actor: Actor, endpoint: Endpoint, values: dict[str, Any]) -> str:
    dismiss_missed(actor, endpoint)
    return "The missed events are dismissed. You can still recover them."


def _expire_secrets(actor: Actor, endpoint: Endpoint, values: dict[str, Any]) -> str:
    count = expire_old_secrets(actor, endpoint, **values)
    return "The old secret has expired." if count else "The old secret had already expired."


def _describe_old_keys(endpoint: Endpoint) -> str:
    descriptions = [
        f"Version {key.version} would otherwise expire on {texts.format_timestamp(key.expires_at)}."
        for key in select_old_keys(endpoint, timezone.now())
    ]
    return " ".join(descriptions) or "This endpoint has no old secret."


def get_action_initial(request: HttpRequest, endpoint: Endpoint, verb: str) -> dict[str, Any]:
    """Return the initial data of an action's form."""
    if verb == "expire-secrets":
        newest = select_old_keys(endpoint, timezone.now()).first()
        return {"through_version": newest.version if newest else 0}
    # Only the recovery form can be prefilled from the query string. Otherwise, a link could preselect a
    # destructive option, such as revoking the current secret immediately.
    return request.GET.dict() if verb == "recover" else {}


ACTIONS = {
    "enable": Action(
        title="Enable",
        text="Starts sending events to this endpoint again.",
        button="Enable",
        run=_enable,
        suggests_recovery=True,
    ),
    "disable": Action(
        title="Disable",
        text=(
            "Stops sending events to this endpoint. You can recover missed events after you enable it "
            "again. To hold events temporarily, pause the endpoint instead."
        ),
        button="Disable",
        run=_disable,
    ),
    "pause": Action(
        title="Pause",
        text="Holds the events of this endpoint until you resume it.",
        button="Pause",
        run=_pause,
    ),
    "resume": Action(
        title="Resume",
        text="Sends the held events and resumes normal delivery, unless the endpoint is disabled.",
        button="Resume",
        run=_resume,
    ),
    "test": Action(
        title="Send test event",
        text=(
            "Sends a webhook.test event now. Scheduled retries are not affected. If the endpoint was "
            "disabled because its URL changed, a successful test enables it."
        ),
        button="Send",
        run=lambda actor, endpoint, values: send_test(actor, endpoint),
    ),
    "ignore": Action(
        title="Ignore failures",
        text=(
            "Hides this endpoint from the overview until it succeeds and then fails again. Deliveries "
            "continue."
        ),
        button="Ignore",
        run=_ignore,
        redirects_to_overview=True,
    ),
    "show": Action(
        title="Stop ignoring",
        text="Shows this endpoint on the overview again while it is failing.",
        button="Stop ignoring",
        run=_stop_ignoring,
    ),
    "dismiss": Action(
        title="Dismiss missed events",
        text=(
            "Stops counting the events that this endpoint has missed so far, also in the customer portal. "
            "You can still recover them."
        ),
        button="Dismiss",
        run=_dismiss,
    ),
    "rotate-secret": Action(
        title="Rotate secret",
        text="Creates a new secret and shows it once. Update the receiver before the current secret expires.",
        button="Rotate",
        form=RotateForm,
        shows_secret_hints=True,
        duplicate_advice="The new secret is shown only once. If you have not copied it, rotate it again.",
        run=lambda actor, endpoint, values: rotate_secret(actor, endpoint, **values).keys,
    ),
    "expire-secrets": Action(
        title="Expire the old secret",
        text=(
            "Requests will be signed only with the current secret, so a receiver that still uses an old one "
            "will reject them. You cannot undo this."
        ),
        button="Expire now",
        form=ExpireSecretsForm,
        note=_describe_old_keys,
        shows_secret_hints=True,
        run=_expire_secrets,
    ),
    "rotate-token": Action(
        title="Rotate token",
        text="Creates a new pull token and shows it once. The old token stops working immediately.",
        button="Rotate",
        duplicate_advice="The new token is shown only once. If you have not copied it, rotate it again.",
        run=lambda actor, endpoint, values: NewToken(rotate_token(actor, endpoint)),
    ),
    "backfill": BACKFILL,
    "replay": REPLAY,
    "recover": Action(
        title="Recover events",
        text=(
            "Sends events that failed, are waiting for a retry or were never sent to this endpoint. Events "
            "that were already delivered are skipped."
        ),
        button="Recover",
        form=RecoverForm,
        count=lambda actor, endpoint, values: count_recoverable(actor, endpoint, **values),
        presets=_build_recovery_presets,
        note=_describe_imminent_retries,
        run=lambda actor, endpoint, values: start_recovery(actor, endpoint, **values),
    ),
    "cancel-open": Action(
        title="Cancel pending deliveries",
        text="Cancels all pending deliveries to this endpoint, except those that are being sent. You can "
        "replay them later.",
        button="Cancel deliveries",
        run=_cancel_pending,
    ),
}


PAGE_SIZE = 50


class MissedForm(TrimMixin, forms.Form):
    """Selects the time range of the missed events to list."""

    since = TimestampField(required=False, help_text="Leave blank to include all stored events.")
    until = TimestampField(required=False, help_text="Events that occurred before this time.")


def render_missed_page(model_admin: WebhooksAdmin, request: HttpRequest, endpoint: Endpoint) -> HttpResponse:
    """List the endpoint's missed events, newest first. The caller must check permissions."""
    form, missed_events = MissedForm(request.GET), MissedPage((), None)
    if form.is_valid():
        cursor = request.GET.get("cursor") or None
        try:
            missed_events = list_missed_events(
                staff_actor(request), endpoint, **form.cleaned_data, cursor=cursor, limit=PAGE_SIZE
            )
        except ActionError as error:
            add_action_errors(form, error)
    time_range = {name: request.GET[name] for name in form.fields if request.GET.get(name)}
    rows = build_missed_rows(
        staff_actor(request),
        endpoint,
        missed_events.rows,
        {row.event.pk for row in missed_events.rows} if may_read_events(request) else (),
        possessive="Their",
        may_view_attempts=request.user.has_perm("webhooks_app.view_attempt"),
    )
    names = CustomerNames(rows, lambda row: row.event.tenant_id)
    return render(
        model_admin,
        request,
        "missed",
        endpoint,
        title="Missed events",
        form=form,
        rows=[{**row._asdict(), "customer_name": names.get(row)} for row in rows],
        next_page=missed_events.cursor and urlencode({**time_range, "cursor": missed_events.cursor}),
        is_first_page="cursor" not in request.GET,
        window=urlencode(time_range),
        may_recover=model_admin.has_change_permission(request, endpoint),
    )
