"""An alias for `webhooks_app.inbound.urls`, kept for existing imports."""

from ..inbound.urls import app_name, urlpatterns

__all__ = ["app_name", "urlpatterns"]
