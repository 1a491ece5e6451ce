"""Portal fixtures. A username encodes the user's tenant and permissions."""

import time
from collections.abc import Callable
from typing import Any

import pytest
from django.contrib.auth.models import User
from django.http import HttpRequest
from django.test import Client

from webhooks_app import Actor
from webhooks_app.db.locks import SWEEP_LOCK
from webhooks_app.models import PipelineLock


def actor_of(request: HttpRequest) -> Actor | None:
    """Resolve `jo@acme` to a manager of acme, `jo@acme!` to a reader, and `pat@partner:p` to partner p."""
    if not request.user.is_authenticated:
        return None
    _, _, tenant = request.user.get_username().partition("@")
    if not tenant:
        return None
    may = "read" if tenant.endswith("!") else "manage"
    is_partner = tenant.startswith("partner:")
    scope, name = "partner" if is_partner else "tenant", tenant.removeprefix("partner:").rstrip("!")
    return Actor("user", str(request.user.pk), scope, name, permissions={f"webhooks:{may}"})


@pytest.fixture(autouse=True)
def _resolver(settings: Any) -> None:
    hosts = {"STATIC_HOSTS": {"*.hooks.test": ["127.0.0.1"]}, "ALLOW_NETWORKS": ["127.0.0.0/8"]}
    settings.WEBHOOKS = {**settings.WEBHOOKS, **hosts, "ACTOR_RESOLVER": f"{__name__}.actor_of"}


@pytest.fixture(autouse=True)
def _worker(db: None) -> None:
    """Record a recent scheduler run, so that pages show no delay warning."""
    PipelineLock.objects.update_or_create(name=SWEEP_LOCK, defaults={"value": int(time.time())})


@pytest.fixture
def visitor(db: None) -> Callable[[str], Client]:
    """Return a function that creates a logged-in client for a username."""

    def enter(name: str) -> Client:
        client = Client()
        client.force_login(User.objects.get_or_create(username=name)[0])
        return client

    return enter
