"""The advice for a failure fits the endpoint's destination type wherever it is shown."""

import socket
from collections.abc import Iterator
from typing import Any

import pytest
from django.test import Client
from django.urls import reverse

from tests.support.api.client import Api
from tests.support.api.fixtures import api, mine, tenants
from tests.support.brokers.conformance import dripping
from tests.support.credentials import deliver, register
from webhooks_app.core.errors.causes import explain_failure
from webhooks_app.core.states import AttemptResult

__all__ = ["api", "mine", "tenants"]


@pytest.fixture
def silent_port() -> Iterator[int]:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        yield listener.getsockname()[1]


@pytest.mark.slow
@pytest.mark.django_db(transaction=True)
@pytest.mark.parametrize(
    ("error", "advice"), [("timeout", "all broker nodes"), ("invalid_response", "scheme and port match")]
)
def test_broker_failure_has_broker_advice(
    mine: Api, admin_client: Client, settings: Any, silent_port: int, error: str, advice: str
):
    settings.WEBHOOKS = {**settings.WEBHOOKS, "DEV_RECEIVERS": True, "DESTINATIONS": ["redis"]}
    with dripping(b"HTTP/1.1 400 Bad Request\r\n") as http_port:
        port = silent_port if error == "timeout" else http_port
        overrides = {"total_timeout": 1} if error == "timeout" else {}
        register(mine, f"redis://localhost:{port}/orders", policy_overrides=overrides)
        attempt = deliver()
    assert attempt.error == error
    assert advice in mine.get(f"/webhooks/{attempt.endpoint.public_id}/health").text
    for url in (
        reverse("admin:webhooks_app_endpoint_change", args=[attempt.endpoint_id]),
        reverse("admin:webhooks_app_delivery_change", args=[attempt.delivery_id]),
    ):
        page = admin_client.get(url, follow=True).text
        assert advice in page
        assert "Respond immediately" not in page


@pytest.mark.parametrize("url", ["", "https://example.com/", "HTTP://example.com/"])
def test_http_timeout_keeps_its_advice(url: str):
    cause = explain_failure(AttemptResult(error="timeout"), url=url)
    assert cause is not None
    assert cause.fix.startswith("Respond immediately")
