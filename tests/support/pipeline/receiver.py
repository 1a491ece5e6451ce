"""A fake transport that returns scripted responses without using the network."""

import threading
from collections import deque
from collections.abc import Callable
from typing import Any

from webhooks_app.core.retries.retry import get_status_error
from webhooks_app.core.states import AttemptResult
from webhooks_app.models import Endpoint
from webhooks_app.net.request import Request

Answer = AttemptResult | Callable[[Request], AttemptResult]


def reply(status: int = 200, *, duration_ms: int = 5, body: bytes = b"", **headers: str) -> AttemptResult:
    """Return the result for an HTTP response. `retry_after="5"` sets the Retry-After header."""
    rows = tuple((name.replace("_", "-"), value) for name, value in headers.items())
    return AttemptResult(
        error=get_status_error(status),
        http_status=status,
        duration_ms=duration_ms,
        target_ip="127.0.0.1",
        headers=rows,
        body=body,
    )


OK = reply(200)
TIMEOUT = AttemptResult(error="timeout", duration_ms=15_000)


class Receiver:
    """Records requests and returns the URL's next scripted response, its default response, or 200."""

    def __init__(self) -> None:
        self.requests: list[Request] = []
        self._lock = threading.Lock()
        self._scripts: dict[str, deque[Answer]] = {}
        self._always: dict[str, Answer] = {}

    def script(self, endpoint: Endpoint, *answers: Answer) -> None:
        """Queue responses for the endpoint's next requests."""
        self._scripts.setdefault(endpoint.url, deque()).extend(answers)

    def always(self, endpoint: Endpoint, response: Answer) -> None:
        """Set the response to use when none is queued."""
        self._always[endpoint.url] = response

    def post(self, request: Request) -> AttemptResult:
        """Implement the transport interface."""
        with self._lock:
            self.requests.append(request)
            script = self._scripts.get(request.url)
            response = script.popleft() if script else self._always.get(request.url, OK)
        return response if isinstance(response, AttemptResult) else response(request)

    def close(self) -> None:
        """Implement the transport interface."""

    def to(self, endpoint: Endpoint) -> list[Request]:
        """Return the requests that went to an endpoint's URL."""
        return [request for request in self.requests if request.url == endpoint.url]

    def ids(self, endpoint: Endpoint | None = None) -> list[str]:
        """Return the webhook-id of each request in order, optionally for only one endpoint."""
        requests = self.requests if endpoint is None else self.to(endpoint)
        return [headers_of(request)["webhook-id"] for request in requests]


def headers_of(request: Any) -> dict[str, str]:
    """Return a request's headers with names in lower case."""
    return {name.lower(): value for name, value in request.headers}
