"""A project with a read replica, an analytics database, namespaced URLs and its own admin site."""

from .base import *  # noqa: F403
from .base import DATABASES, INSTALLED_APPS, env

INSTALLED_APPS += ["rest_framework", "drf_spectacular"]
DATABASES |= {"replica": env.db("REPLICA_URL"), "analytics": env.db("ANALYTICS_URL")}
DATABASE_ROUTERS = ["config.routers.Router"]
SESSION_ENGINE = "django.contrib.sessions.backends.signed_cookies"
