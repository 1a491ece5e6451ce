"""With HTTP/2, libcurl multiplexes requests on one connection and the same limits apply."""

import socket
import ssl
import sys
import threading
from contextlib import closing
from functools import partial

import pytest
from h2.errors import ErrorCodes
from h2.settings import SettingCodes

from tests.support.net.http2 import speaks_http2
from tests.support.net.sending import HOST, LONG_TIMEOUT, LOOPBACK, SHORT_TIMEOUT, only_curl, request_to
from tests.support.net.servers import OK, answers, breaks, hangs, reply
from webhooks_app.core.addresses.ssrf import Rules
from webhooks_app.core.states import AttemptResult
from webhooks_app.net import curl, hosts
from webhooks_app.net.curl import Loop
from webhooks_app.net.request import NetOptions

HEADERS = [(":status", "200"), ("x-version", "2")]


def echo(h2, stream_id, request) -> None:
    h2.send_headers(stream_id, HEADERS)
    h2.send_data(stream_id, request[1], end_stream=True)


@pytest.fixture
def http2(serve, authority):
    """Start a receiver that offers HTTP/2."""

    def start(response):
        context: ssl.SSLContext = authority.context(HOST)
        context.set_alpn_protocols(["h2", "http/1.1"])
        return serve(speaks_http2(response), context=context)

    return start


@pytest.fixture
def one_group(monkeypatch):
    """Make a few concurrent requests share a connection, as eight times as many would."""
    monkeypatch.setattr(hosts, "GROUP_COUNT", 1)


@only_curl
def test_a_request_is_the_same_over_http2(http2, transport_to):
    server = http2(echo)
    result = transport_to(server).post(request_to(server, body=b"event"))
    assert (result.http_status, result.body, result.header("x-version")) == (200, b"event", "2")
    headers, _ = server.requests[0]
    assert (headers[":method"], headers[":authority"]) == ("POST", f"{HOST}:{server.port}")
    assert headers["webhook-id"] == "evt_1"


@pytest.mark.usefixtures("one_group")
def test_many_requests_share_a_connection(http2, authority):
    server = http2(echo)
    rules = Rules(schemes=("https",), ports=(server.port,), allow_networks=LOOPBACK)
    loop, ended = Loop(NetOptions(rules=rules, ca_bundle=str(authority.bundle))), list[AttemptResult]()
    for count in (1, 30):
        for number in range(count):
            loop.start(request_to(server, body=str(number).encode()), ended.append)
        while loop.open:
            loop.run(1.0)
    loop.close()
    assert sorted(int(each.body) for each in ended) == sorted([0, *range(30)])
    assert server.connections == 1


@pytest.mark.usefixtures("one_group")
def test_busy_connection_does_not_hit_the_event_limit(http2, authority, monkeypatch):
    monkeypatch.setattr(curl, "MAX_SOCKET_EVENTS", 40)
    server = http2(echo)
    rules = Rules(schemes=("https",), ports=(server.port,), allow_networks=LOOPBACK)
    loop, ended = Loop(NetOptions(rules=rules, ca_bundle=str(authority.bundle))), list[AttemptResult]()
    started = 0
    while len(ended) < 200:
        while started < 200 and loop.open < 3:  # The connection is never idle.
            loop.start(request_to(server), ended.append)
            started += 1
        loop.run(1.0)
    loop.close()
    assert {each.error for each in ended} == {""}


@only_curl
@pytest.mark.parametrize(
    ("response", "error"),
    [
        (lambda h2, stream, _: h2.reset_stream(stream), "reset"),
        (lambda h2, stream, _: h2.close_connection(), "reset"),
        (lambda h2, stream, _: h2.send_headers(stream, HEADERS), ""),
        (lambda h2, stream, _: None, "timeout"),
    ],
    ids=["stream reset", "going away", "no body", "silence"],
)
def test_errors_are_classified(http2, transport_to, response, error):
    server = http2(response)
    seconds = SHORT_TIMEOUT if error == "timeout" else LONG_TIMEOUT
    result = transport_to(server, body_timeout=0.3).post(request_to(server, total_timeout=seconds))
    assert result.error == error, result


@pytest.fixture
def two_protocols(serve, authority):
    """Start a receiver with a response for HTTP/2, and a behavior for HTTP/1.1."""

    def start(over_http2, over_http1):
        context = authority.context(HOST)
        context.set_alpn_protocols(["h2", "http/1.1"])

        def behave(connection):
            is_http2 = connection.socket.selected_alpn_protocol() == "h2"
            (speaks_http2(over_http2) if is_http2 else over_http1)(connection)

        return serve(behave, context=context)

    return start


