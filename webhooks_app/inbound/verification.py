"""Verify webhooks on the receiving side, and handle each event once.

`verify()` needs only the raw body and the headers. `webhook` and `WebhookMixin` are for views, and record
each event in the transaction in which the view runs.
"""

import time
from collections.abc import Mapping, Sequence
from dataclasses import asdict
from hashlib import sha256
from typing import TYPE_CHECKING, Any

from ..core.headers import DELIVERY_ID, ENDPOINT_ID, ID
from ..core.trimming import trim

if TYPE_CHECKING:
    from ..core.verifying import Received


def verify(body: bytes, headers: Mapping[str, str], keys: str | Sequence[str], **options: Any) -> "Received":
    """Return what was received, if one of the keys has signed it within the last five minutes.

    Args:
        body: exactly as it came, before any parsing.
        keys: the webhook's `whsec_…`, or the sender's public keys; during a rotation several.
        schemes: those that are accepted; default: `v1` and `v1a`. `sha256` covers neither id nor time, so
            whoever has recorded a request can repeat it; `rfc9421` needs `method` and `url` too.
        hash_header: where the signature of `sha256` stands.

    Raises:
        VerificationError: its `code` says why.
        SecretError: a key is none.
    """
    from ..core import verifying

    return verifying.verify(body, headers, keys, now=time.time(), **options)


def receipt_for(body: bytes, headers: Mapping[str, str], secret: str) -> dict[str, Any]:
    """Return what to POST to the sender's `/v1/receipts` once an event is stored, if it wants receipts."""
    from ..core.receipts import SCHEME, Receipt, sign_receipt
    from ..core.signing.keys import Secret

    given = {name.lower(): value for name, value in headers.items()}
    receipt = Receipt(
        webhook_id=given[ID],
        delivery_id=given[DELIVERY_ID],
        endpoint_id=given[ENDPOINT_ID],
        body_sha256=sha256(body).hexdigest(),
        timestamp=int(time.time()),
    )
    signature = sign_receipt(receipt, Secret.parse(trim(secret)))
    return {"scheme": SCHEME, **asdict(receipt), "signature": signature}
