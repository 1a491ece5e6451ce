"""Receipts: a receiver signs for an event, and only then it counts as delivered."""

from uuid import UUID

from django.db import transaction

from ... import conf
from ...core.ids import parse_id
from ...core.receipts import Receipt, is_signed
from ...core.signing.keys import Secret
from ...db import transactions
from ...db.transactions import reading
from ...destinations.config import load_keys
from ...exceptions import Conflict, NotFound, PermissionDenied
from ...models import Delivery, Endpoint
from ...models import Receipt as ReceiptRow
from ...pipeline import announce
from ...pipeline.record.receipts import take_receipt
from ...pipeline.states import lock_states
from ...pipeline.work import Ended


def accept_receipt(receipt: Receipt, signature: str) -> str:
    """Take a receiver's receipt, which its signature proves, and return the delivery's id.

    One that is repeated changes nothing.

    Raises:
        NotFound: `webhook_not_found` also for one that wants no receipts; `delivery_not_found`.
        PermissionDenied: `invalid_receipt`: none of the webhook's secrets has signed it. Nothing changed.
        Conflict: `receipt_late`: the delivery has ended; `receipt_mismatch`: the receiver
            has another body than was sent, which ends the delivery.
    """
    alias = conf.current().DATABASE
    wanting = Endpoint.objects.using(alias).filter(deleted_at=None, receipts=True)
    endpoint = wanting.filter(public_id=receipt.endpoint_id).only("public_id").first()
    if endpoint is None:
        raise NotFound("the webhook does not exist or does not use receipts", code="webhook_not_found")
    _check_signature(alias, endpoint, receipt, signature)
    with transaction.atomic(using=alias), reading(alias) as tx:
        now = lock_states(tx, [endpoint.pk]).now
        deliveries = Delivery.objects.using(alias).filter(endpoint=endpoint)
        delivery = deliveries.filter(event__public_id=receipt.webhook_id).first()
        if delivery is None:
            raise NotFound("this webhook has no delivery of that event", code="delivery_not_found")
        row = ReceiptRow(
            delivery_id=delivery.pk,
            attempt_id=UUID(int=parse_id("att", receipt.delivery_id) or 0),
            body_sha256=bytes.fromhex(receipt.body_sha256),
            signed_at=receipt.timestamp,
            signature=signature,
        )
        ended: list[Ended] = []
        effect = take_receipt(tx, row, now, ended=ended)
        transaction.on_commit(lambda: announce.ended(ended, now), using=alias, robust=True)
    if effect == "late":
        raise Conflict(
            "the receipt arrived too late",
            code="receipt_late",
            fix="Send the receipt as soon as the event is stored. This delivery failed; replay the event.",
        )
    if effect in ("ends", "refused"):
        raise Conflict(
            "the receipt's hash does not match the body that was sent",
            code="receipt_mismatch",
            fix="Hash the raw body. Proxies and middleware must not modify it.",
        )
    return delivery.public_id


def _check_signature(alias: str, endpoint: Endpoint, receipt: Receipt, signature: str) -> None:
    keys = [each.key for each in load_keys(alias, endpoint, transactions.db_now(alias))]
    if not is_signed(receipt, signature, [key for key in keys if isinstance(key, Secret)]):
        raise PermissionDenied(
            "the receipt is not signed with a secret of this webhook", code="invalid_receipt"
        )
