"""The Django application configuration."""

import sys
from collections.abc import Mapping
from typing import Any

from django.apps import AppConfig, apps
from django.conf import settings
from django.db.models.signals import pre_migrate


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
        from . import checks  # noqa: F401
        from .db import routers
        from .db.mysql.schema import create_tables
        from .pipeline.publisher import register_queue
        from .scrubbing import protect_error_reports
        from .scrubbing.django_reports import extend_hidden_names

        if _may_use_celery():
            from . import tasks  # noqa: F401
        register_queue("inline", _create_inline_queue)
        protect_error_reports()
        extend_hidden_names()
        routers.install()
        if apps.is_installed("cachalot"):
            from .db.query_cache import exclude_tables

            exclude_tables()
        pre_migrate.connect(_check_rollback, sender=self)
        pre_migrate.connect(create_tables, sender=self)
        self.debug_at_startup = bool(settings.DEBUG)


def _may_use_celery() -> bool:
    """Return whether the project has imported Celery, has settings for it, or has it as its queue."""
    if "celery" in sys.modules or any(name.startswith("CELERY") for name in dir(settings)):
        return True
    # `conf.load()` would cache the settings, which a project can still change after Django's setup.
    options = getattr(settings, "WEBHOOKS", {})
    return not isinstance(options, Mapping) or options.get("QUEUE") not in ("inline", "notify", "poll")


def _create_inline_queue() -> Any:
    from .worker.inline import InlineQueue

    return InlineQueue()


def _check_rollback(**arguments: Any) -> None:
    """Import the check only when `migrate` runs."""
    from .migrations._rollback import check_plan

    check_plan(arguments.get("plan") or [], arguments["using"])
