"""Settings of a project that runs unchanged on the working tree and on a release."""

import base64
import os
import sys

import environ

from tests.support.plugins import network

network.install()
# An editable install would supply today's modules wherever a release has none.
sys.meta_path[:] = [finder for finder in sys.meta_path if "__editable__" not in finder.__module__]

DATABASES = {"default": environ.Env.db_url_config(os.environ["COMPAT_DATABASE_URL"])}
if "sqlite" in DATABASES["default"]["ENGINE"]:
    DATABASES["default"]["OPTIONS"] = {
        "transaction_mode": "IMMEDIATE",
        "init_command": "PRAGMA journal_mode=WAL; PRAGMA synchronous=OFF;",
        "timeout": 20,
    }
SECRET_KEY = "a-key-for-tests-only"
ALLOWED_HOSTS = ["testserver"]
ROOT_URLCONF = "tests.compat.urls"
STATIC_URL = "/static/"
TIME_ZONE = "UTC"
INSTALLED_APPS = [
    "django.contrib.admin",
    "django.contrib.auth",
    "django.contrib.contenttypes",
    "django.contrib.sessions",
    "django.contrib.messages",
    "rest_framework",
    "drf_spectacular",
    "webhooks_app",
    "tests.compat",
]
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
WEBHOOKS = {
    "MASTER_KEYS": [base64.b64encode(b"master key for the tests: 32 B..").decode()],
    "TESTING": True,
    "QUEUE": "poll",
    "API_RATE_LIMITS": None,
    "REQUIRE_HTTPS": False,
    "ALLOW_NETWORKS": ["127.0.0.0/8"],
    "STATIC_HOSTS": {"hooks.customer.com": ["127.0.0.1"]},
    "EXTRA_PORTS": [int(os.environ.get("COMPAT_PORT", "443"))],
    "INBOUND_SECRETS": {"github": "a secret for tests only"},
    "TOPIC_SOURCES": ["tests.compat.host.Numbers"],
}
