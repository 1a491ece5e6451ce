"""A project on ASGI with ATOMIC_REQUESTS, a connection pool, WhiteNoise's storage and a required login."""

from .base import *  # noqa: F403
from .base import DATABASES, INSTALLED_APPS, MIDDLEWARE

INSTALLED_APPS += ["rest_framework", "drf_spectacular"]
MIDDLEWARE += ["django.contrib.auth.middleware.LoginRequiredMiddleware"]
DATABASES["default"] |= {"ATOMIC_REQUESTS": True, "OPTIONS": {"pool": {"min_size": 1, "max_size": 4}}}
STORAGES = {"staticfiles": {"BACKEND": "whitenoise.storage.CompressedManifestStaticFilesStorage"}}
