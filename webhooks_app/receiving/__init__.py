"""An alias for the names that `webhooks_app.inbound` provides for receiving views."""

from typing import TYPE_CHECKING

from ..core.lazy_exports import build_getattr

if TYPE_CHECKING:
    from ..inbound import Received, VerificationError, WebhookMixin, receipt_for, verify, webhook

__all__ = ["Received", "VerificationError", "WebhookMixin", "receipt_for", "verify", "webhook"]

# Type checkers would accept any name in a module that has `__getattr__`.
if not TYPE_CHECKING:
    __getattr__ = build_getattr(
        __name__,
        {
            "Received": "..inbound",
            "VerificationError": "..inbound",
            "WebhookMixin": "..inbound",
            "webhook": "..inbound",
            "receipt_for": "..inbound",
            "verify": "..inbound",
        },
    )
