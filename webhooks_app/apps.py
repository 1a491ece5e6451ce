"""The Django application configuration."""

from django.apps import AppConfig
from django.conf import settings


class WebhooksAppConfig(AppConfig):
    """Registers the system checks and the Celery tasks."""

    name = "webhooks_app"
    verbose_name = "Webhooks"
    default_auto_field = "django.db.models.BigAutoField"
    # The value of DEBUG in the project's settings. It is saved here because test runners set DEBUG to False
    # after the apps are loaded.
    debug_at_startup = False

    def ready(self) -> None:
        """Import the modules that register checks and tasks, and install the database router."""
        from . import checks, tasks  # noqa: F401
        from .db import routers
        from .scrubbing import protect_error_reports

        protect_error_reports()
        routers.install()
        self.debug_at_startup = bool(settings.DEBUG)
