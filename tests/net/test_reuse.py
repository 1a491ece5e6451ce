"""Connections are reused unless they are stale, have trailing data or belong to another process."""

import errno
import gc
import os
import threading
import time
import tracemalloc
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from types import SimpleNamespace

import pytest

from tests.support.forking import run_in_child
from tests.support.net.sending import HOST, LOOPBACK, SHORT_TIMEOUT, only_curl, only_requests, request_to
from tests.support.net.servers import OK, Connection, answers, answers_once, breaks, reply
from tests.support.timeouts import TIMEOUT_SECONDS
from webhooks_app.core.addresses.ssrf import Rules
from webhooks_app.core.states import AttemptResult
from webhooks_app.exceptions import OutOfResources
from webhooks_app.net import connections, guard, sockets, transfer
from webhooks_app.net.connections import GuardedAdapter
from webhooks_app.net.curl import Loop
from webhooks_app.net.request import NetOptions
from webhooks_app.net.transport import build_transport

ROUNDS = 20


def test_libcurl_does_not_retry_automatically(serve):
    """By default, libcurl retries on every idle connection, so a receiver could get the event many times."""
    together = threading.Barrier(5)

    def behave(connection: Connection) -> None:
        connection.read()
        with suppress(threading.BrokenBarrierError):
            together.wait(TIMEOUT_SECONDS)
            connection.write(OK)
            connection.read()

    server = serve(behave)
    rules = Rules(schemes=("http",), ports=(server.port,), allow_networks=LOOPBACK)
    loop, ended = Loop(NetOptions(rules=rules)), list[AttemptResult]()

    def send(count: int) -> None:
        for _ in range(count):
            loop.start(request_to(server), ended.append)
        while loop.open:
            loop.run(1.0)

    send(5)
    assert (server.connections, len(server.requests)) == (5, 5)
    together.abort()
    send(1)
    loop.close()
    assert ended[-1].error == "reset"
    assert len(server.requests) == 7, "one attempt is repeated once, on a new connection"


class TestStale:
    def test_closed_while_idle(self, serve, transport_to):
        server = serve(answers_once(OK))
        transport = transport_to(server)
        assert all(transport.post(request_to(server)).ok for _ in range(ROUNDS))
        assert len(server.requests) == ROUNDS

    @pytest.mark.parametrize("tls", [False, True])
    @pytest.mark.parametrize("reset", [False, True])
    def test_closed_on_the_next_request(self, serve, transport_to, authority, tls, reset):
        """The receiver closes the connection while the request is in transit."""

        def behave(connection: Connection) -> None:
            connection.read()
            connection.write(OK)
            connection.socket.recv(1)
            if reset:
                connection.reset()

        server = serve(behave, context=authority.context(HOST) if tls else None)
        transport = transport_to(server)
        assert all(transport.post(request_to(server)).ok for _ in range(ROUNDS))
        assert (server.connections, len(server.requests)) == (ROUNDS, ROUNDS)

    def test_replaced_by_a_new_connection_not_by_another_stale_one(self, serve, transport_to):
        together = threading.Barrier(2)

        def behave(connection: Connection) -> None:
            connection.read()
            if connection.server.connections <= 2:
                together.wait(TIMEOUT_SECONDS)
            connection.write(OK)
            connection.read()

        server = serve(behave)
        transport = transport_to(server)
        with ThreadPoolExecutor(2) as pool:
            assert all(pool.map(lambda _: transport.post(request_to(server)).ok, range(2)))
        assert server.connections == 2
        assert transport.post(request_to(server)).ok
        assert server.connections == 3

    @only_requests
    def test_retry_does_not_use_an_idle_connection(self, serve, transport_to):
        server = serve(answers(OK))
        transport = transport_to(server)
        request = request_to(server)
        assert transport.post(request).ok
        kept = transport._adapter.get()._pools.get_pool(transport._get_target(request.url)).pool.get()
        budget = sockets.Budget(request, NetOptions())
        token = sockets.current_budget.set(budget)
        try:
            assert kept.is_connected
            budget.reset_for_retry()
            assert not kept.is_connected
        finally:
            sockets.current_budget.reset(token)
            kept.close()

    def test_replaced_only_once(self, serve, transport_to):
        seen = []

        def behave(connection: Connection) -> None:
            connection.read()
            seen.append(connection)
            if len(seen) == 1:
                connection.write(OK)
                connection.read()

        server = serve(behave)
        transport = transport_to(server)
        assert transport.post(request_to(server)).ok
        result = transport.post(request_to(server))
        assert (result.error, result.detail) == ("reset", "closed")
        assert server.connections == 2

    def test_not_replaced_after_the_response_has_started(self, serve, transport_to):
        def behave(connection: Connection) -> None:
            connection.read()
            connection.write(OK)
            connection.read()
            connection.write(b"HTTP/1.1 200 OK\r\nX-A:")
            connection.reset()

        server = serve(behave)
        transport = transport_to(server)
        assert transport.post(request_to(server)).ok
        assert transport.post(request_to(server)).detail == "body_reset"
        assert server.connections == 1

    def test_a_fresh_connection_is_not_replaced(self, serve, transport_to):
        server = serve(breaks())
        assert transport_to(server).post(request_to(server)).error == "reset"
        assert server.connections == 1

    @pytest.mark.slow
    def test_not_replaced_after_a_timeout(self, serve, transport_to):
        server = serve(answers(OK, b""))
        transport = transport_to(server)
        assert transport.post(request_to(server)).ok
        assert transport.post(request_to(server, total_timeout=SHORT_TIMEOUT)).error == "timeout"
        assert server.connections == 1


