"""Receive webhooks, either in your own views or from providers such as Stripe and GitHub.

This package verifies and stores incoming requests and runs their handlers. Each provider's signature scheme
belongs in `providers`.
"""

from typing import TYPE_CHECKING

from ..core.lazy_exports import build_getattr

if TYPE_CHECKING:
    from ..core.proofs.verification import Received, VerificationError
    from .decorators import WebhookMixin, WebhookRequest, webhook
    from .handlers import InboundWebhook, webhook_handler
    from .proofs import PROOFS, Proof
    from .verification import receipt_for, verify

__all__ = [
    "PROOFS",
    "InboundWebhook",
    "Proof",
    "Received",
    "VerificationError",
    "WebhookMixin",
    "WebhookRequest",
    "receipt_for",
    "verify",
    "webhook",
    "webhook_handler",
]

# Type checkers would accept any name in a module that has `__getattr__`.
if not TYPE_CHECKING:
    __getattr__ = build_getattr(
        __name__,
        {
            "Received": "..core.proofs.verification",
            "VerificationError": "..core.proofs.verification",
            "WebhookMixin": ".decorators",
            "WebhookRequest": ".decorators",
            "webhook": ".decorators",
            "InboundWebhook": ".handlers",
            "webhook_handler": ".handlers",
            "PROOFS": ".proofs",
            "Proof": ".proofs",
            "receipt_for": ".verification",
            "verify": ".verification",
        },
    )
