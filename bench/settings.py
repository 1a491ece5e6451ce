"""Django settings for the benchmark runner and its worker.

`bench.servers` sets BENCH_DATABASE_URL, BENCH_BROKER_URL, BENCH_PORTS (the receiver's ports, separated by
commas) and BENCH_CA (a CA bundle that includes the issuer of its certificate).
"""

import base64
import os

import environ

from bench.compat import PACKAGE

DEBUG = False
SECRET_KEY = "a-key-for-measurements-only"
USE_TZ = True
TIME_ZONE = "UTC"
ALLOWED_HOSTS = ["localhost"]
ROOT_URLCONF = "bench.urls"
DEFAULT_AUTO_FIELD = "django.db.models.BigAutoField"
INSTALLED_APPS = [
    "django.contrib.admin",
    "django.contrib.auth",
    "django.contrib.contenttypes",
    "django.contrib.messages",
    "django.contrib.sessions",
    "django.contrib.staticfiles",
    "webhooks_app",
    "bench",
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
STATIC_URL = "static/"
DATABASES = {
    "default": {
        **environ.Env.db_url_config(os.environ["BENCH_DATABASE_URL"]),
        "CONN_MAX_AGE": 60,
        "CONN_HEALTH_CHECKS": True,
    }
}

CELERY_BROKER_URL = os.environ["BENCH_BROKER_URL"]
CELERY_TASK_IGNORE_RESULT = True
CELERY_BROKER_CONNECTION_RETRY_ON_STARTUP = True
CELERY_WORKER_PREFETCH_MULTIPLIER = 1

WEBHOOKS = {
    "MASTER_KEYS": [base64.b64encode(b"master key for measuring: 32 B..").decode()],
    "QUEUE": os.environ.get("BENCH_QUEUE", "celery"),
    "TESTING": True,
    "STATIC_HOSTS": {"*.bench": ["127.0.0.1"]},
    "ALLOW_NETWORKS": ["127.0.0.0/8"],
    "REQUIRE_HTTPS": False,
    "EXTRA_PORTS": [int(port) for port in os.environ["BENCH_PORTS"].split(",")],
    "CA_BUNDLE": os.environ["BENCH_CA"],
    "DESTINATIONS": ["kafka", "nats", "rabbitmq", "redis"],
    "TOPIC_SOURCES": os.environ.get("BENCH_TOPICS", "").split(),
    "MAX_ENDPOINTS": 1_000_000,
    "ACTOR_RESOLVER": "bench.urls.resolve_actor",
    # This limit is checked as often as the default one, but is never reached.
    "HOST_RATE_LIMIT": {"per_second": 100_000, "burst": 1_000},
    "TENANT_RATE_LIMIT": {"per_second": 100_000, "burst": 1_000},
    # Usage is still counted, but never reaches the limit.
    "API_RATE_LIMITS": {"key": 1_000_000, "tenant": 1_000_000, "partner": 1_000_000, "operation": 1_000_000},
    # Allow thousands of hanging requests, even though they can use only a share of the slots.
    "MAX_OPEN_REQUESTS": int(os.environ.get("BENCH_OPEN", "4096")),
    # Set BENCH_TRANSPORT=requests to measure the requests transport.
    "TRANSPORT": os.environ.get("BENCH_TRANSPORT", "auto"),
}
if os.environ.get("BENCH_DEFAULT_LIMITS"):
    del WEBHOOKS["HOST_RATE_LIMIT"], WEBHOOKS["TENANT_RATE_LIMIT"]
if os.environ.get("BENCH_INBOUND"):
    WEBHOOKS["INBOUND_SECRETS"] = {"stripe": "whsec_for_measuring"}
    CELERY_DB_REUSE_MAX = 1_000_000  # Otherwise, Celery closes the connection after each task.
if os.environ.get("BENCH_RETENTION_DAYS"):
    WEBHOOKS["RETENTION_DAYS"] = int(os.environ["BENCH_RETENTION_DAYS"])
if os.environ.get("BENCH_PRIVATE_NETWORK"):  # Look up names as the compared servers do.
    del WEBHOOKS["STATIC_HOSTS"]
if (PACKAGE / "core" / "pull.py").exists():  # Earlier revisions reject this setting.
    WEBHOOKS["PULL_ENDPOINTS"] = True
