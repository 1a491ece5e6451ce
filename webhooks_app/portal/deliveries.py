"""Views for listing, inspecting, resending and replaying deliveries."""

import re
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from typing import Final

from django.db.models import QuerySet, prefetch_related_objects
from django.http import HttpRequest, HttpResponse, HttpResponseNotAllowed
from django.shortcuts import redirect
from django.utils import timezone
from django.utils.http import urlencode

from .. import conf
from ..actions.access.actor import Actor
from ..actions.access.visible import (
    MERGED,
    get_delivery,
    get_endpoint,
    visible_deliveries,
    visible_endpoints,
    visible_events,
    withheld,
    withheld_replies,
)
from ..actions.deliveries.attempt import resend
from ..actions.deliveries.newest import newest_of
from ..actions.deliveries.replay import replay
from ..actions.endpoints.change import check_enabled
from ..core.causes import cause_of
from ..core.ids import parse_delivery_id
from ..core.states import DELIVERED, PENDING, AttemptResult
from ..core.texts import say
from ..db.keyset import between
from ..exceptions import Conflict, InvalidRequest
from ..models import Attempt, Delivery, Endpoint, Event
from ..pages import texts
from ..pages.deliveries import LOOKS, STATES, answer_of, condition_of, last_attempts, state_of, why_held
from ..pages.tries import request_of, try_of
from ..routing import reverse_url
from .idempotency import submit_once
from .page import customer_view, render

PAGE_SIZE: Final = 25
MAX_ATTEMPTS_SHOWN: Final = 50
_CURSOR: Final = re.compile(r"([0-9]{1,18})-([0-9]{1,18})")


@dataclass(frozen=True, slots=True)
class DeliveryRow:
    """A row of the delivery list. `about` is the event's subject or ID."""

    delivery: Delivery
    name: str
    about: str
    state: str
    answer: str

    @property
    def look(self) -> str:
        """The CSS style of the status pill."""
        return LOOKS[self.state]

    @property
    def state_name(self) -> str:
        """The translated status label."""
        return str(STATES[self.state])


def build_delivery_rows(actor: Actor, deliveries: Sequence[Delivery]) -> list[DeliveryRow]:
    """Build the rows of a delivery list, hiding the subjects of events that the actor may not read."""
    prefetch_related_objects(deliveries, "endpoint__state", "event")
    last, results = last_attempts(deliveries), []
    readable = get_readable_event_ids(actor, [row.event for row in deliveries])
    for row in deliveries:
        state, event = state_of(row), row.event
        held = why_held(row.endpoint.state) if state == "held" else ""
        about = (event.subject or "") if event.pk in readable else ""
        answer = held or answer_of(row, last.get(row.pk), whose="Your")
        results.append(
            DeliveryRow(row, texts.names(row.endpoint).label, about or event.public_id, state, answer)
        )
    return results


def get_readable_event_ids(actor: Actor, events: Iterable[Event]) -> set[int]:
    """Return the primary keys of the events that are in the actor's scope and not of a restricted type."""
    hidden = set(withheld(actor))
    keys = {event.pk for event in events if event.type not in hidden}
    return set(visible_events(actor).filter(pk__in=keys).values_list("pk", flat=True)) if keys else set()


@customer_view
def index(request: HttpRequest, actor: Actor) -> HttpResponse:
    """List deliveries, newest first. A POST request replays the selected deliveries."""
    if request.method == "POST":
        return _replay_selected(request, actor)
    state, selected = request.GET.get("state", ""), request.GET.get("webhook", "")
    state = state if state in LOOKS else ""
    endpoints = visible_endpoints(actor).order_by("-pk")
    filtered = endpoints.filter(pk=get_endpoint(actor, selected).pk) if selected else endpoints
    results, next_cursor = _fetch_page(filtered, state, request.GET.get("before", ""))
    query = {"state": state, "webhook": selected}
    return render(
        request,
        "deliveries",
        rows=build_delivery_rows(actor, results),
        states=STATES,
        state=state,
        webhooks=[(each.public_id, texts.names(each).label) for each in endpoints[:MERGED]],
        chosen=selected,
        now=timezone.now(),
        older=next_cursor and urlencode({**query, "before": next_cursor}),
        query=urlencode({"webhook": selected}),
    )


