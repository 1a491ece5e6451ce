"""Configure alerts, run their checks and capture the chat messages."""

from collections.abc import Callable
from types import SimpleNamespace
from typing import Any

import pytest

from tests.support.pipeline.driving import run_pipeline, waiting
from tests.support.pipeline.factories import EndpointFactory
from tests.support.pipeline.fixtures import Clock
from tests.support.pipeline.receiver import Receiver, reply
from webhooks_app.actions.access.actor import operator
from webhooks_app.models import Endpoint
from webhooks_app.ops.alerts import channels
from webhooks_app.ops.alerts.sending import send_alerts
from webhooks_app.worker import sweep

CHAT = SimpleNamespace(url="https://chat.example/hooks/S3CRET")
OPERATOR = operator("command", "tests")


@pytest.fixture
def chat(monkeypatch: pytest.MonkeyPatch) -> Receiver:
    """A fake chat channel."""
    scripted = Receiver()
    monkeypatch.setattr(channels, "build_transport", lambda options: scripted)
    return scripted


@pytest.fixture(autouse=True)
def wanted(network: Callable[..., None]) -> None:
    """Enable email alerts and remove the rate limit on unproven endpoints."""
    network(ALERT_EMAILS=["ops@example.com"], UNPROVEN_RATE_LIMIT=None)


@pytest.fixture
def pass_by(clock: Clock) -> Callable[..., None]:
    """Advance time, running the pipeline and sending alerts after each step."""

    def keep_running(minutes: int, *, step: int = 1) -> None:
        for _ in range(0, minutes, step):
            clock.advance(minutes=step)
            sweep.run_sweep("default")
            run_pipeline()
            send_alerts()

    return keep_running


def webhooks(count: int, receiver: Receiver, response: Any = None, **values: Any) -> list[Endpoint]:
    """Create endpoints for a customer, each with a pending event."""
    endpoints = [EndpointFactory(**{"tenant_id": "acme", **values}) for _ in range(count)]
    for each in endpoints:
        receiver.always(each, response or reply(500))
    waiting(endpoints[0])
    return endpoints
