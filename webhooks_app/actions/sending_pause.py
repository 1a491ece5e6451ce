"""Pause and resume sending to all endpoints.

A pause stores only its start. Resuming takes the whole period out of every endpoint's retry window and
failures, because the workers may have been stopped, and then have recorded nothing.
"""

from collections.abc import Collection
from itertools import batched
from typing import Final

from django.db import transaction

from .. import conf
from ..core.json.stored_json import read_spans
from ..core.monitoring.network import OutagePeriod, discount_outage
from ..core.retries.retry import add_hold_span
from ..db.marks import decode_mark, encode_mark
from ..db.sending_pause import PAUSE_MARK
from ..db.transactions import db_now, open_cursor
from ..models import EndpointState, PipelineLock
from ..pipeline import publisher
from ..pipeline.scheduling.states import lock_states
from .access import audit
from .access.actor import WEBHOOKS_MANAGE, Actor
from .jobs.installation import require_all_customers

# The number of state rows that one statement reads or writes.
BATCH_SIZE: Final = 500


def require_pause_permission(actor: Actor) -> None:
    """Raise PermissionDenied unless the actor may pause and resume all sending."""
    require_all_customers(actor, WEBHOOKS_MANAGE)


def pause_sending(actor: Actor) -> bool:
    """Hold all deliveries. Return False, and change nothing, if sending is already paused."""
    require_pause_permission(actor)
    with transaction.atomic(using=conf.current().DATABASE):
        now = db_now()
        # The lock waits for a concurrent `resume_sending()`, which would otherwise undo this call.
        marks = PipelineLock.objects.select_for_update()
        _, is_new = marks.get_or_create(name=PAUSE_MARK, defaults={"value": encode_mark(now)})
        if is_new:
            audit.record(actor, "installation.sending_paused", now=now)
    return is_new


def resume_sending(actor: Actor) -> bool:
    """End the pause in one transaction. Return False, and change nothing, if sending is not paused."""
    require_pause_permission(actor)
    alias = conf.current().DATABASE
    with transaction.atomic(using=alias):
        mark = PipelineLock.objects.select_for_update().filter(name=PAUSE_MARK).first()
        if mark is None:
            return False
        period = OutagePeriod(decode_mark(mark.value), db_now())
        states = EndpointState.objects.filter(endpoint__deleted_at=None).order_by("pk")
        for endpoint_ids in batched(states.values_list("pk", flat=True), BATCH_SIZE, strict=False):
            _release_endpoints(endpoint_ids, period)
        mark.delete()
        details = {"paused_at": period.since.isoformat(timespec="seconds")}
        audit.record(actor, "installation.sending_resumed", details=details)
        publisher.wake_on_commit(alias)
    return True


def _release_endpoints(endpoint_ids: Collection[int], period: OutagePeriod) -> None:
    with open_cursor() as tx:
        states = lock_states(tx, endpoint_ids)
        for state in states.rows.values():
            held_from = period.since
            if state.held_from is not None and state.is_held_by_sending_pause:
                held_from = min(held_from, state.held_from)
                state.held_from = None
                state.next_at = states.now
            state.sending_paused_at = None
            state.held_spans = add_hold_span(read_spans(state.held_spans), held_from, states.now)
            state.progress_at = states.now
            streak = discount_outage(state.health, period, failure_count=0)
            state.consecutive_failures = streak.consecutive
            state.failing_from = streak.failing_from
        states.save()
