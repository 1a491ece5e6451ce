"""The environment variables that the example project reads."""

OURS = ("DATABASE_URL", "CELERY_BROKER_URL", "CACHE_URL", "ALLOWED_HOSTS", "DEBUG", "DJANGO_", "WEBHOOKS_")
