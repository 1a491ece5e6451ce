"""Fixtures for logged-in staff users and host names that resolve without DNS."""

from collections.abc import Callable
from typing import Any
from uuid import uuid4

import pytest
from django.contrib.auth import get_user_model
from django.contrib.auth.models import Permission
from django.test import Client

NETWORK = {
    "ALLOW_NETWORKS": ["127.0.0.0/8"],
    "STATIC_HOSTS": {"*.customer.com": ["127.0.0.1"]},
    "QUEUE": "poll",
}


@pytest.fixture(autouse=True)
def network(settings: Any) -> None:
    """Let endpoints be registered without DNS."""
    settings.WEBHOOKS = {**settings.WEBHOOKS, **NETWORK}


@pytest.fixture
def staff(db: None) -> Callable[..., Client]:
    """Return a function that logs in a staff user with the specified permissions."""

    def log_in(*permissions: str) -> Client:
        user = get_user_model().objects.create_user(f"clerk-{uuid4().hex}", is_staff=True)
        user.user_permissions.set(Permission.objects.filter(codename__in=permissions))
        client = Client()
        client.force_login(user)
        return client

    return log_in


@pytest.fixture
def boss(admin_client: Client) -> Client:
    """A superuser."""
    return admin_client
