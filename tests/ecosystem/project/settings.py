"""Django settings for the package in the environment variable PACKAGE."""

import base64
import os

import environ

from tests.ecosystem.packages import PACKAGES

PACKAGE = os.environ["PACKAGE"]
# The released version that is being recorded, or "" for the working tree.
RELEASE = os.environ["RELEASE"]
_package_settings = dict(PACKAGES[PACKAGE])

INSTALLED_APPS = [
    *_package_settings.pop("INSTALLED_APPS", []),
    "django.contrib.admin.apps.SimpleAdminConfig",
    "django.contrib.auth",
    "django.contrib.contenttypes",
    "django.contrib.messages",
    "django.contrib.staticfiles",
    "rest_framework",
    "webhooks_app",
    "tests.ecosystem.cases",
]
# The tables are created from the models, which is much faster.
MIGRATION_MODULES = {
    label: None
    for app in INSTALLED_APPS
    for label in (app.rpartition(".")[2], app.replace(".", ""), "admin", "wagtailcore", "wagtaildocs")
}
MIDDLEWARE = [
    "django.contrib.sessions.middleware.SessionMiddleware",
    "django.contrib.auth.middleware.AuthenticationMiddleware",
    "django.contrib.messages.middleware.MessageMiddleware",
]
TEMPLATES = [
    {
        "BACKEND": "django.template.backends.django.DjangoTemplates",
        "APP_DIRS": True,
        "OPTIONS": {
            "context_processors": [
                "django.template.context_processors.request",
                "django.contrib.auth.context_processors.auth",
                "django.contrib.messages.context_processors.messages",
            ]
        },
    }
]

_database = environ.Env().db(engine=_package_settings.pop("DATABASE_ENGINE", None))
# The replica is a second, read-only connection. It has no lag, but cannot see an open transaction.
DATABASES = {
    "default": _database,
    "replica": {**_database, "OPTIONS": {"options": "-c default_transaction_read_only=on"}},
}
DATABASE_ROUTERS = [
    "tests.ecosystem.project.details.ReplicaRouter",
    "tests.ecosystem.project.details.OutboxOnlyRouter",
]
CACHES = {"default": {"BACKEND": "tests.ecosystem.project.details.Cache"}}
DEFAULT_AUTO_FIELD = "django.db.models.BigAutoField"
SESSION_ENGINE = "django.contrib.sessions.backends.signed_cookies"
EMAIL_BACKEND = "django.core.mail.backends.locmem.EmailBackend"
ROOT_URLCONF = "tests.ecosystem.project.urls"
SECRET_KEY = "a-key-for-tests-only"
ALLOWED_HOSTS = ["testserver"]
LANGUAGE_CODE = "en"
TIME_ZONE = "UTC"
STATIC_URL = "/static/"
MEDIA_URL = "/media/"
WEBHOOKS = {
    "MASTER_KEYS": [base64.b64encode(b"master key for the tests: 32 B..").decode()],
    "TESTING": True,
    "QUEUE": "poll",
}

globals().update(_package_settings)
