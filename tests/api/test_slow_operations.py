"""Requests that wait for third-party hosts cannot exhaust the web server's threads."""

import http.client
import json
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest
from django.core.handlers.wsgi import WSGIHandler
from django.core.servers.basehttp import WSGIRequestHandler, WSGIServer
from django.db import connections
from django.utils import timezone

from tests.support.api import rows
from tests.support.api.client import ROOT, Api, check_problem
from tests.support.net.servers import Server, hangs
from tests.support.timeouts import TIMEOUT_SECONDS
from tests.support.waiting import wait_for
from webhooks_app.actions.access import quotas
from webhooks_app.models import Endpoint, IdempotencyRecord, RateBucket
from webhooks_app.net import guard

THREADS = 8
CALLS = 3 * THREADS


class Handler(WSGIRequestHandler):
    """A request handler that does not log."""

    def log_message(self, *args: Any) -> None:
        """Discard the message."""


class Web(WSGIServer):
    """A web server with a small thread pool, like Gunicorn."""

    request_queue_size = 2 * CALLS  # With the default of 10, the kernel drops simultaneous connections.

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), Handler)
        self.set_app(WSGIHandler())
        self._pool = ThreadPoolExecutor(THREADS)

    def process_request(self, request: Any, client_address: Any) -> None:
        self._pool.submit(self._work, request, client_address)

    def _work(self, request: Any, client_address: Any) -> None:
        try:
            self.finish_request(request, client_address)
        finally:
            self.shutdown_request(request)
            connections.close_all()

    def server_close(self) -> None:
        super().server_close()
        self._pool.shutdown()

    def ask(self, method: str, path: str, body: Any = None, *, key: str = "") -> int:
        """Send a request and return the response status."""
        headers = {"Host": "testserver", "Content-Type": "application/json", "Connection": "close"}
        connection = http.client.HTTPConnection("127.0.0.1", self.server_port, timeout=TIMEOUT_SECONDS)
        try:
            connection.request(method, ROOT + path, json.dumps(body or {}), {**headers, "Authorization": key})
            return connection.getresponse().status
        finally:
            connection.close()


@pytest.fixture
def web() -> Iterator[Web]:
    server = Web()
    thread = threading.Thread(target=server.serve_forever, kwargs={"poll_interval": 0.01}, daemon=True)
    thread.start()
    yield server
    server.shutdown()
    server.server_close()
    thread.join(TIMEOUT_SECONDS)


class Silence:
    """A receiver and a DNS server that accept requests but never respond."""

    def __init__(self) -> None:
        self.receiver = Server(hangs)
        self.over = threading.Event()
        self.asked = 0

    def addresses(self, host: str, timeout: float) -> tuple[str, ...]:
        self.asked += 1
        self.over.wait(TIMEOUT_SECONDS)
        return ("127.0.0.1",)

    @property
    def waiting(self) -> int:
        """The number of requests that are waiting for a response."""
        return self.asked + self.receiver.connections

    def end(self) -> None:
        self.over.set()
        self.receiver.close()


@pytest.fixture
def silence(settings: Any, monkeypatch: pytest.MonkeyPatch) -> Iterator[Silence]:
    silent = Silence()
    monkeypatch.setattr(guard, "look_up", silent.addresses)
    changes = {"REQUIRE_HTTPS": False, "EXTRA_PORTS": [silent.receiver.port]}
    settings.WEBHOOKS = {**settings.WEBHOOKS, **changes}
    yield silent
    silent.end()


def send_test(endpoint: Endpoint) -> tuple[str, str, Any]:
    return "POST", f"/webhooks/{endpoint.public_id}/test", {}


def create(endpoint: Endpoint) -> tuple[str, str, Any]:
    return "POST", "/webhooks", {"url": "https://hooks.slow-dns.com/", "events": ["*"]}


def move(endpoint: Endpoint) -> tuple[str, str, Any]:
    return "PATCH", f"/webhooks/{endpoint.public_id}", {"url": "https://hooks.slow-dns.com/"}


@pytest.mark.django_db(transaction=True)
@pytest.mark.long
@pytest.mark.parametrize(
    "request_of", [send_test, *(pytest.param(each, marks=pytest.mark.chaos) for each in (create, move))]
)
def test_server_stays_responsive_while_third_parties_hang(
    web: Web,
    silence: Silence,
    api: Callable[..., Api],
    request_of: Callable[[Endpoint], tuple[str, str, Any]],
) -> None:
    key = api("tenant:a").headers["HTTP_AUTHORIZATION"]
    endpoint = rows.endpoint("a", url=f"http://x.hooks.test:{silence.receiver.port}/")
    responses: list[int] = []
    assert web.ask("GET", "/openapi.json") == 200  # The first request takes seconds to build the document.
    with ThreadPoolExecutor(CALLS) as callers:
        calls = [
            callers.submit(lambda: responses.append(web.ask(*request_of(endpoint), key=key)))
            for _ in range(CALLS)
        ]
        wait_for(lambda: silence.waiting and silence.waiting + len(responses) >= THREADS)
        assert web.ask("GET", "/openapi.json") == 200
        assert silence.waiting > 0
        assert set(responses) <= {429}
        silence.end()
    assert [call.exception() for call in calls] == [None] * CALLS


@pytest.fixture
def spent(db: None) -> None:
    """Exhaust tenant a's waiting time budget."""
    RateBucket.objects.create(key="waiting:tenant:a", tokens=0, updated_at=timezone.now())


@pytest.mark.django_db
@pytest.mark.parametrize("request_of", [send_test, create, move])
def test_rejected_request_can_reuse_idempotency_key(
    mine: Api, spent: None, request_of: Callable[[Endpoint], tuple[str, str, Any]]
) -> None:
    method, path, body = request_of(rows.endpoint("a"))
    response = mine.send(method, path, body, HTTP_IDEMPOTENCY_KEY="k")
    assert (response.status_code, response.json()["code"]) == (429, "rate_limited")
    check_problem(response)
    assert response.json()["retryable"] is True
    assert response.json()["details"] == {"bucket": "waiting"}
    assert 1 <= int(response["Retry-After"]) <= quotas.WAIT_BUDGET.burst / quotas.WAIT_BUDGET.per_second
    assert not IdempotencyRecord.objects.exists()


@pytest.mark.django_db
def test_rejected_url_releases_key_despite_wait_charge(mine: Api) -> None:
    rejected = {"url": "https://x.hooks.test:9999/", "events": ["*"]}
    assert mine.post("/webhooks", rejected, HTTP_IDEMPOTENCY_KEY="k").status_code == 400
    assert RateBucket.objects.filter(key="waiting:tenant:a").exists()
    assert not IdempotencyRecord.objects.exists()
