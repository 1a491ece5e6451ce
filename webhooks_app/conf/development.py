"""Detection of development and test runs, and the default encryption keys for development."""

from django.apps import apps
from django.conf import settings
from django.core import mail
from django.core.exceptions import ImproperlyConfigured
from django.utils.crypto import salted_hmac


def is_test_run() -> bool:
    """Return whether Django's test environment is set up, which adds `outbox` to the mail module."""
    return hasattr(mail, "outbox")


def is_development() -> bool:
    """Return whether the project's settings enable DEBUG, even if a test runner later set it to False."""
    if settings.DEBUG:
        return True
    return is_test_run() and getattr(apps.app_configs.get("webhooks_app"), "debug_at_startup", False)


def derive_keys() -> tuple[bytes, ...]:
    """Return a 32-byte key for SECRET_KEY and for each entry of SECRET_KEY_FALLBACKS."""
    try:
        secrets = dict.fromkeys((settings.SECRET_KEY, *settings.SECRET_KEY_FALLBACKS))
    except ImproperlyConfigured:  # Scripts and workers can run without a SECRET_KEY.
        return ()
    return tuple(
        salted_hmac("webhooks_app.development_key", "", secret, algorithm="sha256").digest()
        for secret in secrets
    )
