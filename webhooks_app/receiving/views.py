"""An alias for `webhooks_app.inbound.decorators`, kept for existing imports."""

from ..inbound.decorators import WebhookMixin, webhook

__all__ = ["WebhookMixin", "webhook"]
