"""Settings for the example project, read from environment variables.

The defaults enable DEBUG and use SQLite and a filesystem broker, with all files in `data/`. With DEBUG=false,
secrets must come from the environment and the production security settings apply.
`project/README.md` lists the variables.
"""

import os
from pathlib import Path
from typing import Any

import environ
from django.core.exceptions import ImproperlyConfigured

from project.dev_secrets import get_or_create_secret
from webhooks_app import beat_schedule
from webhooks_app.core.text.trimming import trim

ROOT = Path(__file__).resolve().parent.parent
DATA = ROOT / "data"
env = environ.Env()
# Values are trimmed, except for secrets in which whitespace is significant.
VERBATIM = ("DJANGO_SECRET_KEY", "DATABASE_PASSWORD")
env.ENVIRON = {name: value if name in VERBATIM else trim(value) for name, value in os.environ.items()}

# --- Django -----------------------------------------------------------------------------------------------
DEBUG = env.bool("DEBUG", default=True)
SECRET_KEY = env.str("DJANGO_SECRET_KEY", default="")
if not SECRET_KEY:
    if not DEBUG:
        raise ImproperlyConfigured("Set DJANGO_SECRET_KEY.")
    SECRET_KEY = get_or_create_secret(DATA / "secret_key")
ALLOWED_HOSTS = env.list(
    "ALLOWED_HOSTS", cast=trim, default=["localhost", "127.0.0.1", "[::1]"] if DEBUG else []
)
ROOT_URLCONF = "project.urls"
WSGI_APPLICATION = "project.wsgi.application"
DEFAULT_AUTO_FIELD = "django.db.models.BigAutoField"
USE_TZ = True
TIME_ZONE = "UTC"
LOGIN_URL = "admin:login"
STATIC_URL = "static/"
STATIC_ROOT = DATA / "static"

