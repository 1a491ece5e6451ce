"""Views for replaying selected deliveries or a time range.

A replay queues past events again, even if they were delivered.
"""

from collections.abc import Sequence
from typing import Final

from django import forms
from django.http import HttpRequest, HttpResponse
from django.shortcuts import redirect
from django.utils import timezone
from django.utils.translation import gettext_lazy as _

from ..actions.access.actor import WEBHOOKS_REPLAY, Actor, require
from ..actions.access.visible import get_endpoint, get_forbidden_types, visible_deliveries
from ..actions.deliveries.replay import SkippedEvent, check_replayable, preview_replay, replay
from ..actions.deliveries.replay_selection import MAX_EVENTS, MAX_IDS
from ..core.ids import parse_delivery_id
from ..core.texts import translatable
from ..event_types import event_types
from ..exceptions import ActionError, Conflict, InvalidRequest
from ..pages import texts
from ..pages.deliveries import STATUS_LABELS
from ..pages.forms import TimestampField, add_action_errors
from ..pages.resending import REPLAY_STATUS_LABELS, describe_skipped
from ..routing import reverse_url
from .delivery_filters import PeriodForm, build_type_field
from .drafts import pop_draft
from .errors import describe_error
from .idempotency import submit_once
from .page import customer_view, render

_STATUS_CHOICES: Final = {"": _("All"), **REPLAY_STATUS_LABELS}
# Values of the `status` argument of `replay()`.
_STATUS_UNDELIVERED: Final = "dead"
_STATUS_RETRYING: Final = "failed"
# Maps the delivery list's `state` filter to a `status`. The held and waiting states have no equivalent.
_STATUS_BY_STATE: Final = {
    "failed": _STATUS_UNDELIVERED,
    "cancelled": _STATUS_UNDELIVERED,
    "retrying": _STATUS_RETRYING,
    "delivered": "succeeded",
}


class ReplayForm(PeriodForm):
    """Selects the events to replay."""

    since = TimestampField(label=_("Since"))
    status = forms.ChoiceField(label=_("Status"), required=False, choices=_STATUS_CHOICES)
    type = build_type_field()


def _get_initial_values(request: HttpRequest) -> dict[str, str]:
    """Return the form's initial values from the query string of the delivery list."""
    return {"status": _STATUS_BY_STATE.get(request.GET.get("state", ""), ""), **request.GET.dict()}


def _get_ignored_filters(request: HttpRequest) -> list[tuple[object, object]]:
    """Return the label and value of each filter of the delivery list that a replay cannot apply."""
    state = request.GET.get("state", "")
    filters = [
        (_("Search"), request.GET.get("q", "").strip()),
        (_("Status"), "" if state in _STATUS_BY_STATE else STATUS_LABELS.get(state, "")),
    ]
    return [(label, value) for label, value in filters if value]


@customer_view
def replay_period(request: HttpRequest, actor: Actor, id: str) -> HttpResponse:
    """Let the user choose a time range, show its event count, and replay it once confirmed."""
    require(actor, WEBHOOKS_REPLAY)
    endpoint, confirmation = get_endpoint(actor, id), {}
    draft = pop_draft(request)
    form = ReplayForm(request.POST or None, initial=draft.dict() if draft else _get_initial_values(request))
    if form.is_valid():
        since, status = form.cleaned_data["since"], form.cleaned_data["status"]
        # The confirmation form submits this end time, so that the replay excludes events that occur between
        # the count and the confirmation.
        until = form.cleaned_data["until"] or timezone.now()
        filters = {"status": status or None, "event_type": form.cleaned_data["type"] or None}
        try:
            if "confirmed" in request.POST:
                with submit_once(request, actor):
                    result = replay(actor, endpoint, since=since, until=until, **filters)
                return _report_result(request, result.queued, result.skipped)
            result = preview_replay(actor, endpoint, since=since, until=until, **filters)
            confirmation = {
                "total": result.queued,
                "skipped": describe_skipped(result.skipped),
                "since": since,
                "until": until,
                "status_label": _STATUS_CHOICES[status],
            }
        except ActionError as error:
            add_action_errors(form, error, summary=" ".join(describe_error(error)))
    forbidden_types = get_forbidden_types(actor)
    return render(
        request,
        "replay",
        endpoint=endpoint,
        name=texts.get_endpoint_names(endpoint).label,
        form=form,
        limit=MAX_EVENTS,
        types=[each.name for each in event_types() if each.name not in forbidden_types],
        ignored_filters=_get_ignored_filters(request),
        **confirmation,
    )


def replay_selected(request: HttpRequest, actor: Actor) -> HttpResponse:
    """Queue the selected deliveries again with the full retry schedule."""
    delivery_ids = request.POST.getlist("id")[:MAX_IDS]
    public_ids_by_pk = {pk: each for each in delivery_ids if (pk := parse_delivery_id(each)) is not None}
    rows = (
        visible_deliveries(actor).filter(pk__in=public_ids_by_pk).select_related("endpoint__state", "event")
    )
    selected = {row.pk: row for row in rows}
    if not selected:
        raise InvalidRequest([("id", translatable("Select the deliveries to replay."))])
    endpoints = {row.endpoint for row in selected.values()}
    for endpoint in endpoints:  # Check all endpoints before queuing anything.
        check_replayable(actor, endpoint)
    queued_count = 0
    skipped = [
        SkippedEvent(public_id, "event_not_found")
        for pk, public_id in public_ids_by_pk.items()
        if pk not in selected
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
                queued_count += result.queued
                skipped += result.skipped
    return _report_result(request, queued_count, skipped)


def _report_result(request: HttpRequest, queued_count: int, skipped: Sequence[SkippedEvent]) -> HttpResponse:
    if skipped or not queued_count:
        return render(request, "replayed", total=queued_count, skipped=describe_skipped(skipped))
    return redirect(f"{reverse_url('webhooks_portal:deliveries', request=request)}?done=replayed")