@pytest.fixture
def declines(two_protocols):
    """Start a receiver that resets each HTTP/2 stream with a code, and has another behavior for HTTP/1.1."""
    return lambda code, over_http1: two_protocols(
        lambda h2, stream, _: h2.reset_stream(stream, code), over_http1
    )


@only_curl
@pytest.mark.parametrize("code", [ErrorCodes.REFUSED_STREAM, ErrorCodes.HTTP_1_1_REQUIRED])
def test_declined_request_is_repeated_over_http1(declines, transport_to, dns, code):
    dns.answers[HOST] = [("127.0.0.1",), ("10.0.0.1",)]  # The repeat must use the validated address.
    server = declines(code, answers(OK))
    transport = transport_to(server)
    assert [transport.post(request_to(server)).error for _ in range(3)] == [""] * 3
    assert (server.connections, len(server.requests)) == (2, 4)


@only_curl
@pytest.mark.parametrize(("over_http1", "error"), [(breaks(), "reset"), (hangs, "timeout")])
def test_declined_request_is_repeated_once_within_its_deadline(declines, transport_to, over_http1, error):
    server = declines(ErrorCodes.REFUSED_STREAM, over_http1)
    seconds = 2 * SHORT_TIMEOUT if error == "timeout" else LONG_TIMEOUT
    result = transport_to(server).post(request_to(server, total_timeout=seconds))
    assert (result.error, server.connections) == (error, 2)


@only_curl
def test_request_that_may_have_been_processed_is_not_repeated(declines, transport_to):
    server = declines(ErrorCodes.INTERNAL_ERROR, answers(OK))
    assert transport_to(server).post(request_to(server)).error == "reset"
    assert len(server.requests) == 1


@only_curl
@pytest.mark.parametrize(
    ("status", "header"),
    [
        (200, ("upgrade", "h2,h2c")),
        (200, ("connection", "keep-alive")),
        (200, ("transfer-encoding", "chunked")),
        (200, ("X-Capital", "a")),
        (200, ("content-length", "x")),
        (200, ("content-length", "5")),
        (204, ("content-length", "5")),
        (429, ("keep-alive", "timeout=5")),
    ],
)
def test_invalid_header_keeps_the_status_and_ends_the_use_of_http2(
    two_protocols, transport_to, status, header
):
    server = two_protocols(
        lambda h2, stream, _: h2.send_headers(stream, [(":status", str(status)), header], end_stream=True),
        answers(reply("429 Slow", b"", "Retry-After: 7", "Connection: close")),
    )
    transport = transport_to(server)
    assert transport.post(request_to(server)).http_status == status
    assert [transport.post(request_to(server)).header("retry-after") for _ in range(3)] == ["7"] * 3
    assert len(server.requests) == 4


@pytest.mark.slow
@pytest.mark.parametrize("is_reading", [True, False])
@pytest.mark.usefixtures("one_group")
def test_timeout_does_not_disturb_a_working_connection(serve, authority, is_reading):
    """The server sends nothing until the first request has timed out. It may also have stopped reading."""
    timed_out = threading.Event()

    def respond(h2, stream, request):
        path = request[0][":path"]
        if path == "/first":
            h2.increment_flow_control_window(2**30)
            h2.update_settings({SettingCodes.INITIAL_WINDOW_SIZE: 2**30})
        if path == ("/large" if is_reading else "/hangs"):
            timed_out.wait(LONG_TIMEOUT)
        if path != "/hangs":
            h2.send_headers(stream, HEADERS, end_stream=True)

    context = authority.context(HOST)
    context.set_alpn_protocols(["h2"])
    server = serve(speaks_http2(respond), context=context, receive_buffer=65_536)
    rules = Rules(schemes=("https",), ports=(server.port,), allow_networks=LOOPBACK)
    results = {}
    with closing(Loop(NetOptions(rules=rules, ca_bundle=str(authority.bundle)))) as loop:

        def start(path, **changes):
            loop.start(request_to(server, path, **changes), partial(results.__setitem__, path))

        def wait_for(path):
            while path not in results:
                loop.run(1.0)

        start("/first", total_timeout=4.0)
        wait_for("/first")
        start("/hangs", total_timeout=4.0)
        start("/large", body=bytes(2_000_000))
        wait_for("/hangs")
        loop.run(0.5)
        timed_out.set()
        wait_for("/large")
    assert [result.error for result in results.values()] == ["", "timeout", ""]
    assert (server.connections, len(server.requests)) == (1, 3)


