"""A burst to a known HTTP/2 host shares a handshake, but does not depend on it."""

import itertools
import threading
import time
from contextlib import closing

import pytest

from tests.support.net.http2 import speaks_http2
from tests.support.net.sending import HOST, LOOPBACK, request_to
from tests.support.net.servers import OK, answers_once
from webhooks_app.core.addresses.ssrf import Rules
from webhooks_app.net import curl
from webhooks_app.net.request import NetOptions

BURST = 20


@pytest.fixture
def server(serve, authority):
    context = authority.context(HOST)
    context.set_alpn_protocols(["h2", "http/1.1"])

    def respond(h2, stream_id, request):
        h2.send_headers(stream_id, [(":status", "200")], end_stream=True)

    return serve(speaks_http2(respond), context=context)


@pytest.fixture
def send_burst(server, authority, monkeypatch):
    """Return a function that sends a burst without open connections, after a first response over HTTP/2."""
    monkeypatch.setattr(curl, "CA_CACHE_SECONDS", 0)  # An idle loop closes its connections.
    rules = Rules(schemes=("https",), ports=(server.port,), allow_networks=LOOPBACK)

    def send(count=BURST, **options):
        results = []
        for _ in range(count):
            loop.start(request_to(server, **options), results.append)
        while loop.open:
            loop.run(1.0)
        return sum(result.ok for result in results)

    with closing(curl.Loop(NetOptions(rules=rules, ca_bundle=str(authority.bundle)))) as loop:
        assert send(1, total_timeout=300) == 1  # For this timeout, even a busy machine responds quickly.
        server.connections = 0
        server.requests.clear()
        yield send


def test_burst_needs_one_connection(server, send_burst):
    assert (send_burst(), len(server.requests), server.connections) == (BURST, BURST, 1)


@pytest.mark.parametrize(("seconds", "status"), [(0.3, "200"), (0, "503")])
def test_burst_can_reach_each_server_of_a_slow_host(server, send_burst, seconds, status):
    """A TCP load balancer chooses a server for each connection. A quick rejection does not prove speed."""
    respond_quickly = server.behaviour

    def respond(h2, stream_id, request):
        time.sleep(seconds)
        h2.send_headers(stream_id, [(":status", status)], end_stream=True)

    server.behaviour = speaks_http2(respond)
    send_burst(1, total_timeout=15)
    server.behaviour = respond_quickly
    server.connections = 0
    assert (send_burst(4, total_timeout=300), server.connections) == (4, 4)
    assert (send_burst(4), server.connections) == (4, 5)


def test_request_with_a_short_timeout_does_not_wait(server, send_burst):
    assert (send_burst(3, connect_timeout=9, total_timeout=9), server.connections) == (3, 3)


def test_large_uploads_do_not_share_one_flow_control_window(server, send_burst):
    assert (send_burst(6, body=bytes(250_000)), server.connections) == (6, 5)


@pytest.mark.long
def test_hanging_handshake_fails_only_its_own_request(server, send_burst):
    numbers = itertools.count()

    def hang_once(*_):
        if next(numbers) == 0:
            server.stopping.wait()

    server.context.sni_callback = hang_once
    assert (send_burst(connect_timeout=4), len(server.requests)) == (BURST - 1, BURST - 1)


@pytest.mark.long
def test_host_that_returns_to_http1_gets_concurrent_handshakes(server, send_burst, monkeypatch):
    numbers = itertools.count()
    all_others = threading.Barrier(BURST - 1)

    def wait_for_the_others(*_):
        if next(numbers) > 0:
            all_others.wait(20)

    server.context.set_alpn_protocols(["http/1.1"])
    server.context.sni_callback = wait_for_the_others
    server.behaviour = answers_once(OK)
    assert (send_burst(), len(server.requests)) == (BURST, BURST)
    monkeypatch.setattr(curl, "MAX_HANDSHAKE_WAIT_SECONDS", 60)
    assert send_burst(BURST - 1, connect_timeout=60, total_timeout=300) == BURST - 1
