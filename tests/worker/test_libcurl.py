"""The worker with the libcurl transport, which runs real connections in the worker's event loop."""

import asyncio
import threading
from collections.abc import Callable, Iterator

import pytest

from tests.support.actions.builders import make_endpoint
from tests.support.brokers.fake_kms import Kms
from tests.support.pipeline.driving import check_invariants, committed
from tests.support.pipeline.factories import EndpointFactory, emit_for
from tests.support.timeouts import TIMEOUT_SECONDS
from webhooks_app.models import Attempt, Delivery
from webhooks_app.worker import loop
from webhooks_app.worker.loop import Worker

pytestmark = [committed, pytest.mark.pg]

ENDPOINTS, EVENTS_PER_ENDPOINT = 50, 20
RESPONSE = b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n"


class Slow(asyncio.Protocol):
    """A receiver that responds only after the test releases it."""

    waiting: set[asyncio.Transport]
    is_open = False

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport, self.request = transport, b""

    def data_received(self, data: bytes) -> None:
        self.request += data
        if self.request.endswith(b"}"):
            self.request = b""
            Slow.waiting.add(self.transport)  # type: ignore[arg-type]
            if Slow.is_open:
                respond_to_all()


def respond_to_all() -> None:
    Slow.is_open = True
    while Slow.waiting:
        Slow.waiting.pop().write(RESPONSE)


@pytest.fixture
def slow(configure: Callable[..., None]) -> Iterator[tuple[int, Callable[[], None]]]:
    """Provide a receiver's port and the means to release its responses."""
    Slow.waiting, Slow.is_open = set(), False
    events = asyncio.new_event_loop()
    server = events.run_until_complete(events.create_server(Slow, "127.0.0.1", 0, backlog=2_048))
    port = server.sockets[0].getsockname()[1]
    thread = threading.Thread(target=events.run_forever, daemon=True)
    thread.start()
    configure(
        TRANSPORT="curl",
        TESTING=True,
        REQUIRE_HTTPS=False,
        EXTRA_PORTS=[port],
        STATIC_HOSTS={"*.test": ["127.0.0.1"]},
        ALLOW_NETWORKS=["127.0.0.0/8"],
    )
    yield port, lambda: events.call_soon_threadsafe(respond_to_all)
    events.call_soon_threadsafe(events.stop)
    thread.join(TIMEOUT_SECONDS)
    server.close()
    events.run_until_complete(asyncio.sleep(0))
    events.close()


def test_stalled_key_service_does_not_delay_other_endpoints(
    slow, worker, until, configure, monkeypatch
) -> None:
    port, response = slow
    response()
    called, resume, sign = threading.Event(), threading.Event(), Kms.sign
    monkeypatch.setattr(Kms, "sign", lambda *args: (called.set(), resume.wait(), sign(*args))[-1])
    configure(KEY_SERVICE=f"{Kms.__module__}.Kms")
    emit_for(make_endpoint(url=f"http://signed.test:{port}/in", signing=["rfc9421-es256"]))
    delivered = Delivery.objects.filter(state="delivered")
    worker()
    try:
        until(called.is_set)
        emit_for(EndpointFactory(url=f"http://other.test:{port}/in"))
        until(delivered.exists)
    finally:
        resume.set()
    until(lambda: delivered.count() == 2)


@pytest.mark.slow
def test_warm_shutdown_finishes_thousand_open_requests_without_duplicates(
    slow: tuple[int, Callable[[], None]], worker: Callable[[], Worker], until: Callable[..., None]
) -> None:
    port, response = slow
    for number in range(ENDPOINTS):
        url = f"http://r{number}.test:{port}/in"
        emit_for(EndpointFactory(url=url, state__window=EVENTS_PER_ENDPOINT), EVENTS_PER_ENDPOINT)
    threads = threading.active_count()
    worker()
    until(lambda: len(Slow.waiting) == ENDPOINTS * EVENTS_PER_ENDPOINT)
    assert threading.active_count() < threads + 10
    threading.Timer(0.2, response).start()
    assert loop.shut_down(TIMEOUT_SECONDS)
    assert Delivery.objects.filter(state="delivered", attempts=1).count() == ENDPOINTS * EVENTS_PER_ENDPOINT
    assert Attempt.objects.count() == ENDPOINTS * EVENTS_PER_ENDPOINT
    check_invariants()
