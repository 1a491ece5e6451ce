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
    MAX_MERGED_OWNERS,
    find_hidden_responses,
    get_delivery,
    get_endpoint,
    get_forbidden_types,
    visible_deliveries,
    visible_endpoints,
    visible_events,
)
from ..actions.deliveries.attempt import resend
from ..actions.deliveries.newest import limit_delivery_scan
from ..actions.deliveries.replay import replay
from ..actions.endpoints.change import check_enabled
from ..core.causes import explain_failure
from ..core.ids import parse_delivery_id
from ..core.states import DELIVERED, PENDING, AttemptResult
from ..core.texts import say
from ..db.keyset import build_range_filter
from ..exceptions import Conflict, InvalidRequest
from ..models import Attempt, Delivery, Endpoint, Event
from ..pages import texts
from ..pages.attempts import describe_attempt, preview_request
from ..pages.deliveries import (
    STATUS_LABELS,
    STATUS_STYLES,
    build_status_filter,
    fetch_last_attempts,
    get_display_status,
    get_hold_reason,
    summarize_response,
)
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
        return STATUS_STYLES[self.state]

    @property
    def state_name(self) -> str:
        """The translated status label."""
        return str(STATUS_LABELS[self.state])


def build_delivery_rows(actor: Actor, deliveries: Sequence[Delivery]) -> list[DeliveryRow]:
    """Build the rows of a delivery list, hiding the subjects of events that the actor may not read."""
    prefetch_related_objects(deliveries, "endpoint__state", "event")
    last, results = fetch_last_attempts(deliveries), []
    readable = get_readable_event_ids(actor, [row.event for row in deliveries])
    for row in deliveries:
        state, event = get_display_status(row), row.event
        held = get_hold_reason(row.endpoint.state) if state == "held" else ""
        about = (event.subject or "") if event.pk in readable else ""
        answer = held or summarize_response(row, last.get(row.pk), whose="Your")
        results.append(
            DeliveryRow(
                row, texts.get_endpoint_names(row.endpoint).label, about or event.public_id, state, answer
            )
        )
    return results


def get_readable_event_ids(actor: Actor, events: Iterable[Event]) -> set[int]:
    """Return the primary keys of the events that are in the actor's scope and not of a restricted type."""
    hidden = set(get_forbidden_types(actor))
    keys = {event.pk for event in events if event.type not in hidden}
    return set(visible_events(actor).filter(pk__in=keys).values_list("pk", flat=True)) if keys else set()


@customer_view
def index(request: HttpRequest, actor: Actor) -> HttpResponse:
    """List deliveries, newest first. A POST request replays the selected deliveries."""
    if request.method == "POST":
        return _replay_selected(request, actor)
    state, selected = request.GET.get("state", ""), request.GET.get("webhook", "")
    state = state if state in STATUS_STYLES else ""
    endpoints = visible_endpoints(actor).order_by("-pk")
    filtered = endpoints.filter(pk=get_endpoint(actor, selected).pk) if selected else endpoints
    results, next_cursor = _fetch_page(filtered, state, request.GET.get("before", ""))
    query = {"state": state, "webhook": selected}
    return render(
        request,
        "deliveries",
        rows=build_delivery_rows(actor, results),
        states=STATUS_LABELS,
        state=state,
        webhooks=[
            (each.public_id, texts.get_endpoint_names(each).label) for each in endpoints[:MAX_MERGED_OWNERS]
        ],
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
    candidates, lowest = limit_delivery_scan(endpoints, is_dead=state == "failed", is_filtered=bool(state))(
        last, PAGE_SIZE
    )
    rows = Delivery.objects.using(conf.current().DATABASE)
    rows = rows.filter(
        candidates,
        build_range_filter(keys, last, lowest),
        build_status_filter(state),
        endpoint__in=endpoints.order_by(),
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
    hidden = find_hidden_responses(actor, attempts)
    attempt_details = [describe_attempt(each, "Your", may_read=each.pk not in hidden) for each in attempts]
    fallback_cause = explain_failure(AttemptResult(error=delivery.last_error), whose="Your")
    (row,) = build_delivery_rows(actor, [delivery])
    preview = (
        preview_request(alias, delivery, attempts)
        if get_readable_event_ids(actor, [delivery.event])
        else None
    )
    return render(
        request,
        "delivery",
        row=row,
        delivery=delivery,
        tries=attempt_details,
        cause=next((each.cause for each in attempt_details if each.cause), fallback_cause),
        said=next(
            (texts.extract_error_message(each.reply_body) for each in attempts[:1] if each.pk not in hidden),
            "",
        ),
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
