"""Endpoints with real receivers on loopback."""

from collections.abc import Callable, Iterator
from typing import Any

import pytest

from tests.support.net.servers import Behaviour, Server
from tests.support.pipeline.factories import EndpointFactory
from webhooks_app.models import Endpoint

HOST = "hooks.customer.com"


@pytest.fixture
def serve(configure: Callable[..., None]) -> Iterator[Callable[..., Server]]:
    """Start receivers and allow endpoints to connect to them."""
    servers: list[Server] = []

    def start(behaviour: Behaviour) -> Server:
        servers.append(Server(behaviour))
        configure(
            REQUIRE_HTTPS=False,
            STATIC_HOSTS={HOST: ["127.0.0.1"]},
            ALLOW_NETWORKS=["127.0.0.0/8"],
            EXTRA_PORTS=[server.port for server in servers],
        )
        return servers[-1]

    yield start
    for server in servers:
        server.close()


def endpoint_at(server: Server, **values: Any) -> Endpoint:
    return EndpointFactory(url=f"http://{HOST}:{server.port}/hook?x=1", **values)
