"""The events that a changelist's search has matched, whether or not they have deliveries."""

from typing import Any, Final

from django.http import HttpRequest

from .. import conf
from ..actions.deliveries.outbox_events import MAX_SEARCHED_ENTRIES, search_outboxes
from ..db.outbox import is_outbox_searchable
from ..models import Event
from . import display
from .base import staff_actor
from .outcomes import EventSummary, may_view_outcomes, summarize_events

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
    if not only_waiting:
        stored = stored.filter(pk__in=search.ids, replay_of=None).order_by("-pk")
        if tenant_id:
            events = [event for event in events if event.tenant_id == tenant_id]
            stored = stored.filter(tenant_id=tenant_id)
        events += stored[: MAX_CHECKED_EVENTS + 1]
    summaries = sorted(summarize_events(request, events[:MAX_CHECKED_EVENTS]), key=_rank)
    shown = summaries if only_waiting else summaries[:MAX_SHOWN_EVENTS]
    return {
        "rows": shown,
        "has_more": len(events) > len(shown),
        "only_waiting": only_waiting,
        "searched_entries": MAX_SEARCHED_ENTRIES if is_truncated else None,
        "has_unavailable_outbox": not all(map(is_outbox_searchable, conf.current().OUTBOX_DATABASES)),
    }


def _rank(summary: EventSummary) -> tuple[bool, bool]:
    """Put missed events first, and then those that the list of deliveries lacks."""
    return not summary.missed_by, any(outcome.delivery for outcome in summary.outcomes)