INSTALLED_APPS = [
    "django.contrib.admin",
    "django.contrib.auth",
    "django.contrib.contenttypes",
    "django.contrib.sessions",
    "django.contrib.messages",
    "django.contrib.staticfiles",
    "rest_framework",
    "drf_spectacular",
    "webhooks_app",
    "project.shop",
    "project.demo",
]
MIDDLEWARE = [
    "django.middleware.security.SecurityMiddleware",
    "django.contrib.sessions.middleware.SessionMiddleware",
    "django.middleware.common.CommonMiddleware",
    "django.middleware.csrf.CsrfViewMiddleware",
    "django.contrib.auth.middleware.AuthenticationMiddleware",
    "django.contrib.messages.middleware.MessageMiddleware",
    "django.middleware.clickjacking.XFrameOptionsMiddleware",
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
AUTH_PASSWORD_VALIDATORS = [
    {"NAME": "django.contrib.auth.password_validation.MinimumLengthValidator"},
    {"NAME": "django.contrib.auth.password_validation.CommonPasswordValidator"},
]


def database() -> dict[str, Any]:
    """Parse DATABASE_URL. For SQLite, add the options that concurrent writers need."""
    config: dict[str, Any] = env.db_url("DATABASE_URL", default=f"sqlite:///{DATA / 'db.sqlite3'}")
    if config["ENGINE"].endswith("sqlite3"):
        Path(config["NAME"]).parent.mkdir(parents=True, exist_ok=True)
        config["OPTIONS"] = {
            "transaction_mode": "IMMEDIATE",
            "init_command": "PRAGMA journal_mode=WAL; PRAGMA synchronous=NORMAL;",
            "timeout": 20,
        } | config.get("OPTIONS", {})
    else:
        config["PASSWORD"] = config.get("PASSWORD") or env.ENVIRON.get("DATABASE_PASSWORD", "")
        config["CONN_MAX_AGE"] = 60
        config["CONN_HEALTH_CHECKS"] = True
    return config


DATABASES = {"default": database()}
CACHES = {"default": env.cache_url("CACHE_URL", default="locmemcache://")}
# Without DEBUG, Django only emails its errors to ADMINS, so a container's log would not have them.
if not DEBUG:
    LOGGING = {
        "version": 1,
        "disable_existing_loggers": False,
        "formatters": {"named": {"format": "{levelname} {name}: {message}", "style": "{"}},
        "handlers": {"stderr": {"class": "logging.StreamHandler", "formatter": "named", "level": "ERROR"}},
        "loggers": {"django": {"handlers": ["stderr"]}},
    }

# --- Security ---------------------------------------------------------------------------------------------
HTTPS = not DEBUG
SECURE_SSL_REDIRECT = HTTPS
# The container's health check does not pass through the proxy that terminates TLS.
SECURE_REDIRECT_EXEMPT = [r"^health/$"]
SESSION_COOKIE_SECURE = HTTPS
CSRF_COOKIE_SECURE = HTTPS
SESSION_COOKIE_HTTPONLY = True
# With database sessions, anyone with a database dump could take over a staff session.
SESSION_ENGINE = f"django.contrib.sessions.backends.{'cache' if HTTPS else 'db'}"
SECURE_HSTS_SECONDS = 30 * 24 * 3600 if HTTPS else 0
SECURE_REFERRER_POLICY = "same-origin"
X_FRAME_OPTIONS = "DENY"
# Enable this only behind a proxy that sets the header. Otherwise, clients can spoof it.
if env.bool("DJANGO_BEHIND_TLS_PROXY", default=False):
    SECURE_PROXY_SSL_HEADER = ("HTTP_X_FORWARDED_PROTO", "https")
# HSTS subdomains and preloading affect a whole domain, which this project may not control.
SILENCED_SYSTEM_CHECKS = ["security.W005", "security.W021"]

# --- Celery -----------------------------------------------------------------------------------------------
CELERY_BROKER_URL = env.str("CELERY_BROKER_URL", default="filesystem://")
CELERY_TASK_IGNORE_RESULT = True
CELERY_BROKER_CONNECTION_RETRY_ON_STARTUP = True
# Without these, a worker exits when Redis fails over, or when the broker stays down for long.
CELERY_BROKER_CHANNEL_ERROR_RETRY = True
CELERY_BROKER_CONNECTION_MAX_RETRIES = None
# Do not prefetch wake-up messages that an idle process could handle.
CELERY_WORKER_PREFETCH_MULTIPLIER = 1
CELERY_BEAT_SCHEDULE = beat_schedule()
CELERY_BEAT_SCHEDULE_FILENAME = str(DATA / "beat-schedule")
if CELERY_BROKER_URL.startswith("filesystem:"):
    # The URL can name the directory, but Celery reads it from the transport options.
    folder = Path(CELERY_BROKER_URL.removeprefix("filesystem://") or DATA / "broker")
    (folder / "messages").mkdir(parents=True, exist_ok=True)
    CELERY_BROKER_URL = "filesystem://"
    CELERY_BROKER_TRANSPORT_OPTIONS = {
        "data_folder_in": str(folder / "messages"),
        "data_folder_out": str(folder / "messages"),
        "control_folder": str(folder / "control"),
        "polling_interval": 0.05,
    }
    # Each poll fetches up to this many messages. With 1, every message would wait for another poll.
    CELERY_WORKER_PREFETCH_MULTIPLIER = 20


# --- Webhooks ---------------------------------------------------------------------------------------------
def master_keys() -> list[str]:
    """Return WEBHOOKS_MASTER_KEYS, or a generated and stored key in development."""
    keys: list[str] = env.list("WEBHOOKS_MASTER_KEYS", default=[])
    return keys or ([get_or_create_secret(DATA / "master_key")] if DEBUG else [])


# The signing secret for inbound Stripe webhooks.
STRIPE_SECRET = env.str("STRIPE_WEBHOOK_SECRET", default="")

WEBHOOKS = {
    "MASTER_KEYS": master_keys(),
    # Maps a logged-in customer to their tenant in the portal.
    "ACTOR_RESOLVER": "project.shop.visitors.resolve_actor",
    # Receivers on this machine, such as http://localhost:9000/.
    "DEV_RECEIVERS": DEBUG,
    "ALLOW_HOSTS": env.list("WEBHOOKS_ALLOW_HOSTS", default=[]),
    "ALLOW_NETWORKS": env.list("WEBHOOKS_ALLOW_NETWORKS", default=[]),
    "DENY_HOSTS": env.list("WEBHOOKS_DENY_HOSTS", default=None),
    "EXTRA_PORTS": env.list("WEBHOOKS_EXTRA_PORTS", cast=int, default=[]),
    "CA_BUNDLE": env.str("WEBHOOKS_CA_BUNDLE", default="") or None,
    "TRANSPORT": env.str("WEBHOOKS_TRANSPORT", default="") or "auto",
    "PROXY_URL": env.str("WEBHOOKS_PROXY_URL", default="") or None,
    "QUEUE": env.str("WEBHOOKS_QUEUE", default="") or "celery",
    "DESTINATIONS": env.list("WEBHOOKS_DESTINATIONS", default=["rabbitmq", "redis"] if DEBUG else []),
    "INBOUND_SECRETS": {"stripe": STRIPE_SECRET} if STRIPE_SECRET else {},
    # Allow short retry delays in development only, because they could overload third-party hosts.
    "POLICY_BOUNDS": {"min_wait": 1, "min_probe_wait": 1} if DEBUG else {},
}
