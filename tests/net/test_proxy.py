"""The egress proxy receives validated addresses, and its failures do not count against endpoints."""

import socket
import threading
import time

import pytest

from tests.support.net.relaying import relay
from tests.support.net.sending import HOST, LONG_TIMEOUT, SHORT_TIMEOUT, request_to
from tests.support.net.servers import OK, Connection, answers, breaks, hangs, reply
from webhooks_app.exceptions import OutOfResources, ProxyUnavailable
from webhooks_app.net import proxy as proxies


@pytest.fixture(autouse=True)
def _forgotten(monkeypatch):
    """Clear the cached proxies, because a new proxy can reuse an earlier test's port."""
    proxies.get_proxy.cache_clear()
    monkeypatch.setattr(proxies, "PROBE_TIMEOUT_SECONDS", LONG_TIMEOUT)


@pytest.fixture
def through(serve, transport_to, authority):
    """Return a proxy, a receiver and a transport between them."""

    def start(behaviour, **options):
        receiver = serve(answers(OK), context=authority.context(HOST))
        proxy = serve(behaviour)
        url = options.pop("url", "http://127.0.0.1:{}").format(proxy.port)
        return proxy, receiver, transport_to(receiver, proxy=url, **options)

    return start


def test_proxy_receives_the_ip_address_and_the_tunnel_is_reused(through, monkeypatch):
    for name in ("no_proxy", "NO_PROXY"):
        monkeypatch.setenv(name, "*")
    proxy, receiver, transport = through(relay, url="http://me:s%40cret@127.0.0.1:{}")
    results = [transport.post(request_to(receiver)) for _ in range(3)]
    assert [(each.error, each.target_ip) for each in results] == [("", "127.0.0.1")] * 3
    [head] = [head for head, _ in proxy.requests if head.startswith(b"CONNECT")]
    assert f"CONNECT 127.0.0.1:{receiver.port} HTTP/1.1".encode() in head
    assert b"Proxy-Authorization: Basic bWU6c0BjcmV0" in head
    assert (receiver.connections, receiver.server_names) == (1, [HOST])
    assert b"s@cret" not in receiver.requests[0][0]


def test_blocked_address_is_not_sent_to_the_proxy(through, dns):
    proxy, receiver, transport = through(relay)
    dns.answers[HOST] = [("10.0.0.1",)]
    assert transport.post(request_to(receiver)).error == "ssrf_blocked"
    assert proxy.requests == []


@pytest.mark.parametrize(
    ("status", "expected"),
    [
        ("403 Forbidden", ("connect", "proxy_403")),
        ("502 Bad Gateway", ("connect", "proxy_502")),
        ("504 Gateway Timeout", ("connect", "proxy_504")),
    ],
)
def test_tunnel_errors_are_classified(through, status, expected):
    _, receiver, transport = through(answers(reply(status)))
    result = transport.post(request_to(receiver))
    assert (result.error, result.detail, result.http_status) == (*expected, None)


@pytest.mark.slow
@pytest.mark.parametrize(
    "behaviour",
    [answers(reply("407 Proxy Authentication Required")), breaks(), breaks(b"garbage\r\n\r\n"), hangs],
    ids=["wants a login", "hangs up", "speaks no HTTP", "is frozen"],
)
def test_proxy_failure_does_not_count_as_an_attempt(through, behaviour, monkeypatch):
    monkeypatch.setattr(proxies, "PROBE_TIMEOUT_SECONDS", 0.2)
    _, receiver, transport = through(behaviour)
    # The probe of a frozen proxy must time out well before the connection does.
    with pytest.raises(ProxyUnavailable):
        transport.post(request_to(receiver, connect_timeout=2 if behaviour is hangs else LONG_TIMEOUT))
    assert receiver.connections == 0


def test_proxy_refuses_the_connection(serve, transport_to):
    receiver = serve(answers(OK))
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        url = f"http://127.0.0.1:{closed.getsockname()[1]}"
        with pytest.raises(OutOfResources):
            transport_to(receiver, proxy=url).post(request_to(receiver))


@pytest.mark.slow
def test_unresponsive_receiver_is_distinguished_from_a_frozen_proxy(through):
    def behave(connection: Connection) -> None:
        connection.read()
        if connection.head.startswith(b"CONNECT"):
            connection.until_closed()
        connection.write(reply("400 Bad Request"))

    _, receiver, transport = through(behave)
    result = transport.post(request_to(receiver, connect_timeout=SHORT_TIMEOUT))
    assert (result.error, result.detail) == ("connect", "connect_timeout")


def test_probe_is_postponed_if_no_thread_can_start(monkeypatch: pytest.MonkeyPatch):
    def start(thread: threading.Thread) -> None:
        raise RuntimeError("can't start new thread")

    monkeypatch.setattr(proxies.Thread, "start", start)
    proxy = proxies.Proxy("http://127.0.0.1:1")
    proxy.schedule_probe()
    assert not proxy.is_unresponsive


def test_name_of_the_proxy_is_resolved_by_the_system(through, dns):
    _, receiver, transport = through(relay, url="http://localhost:{}")
    assert transport.post(request_to(receiver)).ok
    assert dns.asked == [HOST]


def test_lookup_of_the_proxy_has_a_deadline(monkeypatch):
    gate = threading.Event()
    monkeypatch.setattr(socket, "getaddrinfo", lambda *_, **__: gate.wait(LONG_TIMEOUT) and [])
    with pytest.raises(ProxyUnavailable):
        proxies.Proxy("http://silent:3128").connect(["127.0.0.1"], 443, until=time.monotonic() + 0.05)
    gate.set()


@pytest.mark.parametrize(("status", "count"), [("503 Service Unavailable", 4), ("403 Forbidden", 1)])
def test_each_address_is_tried_once_if_the_proxy_cannot_reach_it(through, dns, status, count):
    dns.answers[HOST] = [("::1", "127.0.0.1", "127.0.0.2", "127.0.0.3")]
    proxy, receiver, transport = through(answers(reply(status)))
    assert transport.post(request_to(receiver)).detail == f"proxy_{status[:3]}"
    targets = [head.split()[1] for head, _ in proxy.requests if head.startswith(b"CONNECT")]
    assert len(targets) == len(set(targets)) == count
    assert not any(target.startswith(b"[") for target in targets[:3]), "IPv6 comes last"


def test_any_address_of_the_preferred_family_can_be_first():
    addresses = ("::1", "127.0.0.1", "127.0.0.2")
    assert {proxies.order_addresses(addresses)[0] for _ in range(64)} == set(addresses[1:])