def _fetch_page(endpoints: QuerySet[Endpoint], state: str, before: str) -> tuple[list[Delivery], str]:
    """Return a page of deliveries and the cursor of the next page, which is "" on the last page.

    A filtered query scans a limited number of rows, so a short page can still have a next page.
    """
    keys, cursor = ("event_id", "pk"), _CURSOR.fullmatch(before)
    last = [int(part) for part in cursor.groups()] if cursor else None
    candidates, lowest = newest_of(endpoints, is_dead=state == "failed", is_filtered=bool(state))(
        last, PAGE_SIZE
    )
    rows = Delivery.objects.using(conf.current().DATABASE)
    rows = rows.filter(
        candidates, between(keys, last, lowest), condition_of(state), endpoint__in=endpoints.order_by()
    )
    results = list(rows.order_by("-event_id", "-pk")[: PAGE_SIZE + 1])
    if len(results) > PAGE_SIZE:
        lowest = [results[PAGE_SIZE - 1].event_id, results[PAGE_SIZE - 1].pk]
    next_cursor = "-".join(str(part) for part in lowest) if lowest else ""
    return results[:PAGE_SIZE], next_cursor


def _replay_selected(request: HttpRequest, actor: Actor) -> HttpResponse:
    """Queue the selected deliveries again with the full retry schedule."""
    parsed_ids = map(parse_delivery_id, request.POST.getlist("id")[:PAGE_SIZE])
    ids = {key for key in parsed_ids if key is not None}
    rows = visible_deliveries(actor).filter(pk__in=ids).select_related("endpoint__state", "event")
    selected = list(rows)
    if not selected:
        raise InvalidRequest([("id", say("Select the deliveries to replay."))])
    endpoints = {row.endpoint for row in selected}
    for endpoint in endpoints:  # Check all endpoints before queuing anything.
        check_enabled(endpoint.state)
    queued = 0
    with submit_once(request, actor):
        for endpoint in endpoints:
            events = [row.event.public_id for row in selected if row.endpoint_id == endpoint.pk]
            queued += replay(actor, endpoint, event_ids=events).queued
    done = "replayed" if queued == len(ids) else "partly"
    return redirect(f"{reverse_url('webhooks_portal:deliveries', request=request)}?done={done}")


@customer_view
def detail(request: HttpRequest, actor: Actor, id: str) -> HttpResponse:
    """Show a delivery's status, the cause of any failure, and its attempts."""
    delivery, alias = get_delivery(actor, id), conf.current().DATABASE
    rows = Attempt.objects.using(alias).filter(delivery=delivery).prefetch_related("endpoint")
    attempts = list(rows.order_by("-number")[:MAX_ATTEMPTS_SHOWN])
    hidden = withheld_replies(actor, attempts)
    attempt_details = [try_of(each, "Your", may_read=each.pk not in hidden) for each in attempts]
    fallback_cause = cause_of(AttemptResult(error=delivery.last_error), whose="Your")
    (row,) = build_delivery_rows(actor, [delivery])
    preview = (
        request_of(alias, delivery, attempts) if get_readable_event_ids(actor, [delivery.event]) else None
    )
    return render(
        request,
        "delivery",
        row=row,
        delivery=delivery,
        tries=attempt_details,
        cause=next((each.cause for each in attempt_details if each.cause), fallback_cause),
        said=next((texts.said(each.reply_body) for each in attempts[:1] if each.pk not in hidden), ""),
        shown=preview,
        is_open=delivery.state == PENDING,
        is_delivered=delivery.state == DELIVERED,
        now=timezone.now(),
    )


@customer_view
def resend_delivery(request: HttpRequest, actor: Actor, id: str) -> HttpResponse:
    """Make one immediate attempt and redirect to its result."""
    if request.method != "POST":
        return HttpResponseNotAllowed(["POST"])
    delivery, url = get_delivery(actor, id), reverse_url("webhooks_portal:delivery", [id], request=request)
    try:
        with submit_once(request, actor):
            attempt = resend(actor, delivery)
    except Conflict as error:
        if error.code != "sent_already":
            raise
        return redirect(url)  # After a double click, show the result of the first submission.
    return redirect(f"{url}?done={'refused' if attempt.error else 'resent'}")
