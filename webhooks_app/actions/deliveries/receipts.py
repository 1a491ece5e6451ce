"""Accept signed receipts, with which a receiver confirms that it has an event.

If an endpoint uses receipts, an event counts as delivered only after its receipt has arrived.
"""

from uuid import UUID

from django.db import transaction

from ... import conf
from ...core.ids import parse_id
from ...core.proofs.receipts import Receipt, is_signed
from ...core.signing.keys import Secret
from ...db import transactions
from ...db.transactions import open_cursor
from ...destinations.references import load_resolved_keys
from ...exceptions import Conflict, NotFound, PermissionDenied
from ...models import Delivery, Endpoint
from ...models import Receipt as ReceiptRow
from ...pipeline.record.receipts import apply_receipt
from ...pipeline.reporting import announce
from ...pipeline.scheduling.states import lock_states
from ...pipeline.work import FailedDelivery


def accept_receipt(receipt: Receipt, signature: str) -> str:
    """Verify and record a receipt, and return the delivery's ID. A duplicate receipt has no effect.

    Raises:
        NotFound: The endpoint does not exist or does not use receipts (`webhook_not_found`), or the delivery
            does not exist (`delivery_not_found`).
        PermissionDenied: The signature matches none of the endpoint's secrets (`invalid_receipt`).
        Conflict: The delivery has already finished (`receipt_late`), or the hash does not match the body that
            was sent (`receipt_mismatch`). After a mismatch, a pending delivery finishes without success.
    """
    alias = conf.current().DATABASE
    endpoints = Endpoint.objects.filter(deleted_at=None, receipts=True)
    endpoint = endpoints.filter(public_id=receipt.endpoint_id).only("public_id").first()
    if endpoint is None:
        raise NotFound("the webhook does not exist or does not use receipts", code="webhook_not_found")
    _check_signature(endpoint, receipt, signature)
    with transaction.atomic(using=alias), open_cursor() as tx:
        now = lock_states(tx, [endpoint.pk]).now
        deliveries = Delivery.objects.filter(endpoint=endpoint)
        # A receipt's fields are named after the request headers. `webhook_id` is the event's ID, and
        # `delivery_id` is the attempt's ID.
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
        failed: list[FailedDelivery] = []
        effect = apply_receipt(tx, row, now, failed=failed)
        transaction.on_commit(
            lambda: announce.report_failed_deliveries(failed, now), using=alias, robust=True
        )
    if effect == "late":
        raise Conflict(
            "the receipt arrived too late",
            code="receipt_late",
            fix="Send the receipt as soon as the event is stored. This delivery failed; replay the event.",
        )
    # Both effects mean that the receipt's hash differs from the hash of the body that was sent. With "ends",
    # the mismatch has also made the delivery finish without success.
    if effect in ("ends", "refused"):
        raise Conflict(
            "the receipt's hash does not match the body that was sent",
            code="receipt_mismatch",
            fix="Hash the raw body. Proxies and middleware must not modify it.",
        )
    return delivery.public_id


def _check_signature(endpoint: Endpoint, receipt: Receipt, signature: str) -> None:
    keys = [each.key for each in load_resolved_keys(endpoint, transactions.db_now())]
    if not is_signed(receipt, signature, [key for key in keys if isinstance(key, Secret)]):
        raise PermissionDenied(
            "the receipt is not signed with a secret of this webhook", code="invalid_receipt"
        )
