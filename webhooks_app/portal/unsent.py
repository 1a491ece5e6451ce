"""The events that a search of the deliveries has matched, but that an endpoint has no delivery of."""

from dataclasses import replace
from typing import Any, Final

from django.db.models import F
from django.http import HttpRequest
from django.utils.http import urlencode

from .. import conf
from ..actions.access.actor import WEBHOOKS_MANAGE, Actor
from ..actions.access.visible import visible_events
from ..actions.deliveries.listing import DeliverySelection
from ..actions.deliveries.outbox_events import search_outboxes
from ..actions.deliveries.outcomes import list_outcomes
from ..actions.deliveries.periods import Period
from ..actions.deliveries.reasons import Outcome, Reason
from ..actions.deliveries.search import RECENT_EVENTS, readable_events
from ..db.keyset import InArray
from ..models import Event
from ..models.endpoint import mark_namesakes
from ..pages import texts
from ..pages.deliveries import get_event_title
from ..pages.outcomes import build_event_period, choose_step, describe_reason
from .delivery_filters import DeliveryFilterForm
from .visit import get_visit

MAX_CHECKED_EVENTS: Final = 25
MAX_ROWS: Final = 50
MAX_ROWS_ABOVE_DELIVERIES: Final = 5
# A search with `*` reads this many of the newest events. Any other that the indexes cannot answer reads
# RECENT_EVENTS.
MAX_SCANNED_EVENTS: Final = 1_000


def build_unsent_context(
    request: HttpRequest,
    actor: Actor,
    form: DeliveryFilterForm,
    selection: DeliverySelection,
    *,
    has_deliveries: bool,
) -> dict[str, Any]:
    """Explain each matching event without a delivery or, next to deliveries, only the missed ones."""
    text = form.cleaned_data["q"]
    # A condition, such as a status, asks for deliveries.
    if not text or not selection.events or selection.condition:
        return {}
    events = _find_stored(actor, selection, MAX_SCANNED_EVENTS if "*" in text else RECENT_EVENTS)
    if not has_deliveries:
        events = _find_waiting(actor, form) + events
    # A link cannot use the REST API, and this one cannot edit endpoints. It may see only the events that the
    # page of missed events lists, so it is not told about any others.
    is_limited = get_visit(request).has_link and not actor.may(WEBHOOKS_MANAGE)
    if not events:
        return {"omits_excluded_events": is_limited}
    among = (
        selection.endpoints.filter(pk=selection.endpoint_id) if selection.endpoint_id else selection.endpoints
    )
    page = list_outcomes(actor, events[:MAX_CHECKED_EVENTS], among=among)
    outcomes = [row for row in page.rows if row.delivery is None and (row.is_missed or not has_deliveries)]
    is_cut = len(events) > MAX_CHECKED_EVENTS or page.cursor is not None
    if is_limited:
        outcomes = [outcome for outcome in outcomes if outcome.is_recoverable]
        is_cut = False
    mark_namesakes(outcome.endpoint for outcome in page.rows)
    max_rows = MAX_ROWS_ABOVE_DELIVERIES if has_deliveries else MAX_ROWS
    return {
        "unsent": [_build_row(outcome) for outcome in outcomes[:max_rows]],
        "has_more_unsent": is_cut or len(outcomes) > max_rows,
        "omits_excluded_events": is_limited,
    }


def _find_stored(actor: Actor, selection: DeliverySelection, scan_limit: int) -> list[Event]:
    """Return the newest matches, without the copies that replays create."""
    order = ("-pk",) if actor.scope == "platform" else ("-occurred_at", "-pk")
    ids = next((matches.ids for matches in selection.events if matches.ids is not None), None)
    if ids is None:
        ids = list(visible_events(actor).order_by(*order).values_list("pk", flat=True)[:scan_limit])
    period = Period(since=selection.since, until=selection.until, due_by=None)
    rows = readable_events(actor).filter(InArray(F("pk"), ids), period.build_event_filter(), replay_of=None)
    for matches in selection.events:
        rows &= matches.rows
    return list(rows.defer("body").order_by(*order)[: MAX_CHECKED_EVENTS + 1])


def _find_waiting(actor: Actor, form: DeliveryFilterForm) -> list[Event]:
    values = form.cleaned_data
    events, _ = search_outboxes(actor, values["q"])
    return [
        event
        for event in events
        if values["type"] in ("", event.type)
        and (values["since"] is None or event.occurred_at >= values["since"])
        and (values["until"] is None or event.occurred_at < values["until"])
    ]


def _build_row(outcome: Outcome) -> dict[str, Any]:
    event = outcome.event
    step = choose_step(outcome)
    # The recovery page offers the missed events. Any other event is sent by a replay of its period.
    if step == "recover" and outcome.reason is not Reason.DISABLED:
        step = "replay"
    is_hidden = (
        outcome.reason in (Reason.FILTER, Reason.CHANNEL) and "filters" not in conf.current().PORTAL_OPTIONS
    )
    if is_hidden or outcome.reason is Reason.IDENTITY:  # The portal's form does not have this setting.
        outcome = replace(outcome, conditions=())
        step = ""
    return {
        "event": event,
        "title": get_event_title(event) or event.public_id,
        "endpoint": outcome.endpoint,
        "name": texts.get_endpoint_names(outcome.endpoint).label,
        "reason": describe_reason(outcome),
        "step": step,
        "replay_query": urlencode({**build_event_period(event), "type": event.type}),
    }
