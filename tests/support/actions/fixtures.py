"""Settings and observers for the tests of the actions."""

from collections.abc import Callable

import pytest

from tests.support.actions.receiving import endpoint, receiver
from webhooks_app.db import key_ranges
from webhooks_app.pipeline import publisher

__all__ = ["endpoint", "network", "receiver", "wakes"]

NETWORK = {
    "ALLOW_NETWORKS": ["127.0.0.0/8"],
    "STATIC_HOSTS": {"*.customer.com": ["127.0.0.1"], "hooks.private.com": ["10.0.0.1"]},
    "QUEUE": "poll",
}


@pytest.fixture(autouse=True)
def network(configure: Callable[..., None]) -> Callable[..., None]:
    """Resolve host names without DNS. Call the fixture's value to override more settings."""
    configure(**NETWORK)
    return configure


@pytest.fixture
def wakes(monkeypatch: pytest.MonkeyPatch) -> list[str]:
    """The wake-up messages published after commits."""
    published: list[str] = []
    monkeypatch.setattr(publisher, "wake", lambda task=publisher.FAN_OUT, alias=None: published.append(task))
    return published


@pytest.fixture(autouse=True)
def long_scan_timeout(monkeypatch: pytest.MonkeyPatch) -> None:
    """Raise the scan timeout so that batch sizes do not depend on the machine's load."""
    monkeypatch.setattr(key_ranges, "SCAN_TIMEOUT_SECONDS", 60.0)
