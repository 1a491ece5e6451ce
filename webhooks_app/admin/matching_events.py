"""The events that a changelist's search has matched, whether or not they have deliveries."""

from collections.abc import Sequence
from dataclasses import replace
from typing import Any, Final

from django.http import HttpRequest

from .. import conf
from ..actions.deliveries.outbox_events import MAX_SEARCHED_ENTRIES, search_outboxes
from ..actions.deliveries.search import rank_match
from ..db.outbox import is_outbox_searchable
from ..models import Event
from ..models.endpoint import mark_namesakes
from . import display
from .base import staff_actor
from .delivery_list import DeliveryRow
from .outcomes import PROBLEM_STYLES, may_view_outcomes, summarize_events

MAX_CHECKED_EVENTS: Final = 50
MAX_SHOWN_EVENTS: Final = 5


def build_matching_events(
    request: HttpRequest, *, tenant_id: str = "", only_waiting: bool = False
) -> dict[str, Any] | None:
    """Return the context for the events that `run_search()` has found, and for those in the outboxes.

    Return None if there was no search for events, or if the user cannot view their outcomes.
    """
    search = getattr(request, "event_search", None)
    site = display.current_site(request)
    if (
        search is None
        or "\x00" in tenant_id
        or not site.is_registered(Event)
        or not may_view_outcomes(request)
    ):
        return None
    model_admin = site.get_model_admin(Event)
    if not model_admin.has_view_permission(request):
        return None
    stored = model_admin.get_queryset(request)
    events: list[Event] = []
    is_truncated = False
    # A project's restriction of the queryset cannot be applied to the events that are not stored yet.
    if not stored.query.has_filters():
        events, is_truncated = search_outboxes(staff_actor(request), search.text, search.tenants)
    if tenant_id:
        events = [event for event in events if event.tenant_id == tenant_id]
        stored = stored.filter(tenant_id=tenant_id)
    stored = stored.filter(pk__in=search.ids, replay_of=None).order_by("-pk")
    newest = [] if only_waiting else list(stored[: MAX_CHECKED_EVENTS + 1])
    checked = events[:MAX_CHECKED_EVENTS] + newest[:MAX_CHECKED_EVENTS]
    summaries = summarize_events(request, checked)
    summaries.sort(
        key=lambda row: (rank_match(row.event, search.text), not row.has_problem, row.has_delivery)
    )
    shown = summaries if only_waiting else summaries[:MAX_SHOWN_EVENTS]
    return {
        "rows": shown,
        "summaries": summaries,
        "has_more": len(events) + len(newest) > len(shown),
        "has_unchecked": len(events) + len(newest) > len(checked),
        "only_waiting": only_waiting,
        "searched_entries": MAX_SEARCHED_ENTRIES if is_truncated else None,
        "has_unavailable_outbox": not all(map(is_outbox_searchable, conf.current().OUTBOX_DATABASES)),
    }


def merge_with_deliveries(
    found: dict[str, Any], rows: Sequence[DeliveryRow]
) -> tuple[dict[str, Any], list[DeliveryRow]]:
    """Show each event once, either above a page of deliveries or with its first row on that page.

    Return the context for the undelivered events that the page lacks, and the rows with problems first.
    """
    summaries = {summary.event.pk or summary.event.public_id: summary for summary in found["summaries"]}
    outcomes = [outcome for summary in summaries.values() for outcome in summary.outcomes]
    mark_namesakes([*(row.endpoint for row in rows if row.endpoint), *(row.endpoint for row in outcomes)])
    merged = [
        replace(row, summary=summaries.pop(row.event.replay_of or row.event.pk, None)) if row.event else row
        for row in rows
    ]
    merged.sort(
        key=lambda row: row.style not in PROBLEM_STYLES and not (row.summary and row.summary.missed_by)
    )
    unlisted = [summary for summary in summaries.values() if summary.missed_by or not summary.has_delivery]
    has_more = found["has_unchecked"] or len(unlisted) > MAX_SHOWN_EVENTS
    context = {**found, "rows": unlisted[:MAX_SHOWN_EVENTS], "has_more": has_more, "only_undelivered": True}
    return context, merged
