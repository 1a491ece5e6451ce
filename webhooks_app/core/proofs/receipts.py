"""Signed receipts (`whr.v1`), with which a receiver confirms that it has received an event."""

import base64
import hmac
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final, Literal

from ..signing.keys import Secret
from ..states import DELIVERED, PENDING

SCHEME: Final = "whr.v1"

Effect = Literal["delivers", "waits", "ends", "refused", "late"]


@dataclass(frozen=True, slots=True)
class Receipt:
    """The IDs from the request headers, the body's SHA-256 in hex, and the time of signing."""

    webhook_id: str
    delivery_id: str
    endpoint_id: str
    body_sha256: str
    timestamp: int

    @property
    def content(self) -> bytes:
        """The bytes to sign."""
        parts = self.webhook_id, self.delivery_id, self.endpoint_id, str(self.timestamp), self.body_sha256
        return ".".join((SCHEME, *parts)).encode()


def sign_receipt(receipt: Receipt, secret: Secret) -> str:
    """Return the signature: base64 of the HMAC-SHA256."""
    return base64.b64encode(secret.sign(receipt.content)).decode("ascii")


def is_signed(receipt: Receipt, signature: str, secrets: Sequence[Secret]) -> bool:
    """Return whether the signature is valid for any of the secrets."""
    provided = signature.encode()
    return any(hmac.compare_digest(sign_receipt(receipt, secret).encode(), provided) for secret in secrets)


def get_receipt_effect(
    *, state: str, is_accepted: bool, digest_matches: bool, is_manual: bool = False
) -> Effect:
    """Return a receipt's effect on a delivery, which needs both a 2xx response and a matching receipt.

    Args:
        state: The delivery's state.
        is_accepted: Whether an attempt has received a 2xx response.
        digest_matches: Whether the receipt's digest matches the body that was sent.
        is_manual: Whether the accepted attempt was manual. A manual attempt can complete a delivery that has
            already finished without success.

    Returns:
        `delivers`: The delivery is complete.
        `waits`: The receipt takes effect with the next 2xx response.
        `late`: The delivery has already finished without success.
        `ends`: The digest differs, so the pending delivery finishes without success.
        `refused`: The digest differs, but the delivery has already finished.
    """
    if not digest_matches:
        return "ends" if state == PENDING else "refused"
    if state == DELIVERED or (is_accepted and (is_manual or state == PENDING)):
        return "delivers"
    return "waits" if state == PENDING else "late"
