"""Fake receiver responses for tests that send no requests."""

from collections.abc import Callable
from typing import Any

from webhooks_app.destinations.base import SentRequest, Steps


def fake_exchange(sent: SentRequest) -> Callable[..., Steps[SentRequest]]:
    """Return a stand-in for `https.exchange` that sends nothing."""

    def exchange(*_: Any, **__: Any) -> Steps[SentRequest]:
        return sent
        yield

    return exchange
