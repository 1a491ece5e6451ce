"""The settings of the project in which `python -m tests.connect.concurrent` runs its transactions."""

from tests.compat.settings import *  # noqa: F403

INSTALLED_APPS = ["django.contrib.auth", "django.contrib.contenttypes", "webhooks_app"]
DEFAULT_AUTO_FIELD = "django.db.models.BigAutoField"
