"""Request helpers for the transport tests."""

from typing import Any

import pytest

from webhooks_app.net.request import Request

from .servers import Server

# For tests of the `requests` transport's internals or its CPU limits.
only_requests = pytest.mark.parametrize("transport_to", ["requests"], indirect=True)
only_curl = pytest.mark.parametrize("transport_to", ["curl"], indirect=True)

HOST = "hooks.customer.com"
LOOPBACK = ("127.0.0.0/8", "::1/128")
HEADERS = (("Content-Type", "application/json"), ("webhook-id", "evt_1"))
# A passing test never reaches the long timeout, which is the default. The short one is for tests that expect
# a timeout, and leaves a busy machine time for the steps before the one that hangs.
LONG_TIMEOUT = 30.0
SHORT_TIMEOUT = 1.0


def request_to(server: Server | int, path: str = "/in", **changes: Any) -> Request:
    """A request to HOST at the server's port."""
    port = server if isinstance(server, int) else server.port
    scheme = "https" if isinstance(server, Server) and server.context is not None else "http"
    values: dict[str, Any] = {
        "url": f"{scheme}://{HOST}:{port}{path}",
        "headers": HEADERS,
        "body": b'{"a":1}',
        "connect_timeout": LONG_TIMEOUT,
        "total_timeout": LONG_TIMEOUT,
        "reply_bytes": 4096,
    }
    return Request(**values | changes)
