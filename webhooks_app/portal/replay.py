"""Views for replaying selected deliveries or a time range."""

from collections.abc import Sequence
from typing import Final

from django import forms
from django.http import HttpRequest, HttpResponse
from django.shortcuts import redirect
from django.utils import timezone
from django.utils.translation import gettext_lazy as _

from ..actions.access.actor import WEBHOOKS_REPLAY, Actor, require
from ..actions.access.visible import get_endpoint, visible_deliveries
from ..actions.deliveries.replay import SkippedEvent, check_replayable, preview_replay, replay
from ..actions.deliveries.replay_selection import MAX_EVENTS, MAX_IDS
from ..core.ids import parse_delivery_id
from ..core.texts import say
from ..exceptions import ActionError, Conflict, InvalidRequest
from ..pages import texts
from ..pages.forms import TimestampField, add_action_errors
from ..pages.resending import REPLAY_STATUS_LABELS, describe_skipped
from ..routing import reverse_url
from .delivery_filters import PeriodForm
from .drafts import pop_draft
from .errors import describe_error
from .idempotency import submit_once
from .page import customer_view, render

_STATUS_CHOICES: Final = {"": _("All"), **REPLAY_STATUS_LABELS}


class ReplayForm(PeriodForm):
    """Selects the events to replay."""

    since = TimestampField(label=_("Since"))
    status = forms.ChoiceField(label=_("Status"), required=False, choices=_STATUS_CHOICES)


@customer_view
def replay_period(request: HttpRequest, actor: Actor, id: str) -> HttpResponse:
    """Let the user choose a time range, show its event count, and replay it once confirmed."""
    require(actor, WEBHOOKS_REPLAY)
    endpoint, confirmation = get_endpoint(actor, id), {}
    form = ReplayForm(request.POST or None, initial=(pop_draft(request) or request.GET).dict())
    if form.is_valid():
        since, status = form.cleaned_data["since"], form.cleaned_data["status"]
        # The confirmation keeps this end, so that it does not include events that occurred after the count.
        until = form.cleaned_data["until"] or timezone.now()
        try:
            if "confirmed" in request.POST:
                with submit_once(request, actor):
                    result = replay(actor, endpoint, since=since, until=until, status=status or None)
                return _report(request, result.queued, result.skipped)
            result = preview_replay(actor, endpoint, since=since, until=until, status=status or None)
            confirmation = {
                "total": result.queued,
                "skipped": describe_skipped(result.skipped),
                "since": since,
                "until": until,
                "status_label": _STATUS_CHOICES[status],
            }
        except ActionError as error:
            add_action_errors(form, error, summary=" ".join(describe_error(error)))
    name = texts.get_endpoint_names(endpoint).label
    return render(
        request, "replay", endpoint=endpoint, name=name, form=form, limit=MAX_EVENTS, **confirmation
    )


def replay_selected(request: HttpRequest, actor: Actor) -> HttpResponse:
    """Queue the selected deliveries again with the full retry schedule."""
    ids = request.POST.getlist("id")[:MAX_IDS]
    requested = {key: each for each in ids if (key := parse_delivery_id(each)) is not None}
    rows = visible_deliveries(actor).filter(pk__in=requested).select_related("endpoint__state", "event")
    selected = {row.pk: row for row in rows}
    if not selected:
        raise InvalidRequest([("id", say("Select the deliveries to replay."))])
    endpoints = {row.endpoint for row in selected.values()}
    for endpoint in endpoints:  # Check all endpoints before queuing anything.
        check_replayable(actor, endpoint)
    queued = 0
    skipped = [
        SkippedEvent(name, "event_not_found") for key, name in requested.items() if key not in selected
    ]
    with submit_once(request, actor):
        for endpoint in endpoints:
            event_ids = [row.event.public_id for row in selected.values() if row.endpoint_id == endpoint.pk]
            try:
                result = replay(actor, endpoint, event_ids=event_ids)
            except Conflict as error:
                if error.code != "delivery_in_flight":
                    raise
                skipped += [SkippedEvent(each, error.code) for each in event_ids]
            else:
                queued += result.queued
                skipped += result.skipped
    return _report(request, queued, skipped)


def _report(request: HttpRequest, queued: int, skipped: Sequence[SkippedEvent]) -> HttpResponse:
    if skipped or not queued:
        return render(request, "replayed", total=queued, skipped=describe_skipped(skipped))
    return redirect(f"{reverse_url('webhooks_portal:deliveries', request=request)}?done=replayed")