@pytest.mark.slow
@pytest.mark.usefixtures("one_group")
def test_timeout_retires_a_connection_whose_state_is_unknown(http2, authority, monkeypatch):
    """gVisor returns zeros for the fields of TCP_INFO that describe silence."""
    get_option = socket.socket.getsockopt

    def get_empty_info(connection, level, option, *size):
        is_info = (level, option) == (socket.IPPROTO_TCP, socket.TCP_INFO)
        return bytes(*size) if is_info else get_option(connection, level, option, *size)

    def respond(h2, stream_id, request):
        if request[1] != b"ignored":
            echo(h2, stream_id, request)

    def send(body, seconds):
        count = len(ended)
        loop.start(request_to(server, body=body, total_timeout=seconds), ended.append)
        while len(ended) == count:
            loop.run(0.1)
        return ended[-1].error

    monkeypatch.setattr(socket.socket, "getsockopt", get_empty_info)
    server = http2(respond)
    rules = Rules(schemes=("https",), ports=(server.port,), allow_networks=LOOPBACK)
    ended = list[AttemptResult]()
    with closing(Loop(NetOptions(rules=rules, ca_bundle=str(authority.bundle)))) as loop:
        assert send(b"first", LONG_TIMEOUT) == ""
        loop.start(request_to(server, body=b"ignored", total_timeout=LONG_TIMEOUT), ended.append)
        assert send(b"ignored", SHORT_TIMEOUT)
        assert send(b"later", LONG_TIMEOUT) == ""
        assert (server.connections, loop.open) == (2, 1)


@pytest.mark.usefixtures("one_group")
def test_concurrent_uploads_do_not_hit_the_event_limit(http2, authority, monkeypatch):
    monkeypatch.setattr(curl, "MAX_SOCKET_EVENTS", 20)
    streams = []

    def respond_after_the_last_upload(h2, stream_id, request):
        streams.append(stream_id)
        if request[1] == b"first" or len(streams) == 20:
            while streams:
                h2.send_headers(streams.pop(), HEADERS, end_stream=True)

    server = http2(respond_after_the_last_upload)
    rules = Rules(schemes=("https",), ports=(server.port,), allow_networks=LOOPBACK)
    loop, ended = Loop(NetOptions(rules=rules, ca_bundle=str(authority.bundle))), list[AttemptResult]()
    for bodies in ([b"first"], [b"x" * 250_000] * 20):
        for body in bodies:
            loop.start(request_to(server, body=body), ended.append)
        while loop.open:
            loop.run(1.0)
    loop.close()
    assert [result.error for result in ended] == [""] * 21


def test_idle_handle_does_not_keep_a_large_body(http2, authority):
    server = http2(lambda h2, stream_id, request: h2.send_headers(stream_id, HEADERS, end_stream=True))
    rules = Rules(schemes=("https",), ports=(server.port,), allow_networks=LOOPBACK)
    body = bytes(100_000)
    references = sys.getrefcount(body)
    with closing(Loop(NetOptions(rules=rules, ca_bundle=str(authority.bundle)))) as loop:
        loop.start(request_to(server, body=body), lambda result: None)
        while loop.open:
            loop.run(1.0)
        assert server.requests[0][1] == body
        assert sys.getrefcount(body) == references


def test_unsent_bytes_only_fall_while_the_loop_runs(http2, authority):
    """The worker compares two counts to see whether its uploads advance."""
    server = http2(lambda h2, stream_id, request: h2.send_headers(stream_id, HEADERS, end_stream=True))
    rules = Rules(schemes=("https",), ports=(server.port,), allow_networks=LOOPBACK)
    with closing(Loop(NetOptions(rules=rules, ca_bundle=str(authority.bundle)))) as loop:
        # The first request waits for a DNS lookup, and the second reuses its handle.
        for size in (250_000, 100_000):
            loop.start(request_to(server, body=bytes(size)), lambda result: None)
            counts = [loop.count_unsent_bytes()]
            while loop.open:
                loop.run(1.0)
                counts.append(loop.count_unsent_bytes())
            assert (counts[0], counts[-1]) == (size, 0)
            assert counts == sorted(counts, reverse=True)
