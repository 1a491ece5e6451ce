"""An alias for `webhooks_app.inbound`, kept for existing imports."""

from ..inbound import PROOFS, InboundWebhook, Proof, webhook_handler

__all__ = ["PROOFS", "InboundWebhook", "Proof", "webhook_handler"]
