"""Accept delivery receipts at /v1/receipts.

A receipt is a signed message in which a receiver confirms that it has received an event. The signature
authenticates the receiver, so the view requires no API key.
"""

from re import fullmatch
from typing import ClassVar

from rest_framework import serializers
from rest_framework.exceptions import ValidationError
from rest_framework.request import Request
from rest_framework.response import Response

from ...actions.deliveries.receipts import accept_receipt
from ...core.proofs.receipts import SCHEME, Receipt
from ..parsers import MEDIA_TYPE, check_body
from ..schema import Schema, receiver_operation
from ..serializers.fields import Choice, Integer, StrictSerializer, Text
from .base import BaseView

MAX_REQUEST_BYTES = 4_096


class ReceiptInput(StrictSerializer):
    """A signed receipt."""

    required_fields: ClassVar = (
        *("scheme", "webhook_id", "delivery_id", "endpoint_id", "body_sha256", "timestamp", "signature"),
    )
    scheme = Choice(choices=[SCHEME], help_text="The signature scheme.")
    webhook_id = Text(max_length=256, help_text="The value of the header `webhook-id`.")
    delivery_id = Text(max_length=64, help_text="The value of the header `webhook-delivery-id`.")
    endpoint_id = Text(max_length=64, help_text="The value of the header `webhook-endpoint-id`.")
    body_sha256 = Text(
        max_length=64, pattern="[0-9a-f]{64}", help_text="The SHA-256 of the raw body, in hex."
    )
    timestamp = Integer(
        min_value=0,
        max_value=253_402_300_799,  # The last second of the year 9999.
        help_text="The time of signing, as a Unix timestamp in seconds.",
    )
    signature = Text(max_length=64, help_text="The base64-encoded HMAC-SHA256 of the other fields.")

    def validate_body_sha256(self, value: str) -> str:
        """Require a hex-encoded SHA-256 digest."""
        if not fullmatch("[0-9a-f]{64}", value):
            raise ValidationError("Must be 64 hexadecimal digits in lower case.")
        return value


class ReceiptAccepted(serializers.Serializer):
    """An accepted receipt."""

    id = serializers.CharField(help_text="The ID of the confirmed delivery.")


class Receipts(BaseView):
    """Accepts receipts."""

    schema = Schema()

    def get_body_limit(self) -> int:
        """Return the largest body accepted, in bytes."""
        return MAX_REQUEST_BYTES

    def reserve_parsing_capacity(self, body_bytes: int) -> None:
        """Do nothing, because receipts are too small to need a concurrency limit."""

    @receiver_operation(
        "createReceipt",
        request=ReceiptInput,
        response=ReceiptAccepted,
        errors=(
            "webhook_not_found",
            "delivery_not_found",
            "invalid_receipt",
            "receipt_late",
            "receipt_mismatch",
        ),
    )
    def post(self, request: Request) -> Response:
        """Confirm a delivery with a receipt.

        Sign the receipt with the webhook's secret. Sending the same receipt again has no effect.
        """
        check_body(request, MAX_REQUEST_BYTES, {MEDIA_TYPE})
        if not isinstance(request.data, dict):
            raise ValidationError("Must be a JSON object.")
        serializer = ReceiptInput(data=request.data)
        serializer.is_valid(raise_exception=True)
        values = dict(serializer.validated_data)
        del values["scheme"]
        signature = values.pop("signature")
        return Response({"id": accept_receipt(Receipt(**values), signature)})