class TestTrailingData:
    @pytest.mark.parametrize("extra", [b"HTTP/1.1 500 Smuggled\r\nContent-Length: 0\r\n\r\n", b"x"])
    def test_data_in_the_same_packet(self, serve, transport_to, extra):
        server = serve(answers(OK + extra))
        transport = transport_to(server)
        for _ in range(3):
            result = transport.post(request_to(server))
            assert (result.http_status, result.body) == (200, b"ok"), result
        assert server.connections == 3

    def test_delayed_trailing_bytes(self, serve, transport_to):
        more, sent = threading.Event(), threading.Event()

        def behave(connection: Connection) -> None:
            connection.read()
            connection.write(OK)
            if connection.server.connections == 1:
                more.wait(TIMEOUT_SECONDS)
                connection.write(b"HTTP/1.1 500 Smuggled\r\nContent-Length: 0\r\n\r\n")
                sent.set()
            connection.until_closed()

        server = serve(behave)
        transport = transport_to(server)
        assert transport.post(request_to(server)).ok
        more.set()
        assert sent.wait(TIMEOUT_SECONDS)
        assert transport.post(request_to(server)).ok
        assert server.connections == 2

    def test_body_of_a_204(self, serve, transport_to):
        server = serve(answers(reply("204 No Content", b"surprise")))
        transport = transport_to(server)
        for _ in range(2):
            assert transport.post(request_to(server)).body == b""
        assert server.connections == 2


