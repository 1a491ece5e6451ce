"""The portal under common Django settings of existing projects."""

from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
from django.core.management import call_command
from django.db import connection
from django.test import Client

import webhooks_app
from tests.support.api import rows
from tests.support.api.client import Api
from webhooks_app.actions.deliveries import attempt
from webhooks_app.core.states import AttemptResult
from webhooks_app.destinations.base import SentRequest

from .links import enter, link, service

__all__ = ["service"]


@pytest.mark.parametrize("origin", ["", "https://cdn.example.com"])
def test_pages_load_with_manifest_static_files(
    visitor: Callable[[str], Client], settings: Any, tmp_path: Path, origin: str
) -> None:
    settings.STATIC_ROOT, settings.STATIC_URL = tmp_path, f"{origin}/static/"
    settings.STATICFILES_DIRS = [Path(webhooks_app.__file__).parent / "static"]
    settings.STATICFILES_FINDERS = ["django.contrib.staticfiles.finders.FileSystemFinder"]
    backend = "django.contrib.staticfiles.storage.ManifestStaticFilesStorage"
    settings.STORAGES = {**settings.STORAGES, "staticfiles": {"BACKEND": backend}}
    call_command("collectstatic", interactive=False, verbosity=0)
    response = visitor("jo@acme").get("/portal/add/")
    assert response.status_code == 200
    assert response["Content-Security-Policy"].split(";")[0] == f"default-src 'self' {origin}".strip()


@pytest.mark.django_db(transaction=True)
def test_requests_are_sent_outside_a_transaction_with_atomic_requests(
    visitor: Callable[[str], Client], monkeypatch: pytest.MonkeyPatch
) -> None:
    in_transaction = []

    def send(*args: Any) -> SentRequest:
        in_transaction.append(connection.in_atomic_block)
        return SentRequest(AttemptResult(http_status=200))

    monkeypatch.setitem(connection.settings_dict, "ATOMIC_REQUESTS", True)
    monkeypatch.setattr(attempt.batches, "send", send)
    visitor("jo@acme").post(f"/portal/{rows.endpoint('acme').public_id}/test/")
    assert in_transaction == [False]


def test_links_and_addresses_work_with_login_required_middleware(service: Api, settings: Any) -> None:
    url = link(service)
    settings.MIDDLEWARE = [*settings.MIDDLEWARE, "django.contrib.auth.middleware.LoginRequiredMiddleware"]
    _, response = enter(url)
    assert (response.status_code, response.redirect_chain) == (200, [("/portal/", 302)])
    assert Client().get("/portal/addresses.json").json() == {"addresses": []}
    assert Client().get("/portal/")["Location"] == "/accounts/login/?next=/portal/"
