"""Claim inbound events, call their handlers and record the outcome.

A worker claims an event by storing a random token in its `claim` field, which is valid until `next_at`. The
UPDATE is conditional, so only one worker holds an event at a time. If that worker dies, the claim expires and
the event is processed again.
"""

import logging
from collections.abc import Collection, Sequence
from datetime import datetime, timedelta
from urllib.parse import parse_qsl
from uuid import uuid4

from django.db.models import F, QuerySet

from ..conf import current
from ..core.inbound_marks import BODY_FORM_KEY, QUERY_KEY, add_handler_mark
from ..core.retries.policies import STANDARD
from ..db.transactions import db_now
from ..models import InboundEvent
from ..models.inbound import HANDLER_MISSING, WORKER_LOST
from ..runtime.callbacks import call_synchronously, get_function_name
from .handlers import InboundWebhook, match_handlers
from .schedule import build_failure, filter_due, record_progress
from .triage import DueEvent, read_due_events, triage_events

logger = logging.getLogger("webhooks_app.inbound")

CLAIM_DURATION = timedelta(minutes=1)
PENDING = InboundEvent.State.PENDING


def is_suspect(event: InboundEvent | DueEvent) -> bool:
    """Return whether the event may be what ended its worker.

    A crash interrupts all events of a process, and does not show which one caused it. A process therefore
    runs only one suspect at a time, so that the others do not keep failing with that one.
    """
    return event.error == WORKER_LOST


def claim_events(alias: str, limit: int, candidates: Sequence[DueEvent] | None = None) -> list[InboundEvent]:
    """Claim and return up to `limit` of the candidates, which are by default the oldest due events."""
    now = db_now(alias)
    due = filter_due(alias, now)
    claimed: list[InboundEvent] = []
    for candidate in read_due_events(due) if candidates is None else candidates:
        if len(claimed) == limit:
            break
        if is_suspect(candidate) and any(map(is_suspect, claimed)):
            continue
        # This matches no row if another worker has taken the event since it was read.
        row = due.filter(pk=candidate.pk, attempts=candidate.attempts)
        # One lost attempt is usually due to a deployment, and its claim has outlasted the first retry delay.
        if candidate.claim and candidate.attempts > 1:
            if _record_failure(row, candidate, WORKER_LOST, now):
                _log_lost_attempt(candidate)
            continue
        token = uuid4()
        if row.update(claim=token, next_at=now + CLAIM_DURATION, started_at=now, attempts=F("attempts") + 1):
            if candidate.claim:
                _log_lost_attempt(candidate)
            claimed += InboundEvent.objects.using(alias).filter(pk=candidate.pk, claim=token)
    if claimed:
        record_progress(alias, now)
    return claimed


def _log_lost_attempt(event: DueEvent) -> None:
    message = "Attempt %s of inbound event %s has no result, because its worker ended or its handler hung."
    logger.log(logging.ERROR if event.attempts > 1 else logging.WARNING, message, event.attempts, event.pk)


def release_claims(alias: str, events: Collection[InboundEvent]) -> None:
    """Make claimed events due again whose handlers were never called. This uses up no attempt."""
    now = db_now(alias)
    for event in events:
        _filter_claimed(alias, event).update(claim=None, next_at=now, attempts=F("attempts") - 1)


def extend_claims(alias: str, events: Collection[InboundEvent]) -> None:
    """Extend the claims on events whose handlers are still running."""
    # Filter by primary key as well, because the claim column has no index.
    rows = InboundEvent.objects.using(alias).filter(pk__in=[event.pk for event in events], state=PENDING)
    rows.filter(claim__in=[event.claim for event in events]).update(next_at=db_now(alias) + CLAIM_DURATION)


def process_event(alias: str, event: InboundEvent) -> None:
    """Call the handlers of a claimed event and record the outcome."""
    # A stored event can be pending although it has used its last attempt.
    error = WORKER_LOST if event.attempts > STANDARD.max_attempts else _call_handlers(event)
    now = db_now(alias)
    row = _filter_claimed(alias, event)
    if error:
        _record_failure(row, event, error, now)
    else:
        row.update(state=InboundEvent.State.PROCESSED, claim=None, next_at=None, finished_at=now, error="")


def process_due() -> None:
    """Process all due events sequentially in the calling thread. This is intended for tests."""
    alias = current().DATABASE
    while True:
        triage = triage_events(alias)
        if not triage.candidates and not triage.has_more:
            return
        for candidate in triage.candidates:
            for event in claim_events(alias, 1, [candidate]):
                process_event(alias, event)


def _call_handlers(event: InboundEvent) -> str:
    """Call the event's handlers until one fails. Return the error, or an empty string."""
    handlers = list(match_handlers(_build_webhook(event)))
    for handler, webhook in handlers:
        try:
            call_synchronously(handler, webhook)
        except KeyboardInterrupt:
            raise
        except BaseException as exception:  # Handlers can raise anything, including CancelledError.
            logger.exception("A handler failed for inbound event %s.", event.pk)
            return f"{type(exception).__name__} in {get_function_name(handler)}"
    return "" if handlers else HANDLER_MISSING


def _record_failure(
    row: QuerySet[InboundEvent], event: InboundEvent | DueEvent, error: str, now: datetime
) -> bool:
    """Schedule the event's next attempt, if any. Return whether `row` still contained the event."""
    outcome = build_failure(event.attempts, error, now)
    # If only workers import the handler, the event has no mark yet. Its retry must not be ignored.
    is_recorded = bool(row.update(headers=add_handler_mark(event.headers), **outcome))
    if is_recorded and outcome["state"] == InboundEvent.State.FAILED:
        logger.error("Inbound event %s failed permanently. You can reprocess it in the admin.", event.pk)
    return is_recorded


def _build_webhook(event: InboundEvent) -> InboundWebhook:
    body = bytes(event.body or b"")
    internal_keys = (QUERY_KEY, BODY_FORM_KEY)
    return InboundWebhook(
        provider=event.provider,
        tenant=event.tenant_id or None,
        id=event.event_id,
        type=event.type,
        body=body[1:-1] if event.headers.get(BODY_FORM_KEY) == "batch" else body,
        headers={name: value for name, value in event.headers.items() if name not in internal_keys},
        query=dict(parse_qsl(event.headers.get(QUERY_KEY, ""), keep_blank_values=True)),
        received_at=event.received_at,
        attempt=event.attempts,
    )


def _filter_claimed(alias: str, event: InboundEvent) -> QuerySet[InboundEvent]:
    """Return a queryset that contains the event unless another worker has taken over its claim."""
    return InboundEvent.objects.using(alias).filter(pk=event.pk, claim=event.claim)