class TestBounds:
    def test_old_connections_are_not_used_again(self, serve, transport_to):
        server = serve(answers(OK))
        transport = transport_to(server, conn_max_age=0.0)
        for _ in range(3):
            assert transport.post(request_to(server)).ok
        assert server.connections == 3

    @only_requests
    def test_connections_from_a_traffic_peak_are_closed(self, serve, transport_to, monkeypatch):
        """The pool is LIFO, so older connections would otherwise stay open indefinitely."""
        together, closed = threading.Barrier(3), threading.Semaphore(0)

        def behave(connection: Connection) -> None:
            try:
                while True:
                    connection.read()
                    if len(connection.server.requests) <= 3:
                        together.wait(TIMEOUT_SECONDS)
                    connection.write(OK)
            finally:
                closed.release()

        server = serve(behave)
        transport = transport_to(server)
        with ThreadPoolExecutor(3) as pool:
            assert all(pool.map(lambda _: transport.post(request_to(server)).ok, range(3)))
        monkeypatch.setattr(connections, "monotonic", lambda: time.monotonic() + 100)
        assert all(transport.post(request_to(server)).ok for _ in range(3))
        assert server.connections == 4
        assert all(closed.acquire(timeout=TIMEOUT_SECONDS) for _ in range(3))

    def test_connection_close_is_honored(self, serve, transport_to):
        server = serve(answers(reply("200 OK", b"ok", "Connection: close")))
        transport = transport_to(server)
        for _ in range(2):
            assert transport.post(request_to(server)).ok
        assert server.connections == 2

    @only_requests
    def test_least_recently_used_host_is_evicted(self, serve, transport_to, dns):
        server = serve(answers(OK))
        transport = transport_to(server, pools=2)
        for name in ("a.de", "b.de", "c.de", "a.de"):
            dns.answers[name] = [("127.0.0.1",)]
            assert transport.post(request_to(server, url=f"http://{name}:{server.port}/")).ok
        assert server.connections == 4
        assert len(transport._adapter.get().poolmanager.pools) == 2

    @only_requests
    def test_unused_hosts_are_dropped(self, serve, transport_to, dns, monkeypatch):
        monkeypatch.setattr(connections, "_EVICTION_INTERVAL_SECONDS", 0.0)
        dns.answers["other.de"] = [("127.0.0.1",)]
        closed = threading.Event()

        def behave(connection: Connection) -> None:
            connection.read()
            connection.write(OK)
            connection.until_closed()
            closed.set()

        server = serve(behave)
        transport = transport_to(server)
        assert transport.post(request_to(server)).ok
        assert not closed.is_set()
        monkeypatch.setattr(connections, "monotonic", lambda: time.monotonic() + 100)
        transport.post(request_to(server, url=f"http://other.de:{server.port}/"))
        gc.collect()
        assert closed.wait(TIMEOUT_SECONDS)
        assert len(transport._adapter.get().poolmanager.pools) == 1

    def test_host_can_be_added_during_an_eviction(self):
        """A garbage collection can let another thread run between any two allocations."""
        options = NetOptions()
        pools = connections.GuardedPools(options)
        added = []

        def add_host(*_):
            added.append(key := ("https", f"h{len(added)}.customer.com", 443, None))
            pools._last_used_at[key] = time.monotonic()

        for _ in range(5_000):
            add_host()
        gc.callbacks.append(add_host)
        try:
            assert pools.get_pool(guard.validate_url(f"https://{HOST}/", options)).host == HOST
        finally:
            gc.callbacks.remove(add_host)

    def test_close(self, serve, transport_to):
        closed = threading.Event()

        def behave(connection: Connection) -> None:
            connection.read()
            connection.write(OK)
            connection.until_closed()
            closed.set()

        server = serve(behave)
        transport = transport_to(server)
        assert transport.post(request_to(server)).ok
        transport.close()
        gc.collect()
        assert closed.wait(TIMEOUT_SECONDS)
        assert transport.post(request_to(server)).ok

    @only_requests
    def test_guarded_connections_do_not_work_outside_an_attempt(self, serve, transport_to):
        server = serve(answers(OK))
        transport = transport_to(server)
        pool = transport._adapter.get()._pools.get_pool(transport._get_target(request_to(server).url))
        with pytest.raises(RuntimeError, match="only during a delivery attempt"):
            pool.urlopen("POST", "/", retries=False)
        assert server.connections == 0

    @only_requests
    def test_an_unguarded_socket_is_not_written_to(self, serve, transport_to, monkeypatch):
        import socket

        from webhooks_app.net.connections import GuardedConnection

        server = serve(answers(OK))
        plain = socket.create_connection(("127.0.0.1", server.port))
        monkeypatch.setattr(GuardedConnection, "_new_conn", lambda self: plain)
        with pytest.raises(RuntimeError, match="bypasses the address guard"):
            transport_to(server).post(request_to(server))
        assert server.requests == []


def test_transport_is_thread_safe(serve, transport_to):
    def echo(connection: Connection) -> None:
        while True:
            connection.write(reply(body=connection.read()))

    server = serve(echo)
    transport = transport_to(server, per_host=4)

    def work(number: int) -> bool:
        bodies = [f"{number}-{n}".encode() for n in range(20)]
        return all(transport.post(request_to(server, body=body)).body == body for body in bodies)

    with ThreadPoolExecutor(12) as pool:
        assert all(pool.map(work, range(12)))


