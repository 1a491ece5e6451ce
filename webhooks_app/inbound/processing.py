"""Claim inbound events, call their handlers and record the outcome.

A worker claims an event by storing a random token in its `claim` field, which is valid until `next_at`. The
UPDATE is conditional, so only one worker holds an event at a time. If that worker dies, the claim expires and
the event is processed again.
"""

import logging
from collections.abc import Collection
from datetime import timedelta
from random import random
from urllib.parse import parse_qsl
from uuid import uuid4

from django.db.models import F, QuerySet

from ..conf import current
from ..core.retries.policies import STANDARD
from ..core.retries.retry import get_retry_delay
from ..db.locks import INBOUND_PROGRESS
from ..db.transactions import db_now
from ..models import InboundEvent, PipelineLock
from .handlers import QUERY_KEY, InboundWebhook, get_handler_name, match_handlers
from .legacy import LEGACY_KEY

logger = logging.getLogger("webhooks_app.inbound")

CLAIM_DURATION = timedelta(minutes=1)
MAX_CANDIDATES = 50
PENDING = InboundEvent.State.PENDING


def claim_events(alias: str, limit: int) -> list[InboundEvent]:
    """Claim and return up to `limit` events that are due."""
    rows, now = InboundEvent.objects.using(alias).filter(state=PENDING), db_now(alias)
    due = rows.filter(next_at__lte=now)
    claimed: list[InboundEvent] = []
    # Read extra candidates, because other workers compete for the same events.
    for pk in list(due.order_by("next_at").values_list("pk", flat=True)[:MAX_CANDIDATES]):
        if len(claimed) == limit:
            break
        token = uuid4()
        # The update matches no row if another worker has claimed it and advanced `next_at`.
        updated = due.filter(pk=pk).update(
            claim=token, next_at=now + CLAIM_DURATION, started_at=now, attempts=F("attempts") + 1
        )
        event = rows.filter(pk=pk, claim=token).first() if updated else None
        if event is not None:
            claimed.append(event)
    if claimed:
        progress = PipelineLock(name=INBOUND_PROGRESS, value=int(now.timestamp()))
        PipelineLock.objects.using(alias).bulk_create(
            [progress], update_conflicts=True, unique_fields=["name"], update_fields=["value"]
        )
    return claimed


def extend_claims(alias: str, events: Collection[InboundEvent]) -> None:
    """Extend the claims on events whose handlers are still running."""
    # Filter by primary key as well, because the claim column has no index.
    rows = InboundEvent.objects.using(alias).filter(pk__in=[event.pk for event in events], state=PENDING)
    rows.filter(claim__in=[event.claim for event in events]).update(next_at=db_now(alias) + CLAIM_DURATION)


def process_event(alias: str, event: InboundEvent) -> None:
    """Call the handlers of a claimed event and record the outcome."""
    if event.attempts > STANDARD.max_attempts:  # The worker died during the last allowed attempt.
        _finish_event(alias, event, InboundEvent.State.FAILED, error="worker_lost")
        return
    handlers, error = list(match_handlers(_build_webhook(event), event.headers.get(LEGACY_KEY, ""))), ""
    for handler, webhook in handlers:
        try:
            handler(webhook)
        except KeyboardInterrupt:
            raise
        except BaseException as exception:  # Handlers can raise anything, including CancelledError.
            error = f"{type(exception).__name__} in {get_handler_name(handler)}"
            logger.exception("A handler failed for inbound event %s.", event.pk)
            break
    if not error:
        state = InboundEvent.State.PROCESSED if handlers else InboundEvent.State.IGNORED
        # If no handler matched, keep the error that was recorded when the event arrived, such as a missing
        # type. That error can explain why the event was ignored.
        _finish_event(alias, event, state, error="" if handlers else event.error)
        return
    delay = get_retry_delay(STANDARD, event.attempts - 1, random())
    if delay is None:
        _finish_event(alias, event, InboundEvent.State.FAILED, error=error)
        logger.error("Inbound event %s failed permanently. You can reprocess it in the admin.", event.pk)
    else:
        retry_at = db_now(alias) + timedelta(seconds=delay)
        _filter_claimed(alias, event).update(claim=None, next_at=retry_at, error=error[:200])


def process_due() -> None:
    """Process all due events sequentially in the calling thread. This is intended for tests."""
    alias = current().DATABASE
    while events := claim_events(alias, 1):
        process_event(alias, events[0])


def _build_webhook(event: InboundEvent) -> InboundWebhook:
    return InboundWebhook(
        provider=event.provider,
        tenant=event.tenant_id or None,
        id=event.event_id,
        type=event.type,
        body=bytes(event.body or b""),
        headers={name: value for name, value in event.headers.items() if name not in (QUERY_KEY, LEGACY_KEY)},
        query=dict(parse_qsl(event.headers.get(QUERY_KEY, ""), keep_blank_values=True)),
        received_at=event.received_at,
        attempt=event.attempts,
    )


def _filter_claimed(alias: str, event: InboundEvent) -> QuerySet[InboundEvent]:
    """Return a queryset that contains the event unless another worker has taken over its claim."""
    return InboundEvent.objects.using(alias).filter(pk=event.pk, claim=event.claim)


def _finish_event(alias: str, event: InboundEvent, state: InboundEvent.State, *, error: str = "") -> None:
    now = db_now(alias)
    _filter_claimed(alias, event).update(
        state=state, claim=None, next_at=None, finished_at=now, error=error[:200]
    )
