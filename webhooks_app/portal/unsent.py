"""The events that a search of the deliveries has matched, but that an endpoint has no delivery of."""

from collections import defaultdict
from collections.abc import Sequence
from dataclasses import replace
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from django.db.models import F
from django.http import HttpRequest
from django.utils.translation import gettext

from .. import conf
from ..actions.access.actor import WEBHOOKS_MANAGE, Actor
from ..actions.access.visible import visible_events
from ..actions.deliveries.listing import DeliverySelection
from ..actions.deliveries.outbox_events import search_outboxes
from ..actions.deliveries.outcomes import OutcomePage, list_outcomes
from ..actions.deliveries.periods import Period
from ..actions.deliveries.reasons import Outcome, Reason
from ..actions.deliveries.search import RECENT_EVENTS, rank_match, readable_events
from ..db.keyset import InArray
from ..db.outbox import is_outbox_searchable
from ..models import Event
from ..models.endpoint import mark_namesakes
from ..pages import texts
from ..pages.deliveries import get_event_title
from ..pages.outcomes import choose_step, describe_reason
from .delivery_filters import DeliveryFilterForm
from .visit import may_use_api

if TYPE_CHECKING:
    from .deliveries import DeliveryRow

MAX_CHECKED_EVENTS: Final = 25
MAX_ROWS: Final = 50
MAX_ROWS_ABOVE_DELIVERIES: Final = 5
# A search with `*` reads this many of the newest events. Any other that the indexes cannot answer reads
# RECENT_EVENTS.
MAX_SCANNED_EVENTS: Final = 1_000


class _Result(NamedTuple):
    """An event's deliveries, and the reasons why other endpoints have none."""

    rows: list[DeliveryRow]
    unsent: list[dict[str, Any]]


def explain_search(
    request: HttpRequest,
    actor: Actor,
    form: DeliveryFilterForm,
    selection: DeliverySelection,
    *,
    rows: Sequence[DeliveryRow],
) -> dict[str, Any]:
    """Return the context that adds a reason for each matching event and endpoint without a delivery."""
    text = form.cleaned_data["q"]
    # A condition, such as a status, asks for deliveries.
    if not text or not selection.events or selection.condition:
        return {}
    # A limited user may see only the events that the page of missed events lists.
    is_limited = not actor.may(WEBHOOKS_MANAGE) and not may_use_api(request, actor)
    events = _find_stored(actor, selection, MAX_SCANNED_EVENTS if "*" in text else RECENT_EVENTS)
    if not is_limited and (waiting := _find_waiting(actor, form)):
        # Order 100 in the outbox takes precedence over a stored order 1000.
        rank = rank_match(waiting[0], text)
        events = waiting + [event for event in events if rank_match(event, text) <= rank]
        rows = [row for row in rows if rank_match(row.delivery.event, text) <= rank]
    among = (
        selection.endpoints.filter(pk=selection.endpoint_id) if selection.endpoint_id else selection.endpoints
    )
    page = list_outcomes(actor, events[:MAX_CHECKED_EVENTS], among=among) if events else OutcomePage([], None)
    is_cut = len(events) > MAX_CHECKED_EVENTS or page.cursor is not None
    is_broad = is_cut or len(rows) >= MAX_CHECKED_EVENTS
    outcomes = _select_unsent(page.rows, is_broad=is_broad)
    if is_limited:
        outcomes = [outcome for outcome in outcomes if outcome.is_recoverable]
    mark_namesakes(outcome.endpoint for outcome in page.rows)
    max_rows = MAX_ROWS_ABOVE_DELIVERIES if rows and is_broad else MAX_ROWS
    unsent = [_build_row(outcome) for outcome in outcomes[:max_rows]]
    return {
        "rows": rows,
        "unsent": unsent,
        "results": _merge_rows(rows, unsent) if unsent or not is_broad else [],
        "has_more_unsent": (is_broad and not is_limited) or len(outcomes) > max_rows,
        "omits_excluded_events": is_limited,
    }


def _select_unsent(outcomes: Sequence[Outcome], *, is_broad: bool) -> list[Outcome]:
    """Return the outcomes without a delivery, missed ones first, and then those of events that have none.

    If an event has a delivery, a broad search explains only the endpoints that have missed it.
    """
    sent_ids = {row.event.public_id for row in outcomes if row.delivery}
    # An endpoint in the other environment matters only if the event's environment has none.
    addressed_ids = {
        row.event.public_id for row in outcomes if row.endpoint.environment == row.event.environment
    }
    unsent = [
        row
        for row in outcomes
        if row.delivery is None
        and (row.endpoint.environment == row.event.environment or row.event.public_id not in addressed_ids)
        and (row.is_missed or not is_broad or row.event.public_id not in sent_ids)
    ]
    return sorted(
        unsent, key=lambda row: (not row.is_missed, row.event.public_id in sent_ids, row.is_excluded)
    )


def _merge_rows(rows: Sequence[DeliveryRow], unsent: Sequence[dict[str, Any]]) -> list[_Result]:
    """Group the deliveries and the reasons by event, and put the events with a problem first."""
    results: dict[int | str, _Result] = defaultdict(lambda: _Result([], []))
    for row in rows:
        results[row.delivery.event.replay_of or row.delivery.event_id].rows.append(row)
    for reason in unsent:
        results[reason["event"].pk or reason["event"].public_id].unsent.append(reason)
    return sorted(results.values(), key=_rank_result)


def _rank_result(result: _Result) -> tuple[bool, bool]:
    has_failed = any(row.state in ("failed", "retrying", "held") for row in result.rows)
    return not (has_failed or any(reason["is_missed"] for reason in result.unsent)), bool(result.rows)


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
    """Return the matching events in the outboxes. Add a warning to the form if there may be others."""
    values = form.cleaned_data
    events, is_truncated = search_outboxes(actor, values["q"])
    if is_truncated or not all(map(is_outbox_searchable, conf.current().OUTBOX_DATABASES)):
        warning = gettext("This search is incomplete. It may lack events that have not been processed yet.")
        form.warnings = [*form.warnings, warning]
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
    is_hidden = (
        outcome.reason in (Reason.FILTER, Reason.CHANNEL) and "filters" not in conf.current().PORTAL_OPTIONS
    )
    if is_hidden or outcome.reason is Reason.IDENTITY:  # The portal's form does not have this setting.
        outcome = replace(outcome, conditions=())
        step = ""
    return {
        "outcome": outcome,
        "event": event,
        "title": get_event_title(event) or event.public_id,
        "endpoint": outcome.endpoint,
        "name": texts.get_endpoint_names(outcome.endpoint).label,
        "reason": describe_reason(outcome),
        "is_missed": outcome.is_missed,
        "step": step,
    }
