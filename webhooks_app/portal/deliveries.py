"""What became of events: the list with filters in its address, and one delivery with all its tries."""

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
from .once import once
from .page import page, render

AT_ONCE: Final = 25
MOST_TRIES: Final = 50
_PLACE: Final = re.compile(r"([0-9]{1,18})-([0-9]{1,18})")


@dataclass(frozen=True, slots=True)
class Row:
    """A delivery of a list; `about` is what its event is about."""

    delivery: Delivery
    name: str
    about: str
    state: str
    answer: str

    @property
    def look(self) -> str:
        """How the pill of its state looks."""
        return LOOKS[self.state]

    @property
    def state_name(self) -> str:
        """What its state is called."""
        return str(STATES[self.state])


def rows_of(actor: Actor, deliveries: Sequence[Delivery]) -> list[Row]:
    """Return what a list shows of deliveries that come with their events."""
    prefetch_related_objects(deliveries, "endpoint__state", "event")
    last, found = last_attempts(deliveries), []
    readable = readable_events(actor, [row.event for row in deliveries])
    for row in deliveries:
        state, event = state_of(row), row.event
        held = why_held(row.endpoint.state) if state == "held" else ""
        about = (event.subject or "") if event.pk in readable else ""
        answer = held or answer_of(row, last.get(row.pk), whose="Your")
        found.append(Row(row, texts.names(row.endpoint)[1], about or event.public_id, state, answer))
    return found


def readable_events(actor: Actor, events: Iterable[Event]) -> set[int]:
    """Return the keys of the events that the actor may read: its own, and of no type that takes more."""
    hidden = set(withheld(actor))
    keys = {event.pk for event in events if event.type not in hidden}
    return set(visible_events(actor).filter(pk__in=keys).values_list("pk", flat=True)) if keys else set()


@page
def index(request: HttpRequest, actor: Actor) -> HttpResponse:
    """List deliveries, newest first; ticked ones can be replayed."""
    if request.method == "POST":
        return _replay(request, actor)
    state, chosen = request.GET.get("state", ""), request.GET.get("webhook", "")
    state = state if state in LOOKS else ""
    endpoints = visible_endpoints(actor).order_by("-pk")
    wanted = endpoints.filter(pk=get_endpoint(actor, chosen).pk) if chosen else endpoints
    found, following = _newest(wanted, state, request.GET.get("before", ""))
    query = {"state": state, "webhook": chosen}
    return render(
        request,
        "deliveries",
        rows=rows_of(actor, found),
        states=STATES,
        state=state,
        webhooks=[(each.public_id, texts.names(each)[1]) for each in endpoints[:MERGED]],
        chosen=chosen,
        now=timezone.now(),
        older=following and urlencode({**query, "before": following}),
        query=urlencode({"webhook": chosen}),
    )


def _newest(endpoints: QuerySet[Endpoint], state: str, before: str) -> tuple[list[Delivery], str]:
    """Return a page of deliveries, and where the next one begins, "" at the end.

    With a filter so many rows are looked at, at most; so a page may be short and still have a next one.
    """
    keys, place = ("event_id", "pk"), _PLACE.fullmatch(before)
    last = [int(part) for part in place.groups()] if place else None
    among, lowest = newest_of(endpoints, is_dead=state == "failed", is_filtered=bool(state))(last, AT_ONCE)
    rows = Delivery.objects.using(conf.current().DATABASE)
    rows = rows.filter(
        among, between(keys, last, lowest), condition_of(state), endpoint__in=endpoints.order_by()
    )
    found = list(rows.order_by("-event_id", "-pk")[: AT_ONCE + 1])
    if len(found) > AT_ONCE:
        lowest = [found[AT_ONCE - 1].event_id, found[AT_ONCE - 1].pk]
    following = "-".join(str(part) for part in lowest) if lowest else ""
    return found[:AT_ONCE], following


def _replay(request: HttpRequest, actor: Actor) -> HttpResponse:
    """Send the ticked deliveries again, with all tries."""
    given = map(parse_delivery_id, request.POST.getlist("id")[:AT_ONCE])
    ids = {key for key in given if key is not None}
    rows = visible_deliveries(actor).filter(pk__in=ids).select_related("endpoint__state", "event")
    chosen = list(rows)
    if not chosen:
        raise InvalidRequest([("id", say("Select the deliveries to replay."))])
    endpoints = {row.endpoint for row in chosen}
    for endpoint in endpoints:  # before any is sent
        check_enabled(endpoint.state)
    queued = 0
    with once(request, actor):
        for endpoint in endpoints:
            events = [row.event.public_id for row in chosen if row.endpoint_id == endpoint.pk]
            queued += replay(actor, endpoint, event_ids=events).queued
    done = "replayed" if queued == len(ids) else "partly"
    return redirect(f"{reverse_url('webhooks_portal:deliveries', request=request)}?done={done}")


@page
def detail(request: HttpRequest, actor: Actor, id: str) -> HttpResponse:
    """Show one delivery: whether it arrived, why not, and each request with its answer."""
    delivery, alias = get_delivery(actor, id), conf.current().DATABASE
    rows = Attempt.objects.using(alias).filter(delivery=delivery).prefetch_related("endpoint")
    attempts = list(rows.order_by("-number")[:MOST_TRIES])
    hidden = withheld_replies(actor, attempts)
    tries = [try_of(each, "Your", may_read=each.pk not in hidden) for each in attempts]
    known = cause_of(AttemptResult(error=delivery.last_error), whose="Your")
    (row,) = rows_of(actor, [delivery])
    shown = request_of(alias, delivery, attempts) if readable_events(actor, [delivery.event]) else None
    return render(
        request,
        "delivery",
        row=row,
        delivery=delivery,
        tries=tries,
        cause=next((each.cause for each in tries if each.cause), known),
        said=next((texts.said(each.reply_body) for each in attempts[:1] if each.pk not in hidden), ""),
        shown=shown,
        is_open=delivery.state == PENDING,
        is_delivered=delivery.state == DELIVERED,
        now=timezone.now(),
    )


@page
def send_again(request: HttpRequest, actor: Actor, id: str) -> HttpResponse:
    """Send one delivery once, now, and show what came of it."""
    if request.method != "POST":
        return HttpResponseNotAllowed(["POST"])
    delivery, place = get_delivery(actor, id), reverse_url("webhooks_portal:delivery", [id], request=request)
    try:
        with once(request, actor):
            attempt = resend(actor, delivery)
    except Conflict as error:
        if error.code != "sent_already":
            raise
        return redirect(place)  # a double click: the page shows what came of the first
    return redirect(f"{place}?done={'refused' if attempt.error else 'resent'}")