@pytest.mark.filterwarnings("ignore:This process.*fork:DeprecationWarning")
@only_requests
def test_descriptor_exhaustion_closes_idle_connections(serve, transport_to, monkeypatch):
    server, other = serve(answers(OK)), serve(answers(OK))
    transport = transport_to(server, other)
    assert transport.post(request_to(server)).ok

    def refuse(*_):
        raise OSError(errno.EMFILE, "too many open files")

    with monkeypatch.context() as patch:
        patch.setattr(sockets, "GuardedSocket", refuse)
        with pytest.raises(OutOfResources):
            transport.post(request_to(other))
    assert transport.post(request_to(server)).ok
    assert server.connections == 2


@only_curl
def test_hosts_without_connections_are_evicted(serve, transport_to, dns):
    """The cache keys contain certificates and private keys, and a busy loop never resets the cache."""
    server = serve(answers(reply("200 OK", b"", "Connection: close")))
    transport = transport_to(server)
    for number in range(20):
        name = f"h{number}.customer.com"
        dns.answers[name] = [("127.0.0.1",)]
        assert transport.post(request_to(server, url=f"http://{name}:{server.port}/")).ok
    assert len(transport._get_loop()._hosts) <= 1


@only_curl
def test_descriptor_exhaustion_with_libcurl(serve, transport_to, monkeypatch):
    server = serve(answers(OK))
    transport = transport_to(server)

    def refuse(*_):
        raise OSError(errno.EMFILE, "too many open files")

    with monkeypatch.context() as patch:
        patch.setattr(transfer, "socket", SimpleNamespace(socket=refuse))
        with pytest.raises(OutOfResources):
            transport.post(request_to(server))
    assert transport.post(request_to(server)).ok


def test_a_fork_leaves_the_tls_sessions_of_other_threads_intact(serve, transport_to, authority):
    server = serve(answers(OK), context=authority.context(HOST))
    transport = transport_to(server)
    with ThreadPoolExecutor(1) as thread:
        assert thread.submit(transport.post, request_to(server)).result().ok
        run_in_child(gc.collect)
        assert thread.submit(transport.post, request_to(server)).result().ok
        thread.submit(transport.close).result()
    assert server.connections == 1


def test_a_fork_shares_no_connection(serve, transport_to, authority):
    server = serve(answers(OK), context=authority.context(HOST))
    transport = transport_to(server)
    assert transport.post(request_to(server)).ok
    reader, writer = os.pipe()
    child = os.fork()
    if child == 0:
        results = [transport.post(request_to(server)) for _ in range(3)]
        os.write(writer, b"y" if all(result.ok for result in results) else b"n")
        os._exit(0)
    os.close(writer)
    assert all(transport.post(request_to(server)).ok for _ in range(3))
    with os.fdopen(reader, "rb") as pipe:
        assert pipe.read() == b"y"
    os.waitpid(child, 0)
    assert server.connections == 2


@pytest.mark.parametrize("module", ["gevent._socket3", "eventlet.greenio.base"])
def test_greenlet_sockets_are_rejected(monkeypatch, module):
    monkeypatch.setattr("socket.socket", type("socket", (), {"__module__": module}))
    with pytest.raises(RuntimeError, match="prefork or threads"):
        build_transport(NetOptions())


@only_requests
def test_an_adapter_sends_only_checked_targets(transport_to):
    import requests

    adapter: GuardedAdapter = transport_to(80)._adapter.get()
    plain = requests.Request("POST", f"http://{HOST}/").prepare()
    with pytest.raises(TypeError, match="must pass SSRF validation"):
        adapter.send(plain)
    with pytest.raises(TypeError, match="must pass SSRF validation"):
        adapter.request_url(plain, {})
    with pytest.raises(TypeError, match="proxies"):
        adapter.proxy_manager_for("http://127.0.0.1:1")


@pytest.mark.slow
def test_memory_stays_flat_over_many_requests(serve, transport_to):
    server = serve(answers(reply(body=b"x" * 2000)))
    server.requests = _Forgetful()
    transport = transport_to(server)

    def size_after(requests: int) -> int:
        for _ in range(requests):
            assert transport.post(request_to(server)).ok
        gc.collect()
        return tracemalloc.get_traced_memory()[0]

    tracemalloc.start()
    try:
        warm = size_after(50)
        assert size_after(300) - warm < 20_000
    finally:
        tracemalloc.stop()


class _Forgetful(list):
    """Record nothing, so that the server's memory use stays constant."""

    def append(self, item: object) -> None:
        pass
