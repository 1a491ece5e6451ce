"""With HTTP/2, libcurl multiplexes requests on one connection and the same limits apply."""

import ssl

import pytest
from h2.config import H2Configuration
from h2.connection import H2Connection
from h2.errors import ErrorCodes
from h2.events import DataReceived, RequestReceived, StreamEnded
from h2.exceptions import ProtocolError

from tests.support.net.sending import HOST, LONG_TIMEOUT, LOOPBACK, SHORT_TIMEOUT, only_curl, request_to
from tests.support.net.servers import OK, Connection, answers, breaks, hangs
from webhooks_app.core.addresses.ssrf import Rules
from webhooks_app.core.states import AttemptResult
from webhooks_app.net import curl
from webhooks_app.net.curl import Loop
from webhooks_app.net.request import NetOptions

HEADERS = [(":status", "200"), ("x-version", "2")]


def speaks_http2(response):
    """Call `answer(connection, stream_id, request)` for each complete request."""

    def behave(connection: Connection) -> None:
        h2 = H2Connection(H2Configuration(client_side=False, header_encoding="utf-8"))
        h2.initiate_connection()
        requests: dict[int, list] = {}
        while True:
            connection.write(h2.data_to_send())
            data = connection.socket.recv(65536)
            if not data:
                return
            try:
                events = h2.receive_data(data)
            except ProtocolError:  # The callback has closed the connection.
                return
            for event in events:
                if isinstance(event, RequestReceived):
                    requests[event.stream_id] = [dict(event.headers), b""]
                elif isinstance(event, DataReceived):
                    requests[event.stream_id][1] += event.data
                    h2.acknowledge_received_data(event.flow_controlled_length, event.stream_id)
                elif isinstance(event, StreamEnded):
                    connection.server.requests.append(tuple(requests[event.stream_id]))
                    response(h2, event.stream_id, requests[event.stream_id])

    return behave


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


@only_curl
def test_a_request_is_the_same_over_http2(http2, transport_to):
    server = http2(echo)
    result = transport_to(server).post(request_to(server, body=b"event"))
    assert (result.http_status, result.body, result.header("x-version")) == (200, b"event", "2")
    headers, _ = server.requests[0]
    assert (headers[":method"], headers[":authority"]) == ("POST", f"{HOST}:{server.port}")
    assert headers["webhook-id"] == "evt_1"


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
def declines(serve, authority):
    """Start a receiver that resets each HTTP/2 stream with a code, and has another behavior for HTTP/1.1."""

    def start(code, over_http1):
        context = authority.context(HOST)
        context.set_alpn_protocols(["h2", "http/1.1"])
        over_http2 = speaks_http2(lambda h2, stream, _: h2.reset_stream(stream, code))

        def behave(connection):
            is_http2 = connection.socket.selected_alpn_protocol() == "h2"
            (over_http2 if is_http2 else over_http1)(connection)

        return serve(behave, context=context)

    return start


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
