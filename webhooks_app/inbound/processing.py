"""Calling handlers for what has been received: claim, call, note what became of it.

A claim is one conditional UPDATE, so no two workers have the same event at once. It lapses by itself when a
worker dies; then the event is handled again.
"""

import logging
from collections.abc import Collection
from datetime import timedelta
from random import random
from urllib.parse import parse_qsl
from uuid import uuid4

from django.db.models import F, QuerySet

from ..conf import current
from ..core.policies import STANDARD
from ..core.retry import next_wait
from ..db.transactions import db_now
from ..models import InboundEvent
from .handlers import QUERY_KEY, InboundWebhook, handlers_of, name_of

logger = logging.getLogger("webhooks_app.inbound")

CLAIM = timedelta(minutes=1)
LOOKED_AT = 50
PENDING = InboundEvent.State.PENDING


def claim(alias: str, most: int) -> list[InboundEvent]:
    """Return events that are due, and keep them from others until the claim lapses."""
    rows, now = InboundEvent.objects.using(alias).filter(state=PENDING), db_now(alias)
    due = rows.filter(next_at__lte=now)
    claimed: list[InboundEvent] = []
    # Others look at the same events: of more than are wanted some are left.
    for key in list(due.order_by("next_at").values_list("pk", flat=True)[:LOOKED_AT]):
        if len(claimed) == most:
            break
        token = uuid4()
        # Whoever was quicker has moved `next_at`.
        mine = due.filter(pk=key).update(claim=token, next_at=now + CLAIM, attempts=F("attempts") + 1)
        event = rows.filter(pk=key, claim=token).first() if mine else None
        if event is not None:
            claimed.append(event)
    return claimed


def keep(alias: str, events: Collection[InboundEvent]) -> None:
    """Prolong the claims of events whose handlers are still running."""
    # By key, too: claims have no index.
    rows = InboundEvent.objects.using(alias).filter(pk__in=[event.pk for event in events], state=PENDING)
    rows.filter(claim__in=[event.claim for event in events]).update(next_at=db_now(alias) + CLAIM)


def process(alias: str, event: InboundEvent) -> None:
    """Call the handlers of a claimed event, and note what became of it."""
    if event.attempts > STANDARD.max_attempts:  # each of them ended with its worker
        _end(alias, event, InboundEvent.State.FAILED, error="worker_lost")
        return
    handlers, error = handlers_of(event.provider, event.type), ""
    for handler in handlers:
        try:
            handler(_as_handled(event))
        except KeyboardInterrupt:
            raise
        except BaseException as fault:  # the host's code may raise anything, such as CancelledError
            error = f"{type(fault).__name__} in {name_of(handler)}"
            logger.exception("inbound event %s: a handler failed", event.pk)
            break
    if not error:
        state = InboundEvent.State.PROCESSED if handlers else InboundEvent.State.IGNORED
        # An ignored event keeps the problem found on arrival, which can explain why no handler matched.
        _end(alias, event, state, error="" if handlers else event.error)
        return
    wait = next_wait(STANDARD, event.attempts - 1, random())
    if wait is None:
        _end(alias, event, InboundEvent.State.FAILED, error=error)
        logger.error("inbound event %s is given up; process it again in the admin", event.pk)
    else:
        later = db_now(alias) + timedelta(seconds=wait)
        _mine(alias, event).update(claim=None, next_at=later, error=error[:200])


def process_due() -> None:
    """Process everything that is due, one after another, in the caller's thread. For tests."""
    alias = current().DATABASE
    while events := claim(alias, 1):
        process(alias, events[0])


def _as_handled(event: InboundEvent) -> InboundWebhook:
    return InboundWebhook(
        provider=event.provider,
        tenant=event.tenant_id or None,
        id=event.event_id,
        type=event.type,
        body=bytes(event.body or b""),
        headers={name: value for name, value in event.headers.items() if name != QUERY_KEY},
        query=dict(parse_qsl(event.headers.get(QUERY_KEY, ""), keep_blank_values=True)),
        received_at=event.received_at,
        attempt=event.attempts,
    )


def _mine(alias: str, event: InboundEvent) -> QuerySet[InboundEvent]:
    """Return the row, unless the claim has lapsed and another worker has taken over."""
    return InboundEvent.objects.using(alias).filter(pk=event.pk, claim=event.claim)


def _end(alias: str, event: InboundEvent, state: InboundEvent.State, *, error: str = "") -> None:
    now = db_now(alias)
    _mine(alias, event).update(state=state, claim=None, next_at=None, finished_at=now, error=error[:200])
