"""What the admin shows of one delivery: whether it arrived, why not, and each request with its answer."""

from collections.abc import Sequence
from typing import Any

from django.db.models import Prefetch, QuerySet
from django.template.context import RequestContext
from django.utils.timezone import get_current_timezone_name

from .. import conf
from ..actions.access.actor import missing
from ..actions.access.visible import withheld_replies
from ..core.causes import cause_of
from ..core.states import DELIVERED, PENDING, AttemptResult
from ..db import transactions
from ..models import Attempt, Delivery, Event
from ..ops.health import whose
from ..pages import texts
from ..pages.tries import request_of, try_of
from ..tenancy import name_owners
from .base import may_read_events, named_endpoint, staff_actor
from .deliveries import RESEND
from .delivery_list import rows_of

# A schedule has thirty at most; who resends by hand may add to them.
MOST_TRIES = 50
MOST_OTHERS = 10


def at_delivery(context: RequestContext, delivery: Delivery) -> dict[str, Any]:
    """Return what a delivery's page shows above its facts."""
    request, alias = context["request"], conf.current().DATABASE
    rows = Attempt.objects.using(alias).filter(delivery=delivery).order_by("-number")[:MOST_TRIES]
    actor, may_read = staff_actor(request), may_read_events(request)
    found = [] if missing(actor, ["view_attempt"]) else list(rows)
    for attempt in found:
        attempt.endpoint = delivery.endpoint
    hidden = withheld_replies(actor, found)
    endpoint = named_endpoint(request, delivery)
    name_owners([endpoint] if endpoint else [])
    begins = whose(endpoint) if endpoint else "The receiver's"
    tries = [try_of(row, begins, may_read=row.pk not in hidden) for row in found]
    row, *others = rows_of(request, [delivery, *_of_same_event(alias, delivery)])
    sent = request_of(alias, delivery, ()) if may_read else None
    known = AttemptResult(error=delivery.last_error)
    event = row.event
    return {
        "row": row,
        "others": others,
        # What the event is about, if that is known; else its type.
        "title": event.type if event and row.about == event.public_id else row.about or delivery.public_id,
        "said": next((texts.said(each.reply_body) for each in found[:1] if each.pk not in hidden), ""),
        "ids": _ids(delivery, event, found[:1]),
        "zone": get_current_timezone_name(),
        "delivery": delivery,
        "endpoint": endpoint,
        "tries": tries,
        "cause": next((each.cause for each in tries if each.cause), cause_of(known, whose=begins)),
        # The signature is shown even when the body is gone.
        "sent": sent.body if sent else may_read and texts.pretty(None),
        "is_delivered": delivery.state == DELIVERED,
        "is_missing": delivery.state != DELIVERED,
        "here": request.get_full_path(),
        "is_open": delivery.state == PENDING,
        "may_resend": not missing(actor, RESEND),
        "may_replay": request.user.has_perm("webhooks_app.change_endpoint"),
        "now": transactions.db_now(alias),
        "csrf_token": context.get("csrf_token"),
    }


def _of_same_event(alias: str, delivery: Delivery) -> QuerySet[Delivery]:
    """Return what became of the same event at other webhooks."""
    rows = Delivery.objects.using(alias).filter(event_id=delivery.event_id).exclude(pk=delivery.pk)
    events = Prefetch("event", Event.objects.using(alias).defer("body"))
    return rows.order_by("pk").prefetch_related("endpoint", events)[:MOST_OTHERS]


def _ids(delivery: Delivery, event: Event | None, last: Sequence[Attempt]) -> dict[str, str]:
    found = {"Delivery": delivery.public_id, "Event": event.public_id if event else ""}
    for attempt in last:
        found |= {"Last try": attempt.public_id, "Sent to": attempt.target_ip or ""}
    return {name: id for name, id in found.items() if id}
