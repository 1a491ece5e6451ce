"""Helpers that trigger each kind of request failure."""

import socket
from collections.abc import Callable
from dataclasses import dataclass

import pytest

from tests.conformance.consumer import Consumer
from tests.support.net.servers import hangs, reply
from webhooks_app.models import Endpoint
from webhooks_app.net import guard

# The TLS handshake must finish within this time on a busy machine, or the error would be a different one.
SECONDS_TO_TIME_OUT = 1.5


@dataclass
class FailureTrigger:
    """Each method is named after the error that it leads to."""

    endpoint: Endpoint
    consumer: Consumer
    product: Callable[..., None]
    monkeypatch: pytest.MonkeyPatch

    def status_5xx(self) -> None:
        self.consumer.always = reply("500 Oops")

    def status_4xx(self) -> None:
        self.consumer.always = reply("404 Nothing")

    def status_410(self) -> None:
        self.consumer.always = reply("410 Gone")

    def redirect(self) -> None:
        self.consumer.always = reply("302 Found", b"", "Location: /other")

    def invalid_response(self) -> None:
        self.consumer.answer(b"SSH-2.0-OpenSSH_9.2\r\n", close=True)

    def reset(self) -> None:
        self.consumer.answer(b"", close=True)

    def timeout(self) -> None:
        overrides = {"connect_timeout": SECONDS_TO_TIME_OUT, "total_timeout": SECONDS_TO_TIME_OUT}
        Endpoint.objects.filter(pk=self.endpoint.pk).update(policy_overrides=overrides)
        self.consumer.server.behaviour = hangs

    def tls(self) -> None:
        self._move("hooks.customer.com", "elsewhere.customer.com")

    def connect(self) -> None:
        with socket.socket() as free:
            free.bind(("127.0.0.1", 0))
            port = int(free.getsockname()[1])
        self.product(EXTRA_PORTS=[port])
        self._move(str(self.consumer.server.port), str(port))

    def dns(self) -> None:
        def unknown(host: str, timeout: float) -> tuple[str, ...]:
            raise guard.ResolutionError("not_found")

        self.monkeypatch.setattr(guard, "look_up", unknown)
        self._move(f"hooks.customer.com:{self.consumer.server.port}", "gone.example.com")

    def ssrf_blocked(self) -> None:
        self.product(STATIC_HOSTS={"*.customer.com": ["10.0.0.1"]})

    def invalid_url(self) -> None:
        self._move("https://", "https://user:password@")

    def _move(self, old: str, new: str) -> None:
        """Change the URL without validation, to simulate a row from an older version."""
        url = self.endpoint.url.replace(old, new)
        rows = Endpoint.objects.filter(pk=self.endpoint.pk)
        rows.update(url=url, revision=self.endpoint.revision + 1)


KINDS = [name for name in vars(FailureTrigger) if not name.startswith("_")]
