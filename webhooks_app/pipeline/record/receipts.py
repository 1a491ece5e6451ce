"""What receipts do: a delivery counts once its receiver has signed for it.

A quick receiver signs before its response is written down, or while its response is lost. Such a receipt
waits in a table until an attempt gets a 2xx.
"""

from collections.abc import Sequence
from datetime import datetime
from typing import Any, cast

from django.db.models import F

from ...core.receipts import Effect, effect_of
from ...core.states import CANCELLED, DELIVERED, FAILED_PERMANENT
from ...db.transactions import Tx
from ...models import Attempt, Delivery, EndpointState, Receipt
from .. import publisher
from ..operational_events import write_given_up
from ..ordering import promote
from ..scheduling import ring
from ..statistics import count_delivered, count_finished_without_request
from ..work import Ended, Lease
from .evidence import append_receipt
from .outcomes import JudgedAttempt

MISSING, MISMATCH = "receipt_missing", "receipt_mismatch"


def take_receipt(
    tx: Tx, receipt: Receipt, now: datetime, *, ended: list[Ended], is_recorded: bool = False
) -> Effect:
    """Do what follows from a signed receipt, which is kept as long as it may count later.

    The state row of the delivery's endpoint is locked. A delivery that it ends is added to `ended`.
    `is_recorded`: the attempt that it waited for has been written down just now, and may have ended the
    delivery.
    """
    delivery = Delivery.objects.using(tx.alias).get(pk=receipt.delivery_id)
    effect: Effect = "waits"
    if delivery.lease_token is None:
        attempts = Attempt.objects.using(tx.alias).filter(delivery=delivery)
        digests = {bytes(each) for each in attempts.values_list("body_sha256", flat=True) if each is not None}
        taken = attempts.filter(error__in=(MISSING, "")).order_by("-number").first()
        effect = effect_of(
            state=delivery.state,
            is_taken=taken is not None,
            # Of an event that was erased since, nobody knows any more what it said.
            is_same=not digests or bytes(receipt.body_sha256) in digests,
            by_hand=taken is not None and (is_recorded or taken.trigger == "manual"),
        )
        if effect in ("delivers", "ends"):
            last = taken or attempts.order_by("-number").first()
            if last is not None and (effect == "ends" or last.error == MISSING):  # else it is repeated
                last.delivery = delivery
                _settle(tx, last, receipt, now, ended=ended if effect == "ends" else None)
    if effect == "waits" and not is_recorded:
        receipt.received_at = now
        receipt.save(using=tx.alias)
    return effect


def take_waiting(tx: Tx, lease: Lease, judged: Sequence[JudgedAttempt], now: datetime) -> list[Ended]:
    """Take the receipts that came before these attempts were written down; return what they ended."""
    wanting, ended = [each.delivery.id for each in _wanting(lease, judged)], list[Ended]()
    for receipt in Receipt.objects.using(tx.alias).filter(delivery_id__in=wanting) if wanting else ():
        if take_receipt(tx, receipt, now, ended=ended, is_recorded=True) != "waits":
            receipt.delete(using=tx.alias)
    return ended


def end_waiting(tx: Tx, lease: Lease, judged: Sequence[JudgedAttempt]) -> None:
    """Close the earlier attempts of deliveries that were sent again because no receipt came."""
    again = [
        each.delivery.id
        for each in _wanting(lease, judged)
        if each.delivery.number > 1 and each.delivery.trigger != "manual"
    ]
    if again:
        condition, ids = tx.dialect.among("delivery_id", again)
        tx.execute(
            f"""UPDATE webhooks_app_attempt SET status = 'failed'
            WHERE {condition} AND status = 'awaiting_receipt'""",
            ids,
        )


def _wanting(lease: Lease, judged: Sequence[JudgedAttempt]) -> list[JudgedAttempt]:
    return [
        each
        for each in judged
        if lease.gates[each.delivery.endpoint_id].wants_receipts and not each.delivery.is_ping
    ]


def _settle(tx: Tx, attempt: Attempt, receipt: Receipt, now: datetime, *, ended: list[Ended] | None) -> None:
    """Write down that a receipt delivered a delivery, or that it ended it (`ended`)."""
    delivery = cast(Delivery, attempt.delivery)
    rows = Delivery.objects.using(tx.alias).filter(pk=delivery.pk)
    state = EndpointState.objects.using(tx.alias).filter(pk=delivery.endpoint_id)
    values: dict[str, Any] = {"status": Attempt.Status.SUCCEEDED, "error": "", "next_attempt_at": None}
    if ended is None:
        result = {
            "state": DELIVERED,
            "last_error": "",
            "first_delivered_at": delivery.first_delivered_at or now,
        }
        if delivery.first_delivered_at is None and delivery.state != CANCELLED:
            result["previously_failed_at"] = delivery.previously_failed_at or delivery.finished_at
        state.update(delivered=F("delivered") + 1, last_success_at=now)
        count_delivered(tx, attempt, now)
    else:
        values |= {"status": Attempt.Status.DEAD, "error": MISMATCH}
        result = {"state": FAILED_PERMANENT, "last_error": MISMATCH}
        state.update(failed=F("failed") + 1, dead_lettered=F("dead_lettered") + 1)
        keys = delivery.pk, delivery.endpoint_id, delivery.event_id
        times = delivery.occurred_at.timestamp(), delivery.created_at.timestamp()
        ended.append(Ended(*keys, FAILED_PERMANENT, MISMATCH, delivery.attempts, *times))
        count_finished_without_request(tx, ended[-1:])
        write_given_up(tx, ended[-1:], now)
    rows.update(due_at=None, finished_at=now, **result)
    Attempt.objects.using(tx.alias).filter(pk=attempt.pk).update(**values)
    append_receipt(tx, attempt, receipt, now)
    if delivery.lane is not None:
        ring(tx, promote(tx, {(delivery.endpoint_id, delivery.lane)}, now), now)
    publisher.wake_on_commit(tx.alias)
