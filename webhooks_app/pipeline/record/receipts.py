"""Apply signed receipts, which some endpoints must send before a delivery counts as successful.

A receipt can arrive before the response is recorded, or the response can be lost. The receipt is then stored
until an attempt gets a 2xx response.
"""

from collections.abc import Sequence
from datetime import datetime
from typing import Any, cast

from django.db.models import F

from ...core.proofs.receipts import Effect, get_receipt_effect
from ...core.states import CANCELLED, DELIVERED, FAILED_PERMANENT
from ...db.transactions import Tx
from ...models import Attempt, Delivery, EndpointState, Receipt
from .. import publisher
from ..deliveries.ending import stop_awaiting_receipts
from ..deliveries.ordering import schedule_group_heads
from ..reporting.operational_events import write_failure_events
from ..scheduling.poll_times import mark_endpoints_due
from ..statistics.counts import count_delivered, count_finished_without_request
from ..work import FailedDelivery
from .evidence import append_receipt
from .latency import measure_receipt
from .outcomes import EvaluatedAttempt

MISSING, MISMATCH = "receipt_missing", "receipt_mismatch"


def apply_receipt(
    tx: Tx, receipt: Receipt, now: datetime, *, failed: list[FailedDelivery], is_recorded: bool = False
) -> Effect:
    """Apply a receipt, or store it if it may apply later. The caller holds the lock on the state row.

    Args:
        failed: the delivery is appended to this list if the receipt makes it fail.
        is_recorded: the receipt was stored earlier, and its attempt has just been recorded. That attempt may
            have finished the delivery.
    """
    delivery = Delivery.objects.get(pk=receipt.delivery_id)
    effect: Effect = "waits"
    if delivery.lease_token is None:
        attempts = Attempt.objects.filter(delivery=delivery)
        digests = {bytes(each) for each in attempts.values_list("body_sha256", flat=True) if each is not None}
        # An attempt that got a 2xx response has the error `receipt_missing` until its receipt arrives.
        accepted = attempts.filter(error__in=(MISSING, "")).order_by("-number").first()
        effect = get_receipt_effect(
            state=delivery.state,
            is_accepted=accepted is not None,
            # An erased event has no digests to compare with.
            digest_matches=not digests or bytes(receipt.body_sha256) in digests,
            is_manual=accepted is not None and (is_recorded or accepted.trigger == "manual"),
        )
        if effect in ("delivers", "ends"):
            last = accepted or attempts.order_by("-number").first()
            # If the accepted attempt no longer awaits a receipt, this receipt is a duplicate.
            if last is not None and (effect == "ends" or last.error == MISSING):
                last.delivery = delivery
                _finish_delivery(tx, last, receipt, now, failed=failed if effect == "ends" else None)
    if effect == "waits" and not is_recorded:
        receipt.received_at = now
        receipt.save(using=tx.alias)
    return effect


def apply_stored_receipts(
    tx: Tx, evaluated: Sequence[EvaluatedAttempt], now: datetime
) -> list[FailedDelivery]:
    """Apply the receipts that arrived before these attempts were recorded.

    Return the deliveries that failed.
    """
    delivery_ids = [each.delivery.id for each in _filter_needing_receipts(evaluated)]
    failed = list[FailedDelivery]()
    for receipt in Receipt.objects.filter(delivery_id__in=delivery_ids) if delivery_ids else ():
        if apply_receipt(tx, receipt, now, failed=failed, is_recorded=True) != "waits":
            tx.execute(
                "DELETE FROM webhooks_app_receipt WHERE delivery_id = %(id)s", {"id": receipt.delivery_id}
            )
    return failed


def fail_unconfirmed_attempts(tx: Tx, evaluated: Sequence[EvaluatedAttempt]) -> None:
    """Mark earlier attempts as failed for deliveries that were retried because no receipt arrived."""
    retried_ids = [
        attempt.delivery.id
        for attempt in _filter_needing_receipts(evaluated)
        if attempt.delivery.number > 1 and (attempt.delivery.trigger != "manual" or attempt.fails_permanently)
    ]
    if retried_ids:
        tx.execute(
            """
            UPDATE webhooks_app_attempt
            SET status = 'failed'
            WHERE delivery_id IN %(ids)s
                AND status = 'awaiting_receipt'
            """,
            {"ids": retried_ids},
        )


def _filter_needing_receipts(evaluated: Sequence[EvaluatedAttempt]) -> list[EvaluatedAttempt]:
    return [each for each in evaluated if each.endpoint.wants_receipts and not each.delivery.is_ping]


def _finish_delivery(
    tx: Tx, attempt: Attempt, receipt: Receipt, now: datetime, *, failed: list[FailedDelivery] | None
) -> None:
    """Mark the delivery as delivered or, if `failed` is a list, as failed with a mismatched receipt."""
    delivery = cast(Delivery, attempt.delivery)
    rows = Delivery.objects.filter(pk=delivery.pk)
    state = EndpointState.objects.filter(pk=delivery.endpoint_id)
    values: dict[str, Any] = {"status": Attempt.Status.SUCCEEDED, "error": "", "next_attempt_at": None}
    if failed is None:
        result = {
            "state": DELIVERED,
            "last_error": "",
            "first_delivered_at": delivery.first_delivered_at or now,
        }
        if delivery.first_delivered_at is None and delivery.state != CANCELLED:
            result["previously_failed_at"] = delivery.previously_failed_at or delivery.finished_at
        state.update(delivered=F("delivered") + 1, last_success_at=now)
        count_delivered(tx, attempt, now, measure_receipt(delivery, attempt))
    else:
        values |= {"status": Attempt.Status.DEAD, "error": MISMATCH}
        result = {"state": FAILED_PERMANENT, "last_error": MISMATCH}
        state.update(failed=F("failed") + 1, dead_lettered=F("dead_lettered") + 1)
        keys = delivery.pk, delivery.endpoint_id, delivery.event_id
        times = delivery.occurred_at.timestamp(), delivery.created_at.timestamp()
        failed.append(FailedDelivery(*keys, FAILED_PERMANENT, MISMATCH, delivery.attempts, *times))
        count_finished_without_request(tx, failed[-1:])
        write_failure_events(tx, failed[-1:], now)
    rows.update(due_at=None, finished_at=now, **result)
    Attempt.objects.filter(pk=attempt.pk).update(**values)
    if delivery.attempts > 1:
        stop_awaiting_receipts(tx, [delivery.pk], status="failed")
    append_receipt(tx, attempt, receipt, now)
    if delivery.lane is not None:
        mark_endpoints_due(tx, schedule_group_heads(tx, {(delivery.endpoint_id, delivery.lane)}, now), now)
    publisher.wake_on_commit(tx.alias)
