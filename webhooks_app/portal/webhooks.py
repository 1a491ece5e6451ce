"""The list of a customer's webhooks, and one of them: how it does, what it is set to, and its switches."""

from collections.abc import Callable, Mapping
from typing import Any, Final

from django.db.models import Case, When
from django.http import HttpRequest, HttpResponse, HttpResponseNotAllowed
from django.shortcuts import redirect
from django.utils import timezone
from django.utils.translation import gettext_lazy as _

from .. import conf
from ..actions.access.actor import Actor
from ..actions.access.visible import get_endpoint, visible_endpoints
from ..actions.deliveries.attempt import send_test
from ..actions.endpoints.advice import about_events
from ..actions.endpoints.lifecycle import delete_endpoint, disable, enable, pause, resume
from ..actions.endpoints.proof import is_unproven
from ..actions.endpoints.update import update_endpoint
from ..exceptions import ActionError, Conflict, NotFound
from ..models import Endpoint
from ..models.endpoint import FAILING
from ..ops.health import situation_of, why_it_fails
from ..ops.overview import AUTO_DISABLED, is_auto_disabled
from ..ops.report import PERIODS, report
from ..pages import texts
from ..pages.forms import refuse
from ..pages.webhook import WHY_OFF, about, answers, figures, rows_of, why_waiting
from ..routing import reverse_url
from ..tenancy import name_owners
from .deliveries import rows_of as deliveries_of
from .forms import SettingsForm
from .page import page, render
from .refusals import words_for

AT_ONCE: Final = 25


@page
def index(request: HttpRequest, actor: Actor) -> HttpResponse:
    """List the webhooks, those in trouble first."""
    alias = conf.current().DATABASE
    trouble = Case(When(FAILING, state__enabled=True, then=0), When(AUTO_DISABLED, then=1), default=2)
    rows = visible_endpoints(actor).select_related("state").order_by(trouble, "-pk")
    number = _number(request.GET.get("page"))
    found = list(rows[(number - 1) * AT_ONCE : number * AT_ONCE + 1])
    now = timezone.now()
    shown = rows_of(found[:AT_ONCE], now, whose="Your", include_ignored=True)
    worst = next((row.glance for row in shown if row.glance.cause), None)
    return render(
        request,
        "webhooks",
        rows=shown,
        now=now,
        worst=worst,
        disabled=next((row.glance for row in shown if is_auto_disabled(row.glance.endpoint)), None),
        cause=worst and why_it_fails(alias, worst.endpoint, "Your"),
        following=number + 1 if len(found) > AT_ONCE else None,
        is_first=number == 1,
        has_tenants=actor.scope == "partner",
    )


def _number(text: str | None) -> int:
    number = (text or "")[:5]
    return max(1, int(number)) if number.isascii() and number.isdigit() else 1


def heading(endpoint: Endpoint, tab: str) -> dict[str, Any]:
    """Return what stands on top of each page of a webhook."""
    name_owners([endpoint])
    owner, name = texts.names(endpoint)
    return {
        "endpoint": endpoint,
        "name": name,
        "owner": owner,
        "situation": situation_of(endpoint).value,
        "tab": tab,
    }


@page
def detail(request: HttpRequest, actor: Actor, id: str) -> HttpResponse:
    """Show how a webhook does."""
    endpoint = get_endpoint(actor, id)
    period = PERIODS.get(request.GET.get("period", ""), PERIODS["24h"])
    found = report(conf.current().DATABASE, endpoint, period, include_ignored=True)
    return render(
        request,
        "webhook",
        **heading(endpoint, "Overview"),
        **figures(found, period),
        report=found,
        now=found.now,
        state=endpoint.state,
        needs_test=is_unproven(endpoint.state),
        why_off=WHY_OFF.get(endpoint.state.disabled_reason or "", ""),
        why_waiting=why_waiting(endpoint, found),
        periods=PERIODS,
        period=period,
        answers=answers(found.answers, whose="Your"),
        about=about(endpoint, found.now),
        undelivered=deliveries_of(actor, found.undelivered),
    )


@page
def settings(request: HttpRequest, actor: Actor, id: str) -> HttpResponse:
    """Change what a webhook receives, and where."""
    endpoint = get_endpoint(actor, id)
    form = SettingsForm(request, actor=actor, endpoint=endpoint)
    if form.is_valid():
        try:
            changes = form.changes()
            if changes:
                update_endpoint(actor, endpoint, changes, check=lambda fresh, _: _check_seen(request, fresh))
        except ActionError as error:
            if error.code == "deliveries_pending":
                form.add_error("url", _WAITING)
            else:
                refuse(form, error, told=" ".join(words_for(error)))
        else:
            return redirect(f"{reverse_url('webhooks_portal:settings', [id], request=request)}?done=saved")
    context = {
        **heading(endpoint, "Settings"),
        "advice": about_events(endpoint.events),
        "seen": seen(endpoint),
    }
    return render(request, "settings", form=form, **context)


_WAITING: Final = _(
    "Deliveries to the current URL are pending. Select the option below to send them to the new URL."
)


def _check_seen(request: HttpRequest, endpoint: Endpoint) -> None:
    """Raise Conflict when somebody has changed a webhook since its page was opened."""
    if request.POST.get("seen") != seen(endpoint):
        raise Conflict("somebody has changed this webhook meanwhile")


def seen(endpoint: Endpoint) -> str:
    """Return what tells one state of the settings from another."""
    return str(endpoint.revision)


def _delete(actor: Actor, endpoint: Endpoint) -> None:
    delete_endpoint(actor, endpoint)


_SWITCHES: Final[Mapping[str, tuple[Callable[[Actor, Endpoint], object], str]]] = {
    "pause": (pause, "paused"),
    "resume": (resume, "resumed"),
    "turn-off": (disable, "off"),
    "turn-on": (enable, "on"),
    "delete": (_delete, "deleted"),
}


_TESTS: Final = ("test", "forged-test")


@page
def act(request: HttpRequest, actor: Actor, id: str, verb: str) -> HttpResponse:
    """Do something to a webhook; a test leads to its result."""
    if verb not in (*_SWITCHES, *_TESTS):
        raise NotFound("there is no such page")
    endpoint = get_endpoint(actor, id)
    if verb == "delete" and request.method == "GET":
        return render(request, "delete", **heading(endpoint, ""))
    if request.method != "POST":
        return HttpResponseNotAllowed(["POST"])
    if verb in _TESTS:
        attempt = send_test(actor, endpoint, forged=verb == "forged-test")
        return redirect(reverse_url("webhooks_portal:tested", [attempt.public_id], request=request))
    run, done = _SWITCHES[verb]
    run(actor, endpoint)
    place = (
        reverse_url("webhooks_portal:webhooks", request=request)
        if verb == "delete"
        else reverse_url("webhooks_portal:webhook", [id], request=request)
    )
    return redirect(f"{place}?done={done}")
