"""The app config of the shop."""

from django.apps import AppConfig


class ShopConfig(AppConfig):
    """The shop."""

    name = "project.shop"
    verbose_name = "Shop"
    default_auto_field = "django.db.models.BigAutoField"

    def ready(self) -> None:
        """Register the event types and the inbound webhook handlers."""
        from project.shop import events, payments  # noqa: F401
