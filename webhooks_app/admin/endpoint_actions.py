"""Pages of one endpoint: tests, secrets, and recovery of what it missed."""

from datetime import datetime, timedelta
from typing import Any

from django import forms
from django.http import HttpRequest, HttpResponse
from django.utils.http import urlencode

from .. import conf
from ..actions.access.actor import Actor
from ..actions.deliveries.attempt import send_test
from ..actions.deliveries.cancel import cancel_open
from ..actions.deliveries.missed import MissedPage, missed
from ..actions.deliveries.replay import replay
from ..actions.deliveries.replay_selection import STATUSES
from ..actions.endpoints.lifecycle import disable, enable, ignore, pause, resume
from ..actions.endpoints.secrets import rotate_secret
from ..actions.jobs.recover import recover, recoverable
from ..core.untrusted import printable
from ..db import transactions
from ..exceptions import ActionError
from ..models import Endpoint
from ..pages import texts
from ..pages.deliveries import ANSWERS
from ..pages.forms import MomentField, TrimMixin, refuse
from . import display
from .base import WebhooksAdmin, may_read_events, staff_actor
from .forms import SigningField
from .pages import Action, Offer, render


class RotateForm(TrimMixin, forms.Form):
    """When the present secret ends."""

    overlap_hours = forms.IntegerField(
        min_value=0,
        max_value=168,
        initial=24,
        help_text="Hours for which the present secret also signs. 0: it ends now, for one that leaked.",
    )
    signing = SigningField("The signature schemes from now on. None chosen: the present ones.")


class RecoverForm(TrimMixin, forms.Form):
    """A window of events; its times are in the time zone that the page names."""

    since = MomentField(help_text="Events that occurred from then on.")
    until = MomentField(required=False, help_text="Events that occurred before then.")


class ReplayForm(RecoverForm):
    """The events to send again."""

    status = forms.ChoiceField(
        required=False,
        choices=[("", "any"), *((name, name) for name in STATUSES)],
        help_text="dead: ended, never delivered; failed: open, last attempt failed; succeeded: delivered.",
    )


def _replay(actor: Actor, endpoint: Endpoint, values: dict[str, Any]) -> str:
    window = {name: value or None for name, value in values.items()}
    return f"Queued deliveries: {replay(actor, endpoint, **window).queued}."


def _offers(actor: Actor, endpoint: Endpoint) -> list[Offer]:
    """Count what is missing since the trouble began, and for the usual spans; nothing while none can go."""
    now, began = transactions.db_now(conf.current().DATABASE), endpoint.state.first_failure_at
    # An event is older than the request that failed, and that by less than a minute while all was well.
    began = began and began - timedelta(minutes=1)
    moments = {
        "Since it began failing": began,
        "The last hour": now - timedelta(hours=1),
        "The last 24 hours": now - timedelta(days=1),
    }
    # What is older was never meant for it; whoever wants that chooses it.
    spans: dict[datetime, str] = {}
    for name, since in moments.items():
        if since is not None:
            is_cut = since < endpoint.created_at and since != began
            spans.setdefault(max(since, endpoint.created_at), "Since it was made" if is_cut else name)
    offers = []
    for since, name in spans.items():
        try:
            total = recoverable(actor, endpoint, since=since)
        except ActionError:  # the form says why
            return []
        offers.append(Offer(name, {"since": texts.moment(since, seconds=True)}, total))
    return offers


def _cancel_open(actor: Actor, endpoint: Endpoint, values: dict[str, Any]) -> str:
    done = cancel_open(actor, endpoint)
    return f"Cancelled deliveries: {done.count}.{'' if done.finished else ' More are open: repeat this.'}"


def _enable(actor: Actor, endpoint: Endpoint, values: dict[str, Any]) -> str:
    enable(actor, endpoint)
    return "The webhook is on."


def _disable(actor: Actor, endpoint: Endpoint, values: dict[str, Any]) -> str:
    disable(actor, endpoint)
    return "The webhook is off."


def _pause(actor: Actor, endpoint: Endpoint, values: dict[str, Any]) -> str:
    pause(actor, endpoint)
    return "The webhook is paused. Its events are held until somebody resumes it."


def _resume(actor: Actor, endpoint: Endpoint, values: dict[str, Any]) -> str:
    resume(actor, endpoint)
    return "The webhook receives events again, and those that were held."


def _show(actor: Actor, endpoint: Endpoint, values: dict[str, Any]) -> str:
    ignore(actor, endpoint, on=False)
    return f"{texts.called(endpoint)} is on the overview again while it fails."


