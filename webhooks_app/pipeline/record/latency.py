"""Measure the time from an event to the first success of each of its deliveries.

The wait of a delayed or debounced delivery is not included, nor is a destination's buffering time.
"""

from collections.abc import Sequence
from math import inf

from ...core.states import PENDING
from ...db.transactions import Tx
from ...models import Attempt, Delivery
from ...models.delivery import LIVE
from ..statistics.counts import LatencySample
from .outcomes import EvaluatedAttempt


def measure_attempts(tx: Tx, evaluated: Sequence[EvaluatedAttempt]) -> list[LatencySample]:
    """Return a sample for each delivery that these recorded attempts completed for the first time."""
    first_successes, repeated = [], {}
    for attempt in evaluated:
        delivery = attempt.delivery
        if not attempt.succeeded or delivery.is_ping or delivery.dead_letter is not None:
            continue
        if attempt.endpoint.is_pull:  # The consumer decides when it gets an event.
            continue
        restart_delay = _get_restart_delay(delivery.started, delivery.created, delivery.delayed_until)
        if delivery.state == PENDING and _is_original_schedule(delivery.priority, restart_delay):
            first_successes.append(attempt)
        elif _follows_earlier_attempts(delivery.number, restart_delay):
            repeated[delivery.id] = attempt
    if repeated:  # Only a replayed or resent delivery can have succeeded before.
        tx.execute(
            "SELECT id FROM webhooks_app_delivery WHERE id IN %(ids)s AND first_delivered_at = finished_at",
            {"ids": repeated},
        )
        first_successes += [repeated[key] for (key,) in tx.fetchall()]
    return [
        (
            each.send_result.payload.type if each.send_result.payload else "",
            each.delivery.attempts == 0,
            _get_latency(each),
        )
        for each in first_successes
    ]


def _get_latency(attempt: EvaluatedAttempt) -> float:
    started = attempt.delivery.delayed_until or attempt.delivery.occurred
    buffered_until = started + (attempt.endpoint.buffer_seconds or 0)
    return max(0.0, attempt.send_result.finished_at.timestamp() - buffered_until)


def measure_receipt(delivery: Delivery, attempt: Attempt) -> list[LatencySample]:
    """Return the sample, if any, for a delivery that a receipt is about to complete."""
    restart_delay = _get_restart_delay(
        (delivery.started_at or delivery.created_at).timestamp(),
        delivery.created_at.timestamp(),
        delivery.delayed_until.timestamp() if delivery.delayed_until else None,
    )
    is_original = delivery.state == PENDING and _is_original_schedule(delivery.priority, restart_delay)
    is_measured = is_original or _follows_earlier_attempts(attempt.number, restart_delay)
    if not is_measured or delivery.first_delivered_at or delivery.dead_letter is not None:
        return []
    latency = attempt.created_at - (delivery.delayed_until or delivery.occurred_at)
    return [(attempt.event_type, attempt.number == 1, latency.total_seconds())]


def _get_restart_delay(started: float, created: float, delayed_until: float | None) -> float:
    """Return the `restart_delay`. The original schedule of a delayed delivery starts when its wait ends."""
    return -inf if started == delayed_until else started - created


def _is_original_schedule(priority: int, restart_delay: float) -> bool:
    """Return whether the delivery is on the retry schedule that started with its event.

    `restart_delay` is the seconds from the delivery's creation to the start of its schedule. It is negative
    for the original schedule, because an event is recorded before its deliveries are created.
    """
    return priority == LIVE or restart_delay < 0


def _follows_earlier_attempts(number: int, restart_delay: float) -> bool:
    """Return whether a delivery was attempted before, and was not created by a replay.

    If a replay created the delivery, its schedule started at its creation, so `restart_delay` is 0.
    """
    return number > 1 and restart_delay != 0
