"""Detection of development and test runs, and the encryption key that they use by default."""

from django.apps import apps
from django.conf import settings
from django.core import mail
from django.utils.crypto import salted_hmac


def is_test_run() -> bool:
    """Return whether Django's test environment is set up, which adds `outbox` to the mail module."""
    return hasattr(mail, "outbox")


def is_development() -> bool:
    """Return whether the project's settings enable DEBUG, even if a test runner has disabled it since."""
    if settings.DEBUG:
        return True
    return is_test_run() and getattr(apps.app_configs.get("webhooks_app"), "debug_at_startup", False)


def derive_key() -> bytes:
    """Return a 32-byte key that is the same in every process with this SECRET_KEY."""
    return salted_hmac("webhooks_app.development_key", "", algorithm="sha256").digest()