def _ignore(actor: Actor, endpoint: Endpoint, values: dict[str, Any]) -> str:
    ignore(actor, endpoint)
    return f"{texts.called(endpoint)} is ignored until it has worked and fails again."


ACTIONS = {
    "enable": Action(
        title="Turn on",
        text="Events are sent to this webhook again.",
        button="Turn on",
        run=_enable,
        suggests_recovery=True,
    ),
    "disable": Action(
        title="Turn off",
        text="No event is sent to this webhook until somebody turns it on. What it missed can be recovered "
        "then. To hold its events for a while, pause it instead.",
        button="Turn off",
        run=_disable,
    ),
    "pause": Action(
        title="Pause",
        text="Holds the events of this webhook until somebody resumes it.",
        button="Pause",
        run=_pause,
    ),
    "resume": Action(
        title="Resume", text="Sends what was held, and new events again.", button="Resume", run=_resume
    ),
    "test": Action(
        title="Send a test",
        text="Sends one event of type webhook.test now. What waits for a retry keeps its time. If the "
        "webhook is disabled because its URL changed, a successful test enables it.",
        button="Send",
        run=lambda actor, endpoint, values: send_test(actor, endpoint),
    ),
    "ignore": Action(
        title="Ignore what failed",
        text="Takes this webhook off the overview until it has worked and fails again. Deliveries go on.",
        button="Ignore",
        run=_ignore,
        leads_to_overview=True,
    ),
    "show": Action(
        title="Stop ignoring",
        text="Shows this webhook on the overview again while it fails.",
        button="Stop ignoring",
        run=_show,
    ),
    "rotate-secret": Action(
        title="Renew the secret",
        text="Creates a new secret and shows it once. Give it to the consumer before the present one ends.",
        button="Renew",
        form=RotateForm,
        run=lambda actor, endpoint, values: rotate_secret(actor, endpoint, **values).keys,
    ),
    "replay": Action(
        title="Replay events",
        text="Sends up to 1,000 past events to this webhook again, each with the same id and body.",
        button="Replay",
        form=ReplayForm,
        run=_replay,
    ),
    "recover": Action(
        title="Recover events",
        text="Sends what failed, what waits for a retry, and what was never sent to this webhook. What has "
        "arrived is left alone.",
        button="Recover",
        form=RecoverForm,
        count=lambda actor, endpoint, values: recoverable(actor, endpoint, **values),
        offers=_offers,
        run=lambda actor, endpoint, values: recover(actor, endpoint, **values),
    ),
    "cancel-open": Action(
        title="Cancel open deliveries",
        text="Cancels all deliveries that wait for this webhook, except those that are being sent. You can "
        "replay them later.",
        button="Cancel deliveries",
        run=_cancel_open,
    ),
}


PAGE_SIZE = 50


class MissedForm(RecoverForm):
    """The window of missed events to list."""

    since = MomentField(required=False, help_text="Empty: as far back as events are kept.")


def missed_page(page: WebhooksAdmin, request: HttpRequest, endpoint: Endpoint) -> HttpResponse:
    """List the events that the endpoint missed, the newest first; the caller has checked the permission."""
    form, found = MissedForm(request.GET), MissedPage((), None)
    if form.is_valid():
        cursor = request.GET.get("cursor") or None
        try:
            found = missed(
                staff_actor(request), endpoint, **form.cleaned_data, cursor=cursor, limit=PAGE_SIZE
            )
        except ActionError as error:
            refuse(form, error)
    window = {name: request.GET[name] for name in form.fields if request.GET.get(name)}
    rows = [
        {
            "event": display.link(page.admin_site, "event", each.event.pk, each.event.type),
            "about": printable((may_read_events(request) and each.event.subject) or each.event.public_id),
            "tenant": printable(each.event.tenant_id or texts.NOTHING),
            "occurred": texts.moment(each.event.occurred_at, seconds=True),
            "delivery": each.delivery
            and display.link(page.admin_site, "delivery", each.delivery.pk, "Failed"),
            "answer": ANSWERS.get(each.delivery.last_error, "") if each.delivery else "",
        }
        for each in found.rows
    ]
    return render(
        page,
        request,
        "missed",
        endpoint,
        title="Missed events",
        form=form,
        rows=rows,
        following=found.cursor and urlencode({**window, "cursor": found.cursor}),
        is_first="cursor" not in request.GET,
        window=urlencode(window),
        may_recover=page.has_change_permission(request, endpoint),
    )
