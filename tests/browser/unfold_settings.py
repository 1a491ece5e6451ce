"""The test settings with django-unfold, whose scripts do not work under a strict Content Security Policy."""

from tests import settings
from tests.settings import *  # noqa: F403

INSTALLED_APPS = ["unfold", *settings.INSTALLED_APPS]
MIDDLEWARE = [name for name in settings.MIDDLEWARE if "content_policy" not in name]
