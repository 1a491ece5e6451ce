"""Which event proves what: a table that you may extend.

    from webhooks_app.sources import PROOFS, Proof

    PROOFS["stripe"]["invoice.paid"] = Proof.PAID

What is not in it proves nothing, and is told as `Proof.UNKNOWN`.
"""

from enum import StrEnum


class Proof(StrEnum):
    """What a verified event proves of the message or payment that it is about."""

    DELIVERED = "delivered"
    FAILED = "failed"
    PAID = "paid"
    UNKNOWN = "unknown"


# By provider, as in the URL, and type. Codes of delays, opens and complaints are left out on purpose: after
# them a message may have arrived or not.
PROOFS: dict[str, dict[str, Proof]] = {
    "adyen": {"CAPTURE.true": Proof.PAID, "CAPTURE.false": Proof.FAILED, "CAPTURE_FAILED.true": Proof.FAILED},
    "mailgun": {"delivered": Proof.DELIVERED, "failed.permanent": Proof.FAILED},
    "paypal": {"PAYMENT.CAPTURE.COMPLETED": Proof.PAID, "PAYMENT.CAPTURE.DENIED": Proof.FAILED},
    "postmark": {"Delivery": Proof.DELIVERED, "Bounce.HardBounce": Proof.FAILED},
    "resend": {"email.delivered": Proof.DELIVERED, "email.bounced": Proof.FAILED},
    "sendgrid": {"delivered": Proof.DELIVERED, "bounce": Proof.FAILED, "dropped": Proof.FAILED},
    "sns": {"Delivery": Proof.DELIVERED, "Bounce.Permanent": Proof.FAILED, "Reject": Proof.FAILED},
    "stripe": {"payment_intent.succeeded": Proof.PAID, "invoice.paid": Proof.PAID},
    "twilio": {"delivered": Proof.DELIVERED, "undelivered": Proof.FAILED, "failed": Proof.FAILED},
}


def proof_of(provider: str, kind: str) -> Proof:
    """Return what an event of this type proves."""
    return PROOFS.get(provider, {}).get(kind, Proof.UNKNOWN)
