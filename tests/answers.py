"""Fake receiver responses for tests that send no requests."""

from collections.abc import Callable
from typing import Any

from webhooks_app.destinations.base import Sent, Steps


def answered(sent: Sent) -> Callable[..., Steps[Sent]]:
    """Return a stand-in for `https.exchange` that sends nothing."""

    def exchange(*_: Any, **__: Any) -> Steps[Sent]:
        return sent
        yield

    return exchange
