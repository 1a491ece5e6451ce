"""Sort the due inbound events, and deal in bulk with those for which this worker has no handler.

Such events need no thread or connection of their own, so a flood of them hardly delays the others.
"""

import logging
from collections import defaultdict
from collections.abc import Collection, Mapping
from datetime import datetime
from typing import Final, NamedTuple
from uuid import UUID

from django.db.models import F, QuerySet

from ..core.inbound_marks import PROVIDER_CLASS_ERROR, has_handler_mark
from ..db.transactions import atomic_with_client_timeouts, db_now
from ..models import InboundEvent
from ..models.inbound import HANDLER_MISSING, WORKER_LOST
from ..pipeline.master_keys import may_take_work
from ..runtime.logs import LogLimiter
from .handlers import has_handler, warn_about_similar_types
from .schedule import build_failure, filter_due, record_progress

logger = logging.getLogger("webhooks_app.inbound")

# A worker looks for events whenever a handler returns. It reads more than it has threads for, because other
# workers compete for the same events.
MAX_CANDIDATES: Final = 50
# The number of events that it reads if some of them have no handler.
PAGE_SIZE: Final = 250
_log_limiter = LogLimiter()


class DueEvent(NamedTuple):
    """The columns of a due event that decide whether to claim it."""

    pk: int
    provider: str
    type: str
    headers: dict[str, str]
    attempts: int
    error: str
    next_at: datetime
    # The token of a claim that has expired.
    claim: UUID | None


class Triage(NamedTuple):
    """The due events that have a handler in this process, and whether to look for more immediately."""

    candidates: list[DueEvent]
    has_more: bool


def read_due_events(rows: QuerySet[InboundEvent], limit: int = MAX_CANDIDATES) -> list[DueEvent]:
    """Return the first of the events, in the order in which they became due."""
    return [DueEvent(*row) for row in rows.order_by("next_at").values_list(*DueEvent._fields)[:limit]]


def triage_events(alias: str, *, skip_suspects: bool = False) -> Triage:
    """Ignore or postpone the oldest due events that have no handler here, and return the others.

    With `skip_suspects`, the events that may end their worker are left out. See `processing.is_suspect()`.
    """
    now = db_now(alias)
    due = filter_due(alias, now)
    rows = due.exclude(error=WORKER_LOST) if skip_suspects else due
    page = read_due_events(rows, MAX_CANDIDATES)
    if len(page) == MAX_CANDIDATES and not all(map(_has_handler, page)):
        page = read_due_events(rows, PAGE_SIZE)
    if not page or not may_take_work():
        return Triage([], has_more=False)
    # With outdated statistics, PostgreSQL would read the whole backlog to update one page.
    due = due.filter(next_at__lte=page[-1].next_at)
    for provider, event_type in {(event.provider, event.type) for event in page}:
        warn_about_similar_types(provider, event_type)
    candidates: list[DueEvent] = []
    unwanted_ids: list[int] = []
    waiting: defaultdict[tuple[str, str, int, str], list[int]] = defaultdict(list)
    for event in page:
        if _has_handler(event):
            candidates.append(event)
        elif has_handler_mark(event.headers):
            error = event.error if event.error == PROVIDER_CLASS_ERROR else HANDLER_MISSING
            waiting[event.provider, event.type, event.attempts, error].append(event.pk)
        else:
            unwanted_ids.append(event.pk)
    count = _ignore(due, unwanted_ids, now) if unwanted_ids else 0
    for (provider, event_type, attempts, error), ids in waiting.items():
        count += _postpone(due.filter(attempts=attempts), ids, now, attempt=attempts + 1, error=error)
        if error == HANDLER_MISSING and _log_limiter.allow((provider, event_type)):
            message = (
                "This worker has no handler for inbound event %s (%s, %r), but another process has one. "
                "Restart the workers with the current code, and check that they import the handler."
            )
            logger.error(message, ids[0], provider, event_type)
    if count:
        record_progress(alias, now)
    return Triage(candidates, has_more=count > 0 and len(page) == PAGE_SIZE)


def _has_handler(event: DueEvent) -> bool:
    return has_handler(event.provider, event.type)


def _ignore(due: QuerySet[InboundEvent], ids: Collection[int], now: datetime) -> int:
    # An error that was recorded on arrival, such as a missing type, stays. It can explain the outcome.
    outcome = {"state": InboundEvent.State.IGNORED, "claim": None, "next_at": None, "finished_at": now}
    return _record_attempt(due, ids, now, outcome)


def _postpone(
    due: QuerySet[InboundEvent], ids: Collection[int], now: datetime, *, attempt: int, error: str
) -> int:
    outcome = build_failure(attempt, error, now)
    count = _record_attempt(due, ids, now, outcome)
    if count and outcome["state"] == InboundEvent.State.FAILED:
        numbers = ", ".join(map(str, ids))
        logger.error("Inbound events failed permanently with %s: %s.", error, numbers)
    return count


def _record_attempt(
    due: QuerySet[InboundEvent], ids: Collection[int], now: datetime, outcome: Mapping[str, object]
) -> int:
    # Waiting for a lock could deadlock with another worker, or with a request that repeats these events.
    unlocked = due.filter(pk__in=ids).select_for_update(skip_locked=True).values("pk")
    with atomic_with_client_timeouts(due.db):
        rows = InboundEvent.objects.using(due.db).filter(pk__in=unlocked)
        return rows.update(attempts=F("attempts") + 1, started_at=now, **outcome)
