"""Fixtures for loopback servers, a fake DNS resolver and transports."""

from collections.abc import Callable, Iterator
from concurrent.futures import Future
from typing import Any

import pytest

from tests.support.interruptions import ignore_interruptions
from webhooks_app.core.addresses.ssrf import Rules
from webhooks_app.net import guard
from webhooks_app.net.curl_transport import CurlTransport
from webhooks_app.net.guard import LookupResult
from webhooks_app.net.http import HttpTransport
from webhooks_app.net.request import NetOptions
from webhooks_app.net.transport import build_transport

from .sending import HOST, LONG_TIMEOUT, LOOPBACK
from .servers import Authority, Behaviour, Server

__all__ = ["ignore_interruptions"]

Transport = HttpTransport | CurlTransport


class FakeDns:
    """A fake resolver that records lookups and returns each name's results in order, repeating the last."""

    def __init__(self) -> None:
        self.answers: dict[str, list[tuple[str, ...]]] = {HOST: [("127.0.0.1",)]}
        self.asked: list[str] = []

    def __call__(self, host: str, timeout: float) -> tuple[str, ...]:
        self.asked.append(host)
        left = self.answers[host]
        return left.pop(0) if len(left) > 1 else left[0]

    def question(self, host: str, options: NetOptions) -> Future[LookupResult]:
        """Resolve a name through the non-blocking interface."""
        known, found = guard.get_static_addresses(host, options.static_hosts), Future[LookupResult]()
        try:
            found.set_result(LookupResult(self(host, 0) if known is None else known))
        except guard.ResolutionError as error:
            found.set_result(LookupResult(failure=error.detail))
        return found


@pytest.fixture(autouse=True)
def dns(monkeypatch: pytest.MonkeyPatch) -> FakeDns:
    """Replace the DNS resolver."""
    fake = FakeDns()
    monkeypatch.setattr(guard, "look_up", fake)
    monkeypatch.setattr(guard, "start_lookup", fake.question)
    return fake


@pytest.fixture
def serve() -> Iterator[Callable[..., Server]]:
    """Start servers that are closed after the test."""
    servers: list[Server] = []

    def start(behaviour: Behaviour, **kwargs: Any) -> Server:
        servers.append(Server(behaviour, **kwargs))
        return servers[-1]

    yield start
    for server in servers:
        server.close()


@pytest.fixture(scope="session")
def authority(tmp_path_factory: pytest.TempPathFactory) -> Authority:
    """The certificate authority that the test transports trust."""
    return Authority(tmp_path_factory.mktemp("ca"))


@pytest.fixture(params=["requests", "curl"])
def transport_to(authority: Authority, request: Any) -> Iterator[Callable[..., Transport]]:
    """Build transports for the ports of some servers; loopback is allowed."""
    transports: list[Transport] = []

    def build(*ports: Server | int, **options: Any) -> Transport:
        numbers = tuple(port if isinstance(port, int) else port.port for port in ports)
        rules = Rules(schemes=("http", "https"), ports=numbers, allow_networks=LOOPBACK)
        values: dict[str, Any] = {
            "rules": rules,
            "ca_bundle": str(authority.bundle),
            "body_timeout": LONG_TIMEOUT,
        }
        instance = {"requests": build_transport, "curl": CurlTransport}[request.param]
        transport = instance(NetOptions(**values | options))
        transports.append(transport)
        return transport

    yield build
    for transport in transports:
        transport.close()
