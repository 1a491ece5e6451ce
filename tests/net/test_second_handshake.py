"""A server can ask for a client certificate after the request, within the limits of a handshake."""

import ssl
from uuid import uuid4

import pytest

from tests.support.net.sending import HOST, only_requests, request_to
from tests.support.net.servers import OK, reply
from webhooks_app.net import tls


@pytest.fixture
def asks_later(serve, authority):
    """Start a server that starts a second handshake after the request, and then calls `respond`."""

    def start(respond, before=lambda: None):
        context = authority.context(HOST)
        context.verify_mode = ssl.CERT_OPTIONAL
        context.post_handshake_auth = True

        def behave(connection):
            connection.read()
            before()
            connection.socket.verify_client_post_handshake()
            connection.socket.do_handshake()
            respond(connection)
            connection.until_closed()

        return serve(behave, context=context)

    return start


def test_largest_record_can_follow_the_handshake(asks_later, transport_to):
    server = asks_later(lambda connection: connection.write(reply("200 OK", b"x" * 50_000)))
    assert transport_to(server).post(request_to(server)).ok


@only_requests
def test_expensive_handshake_blocks_the_owner(asks_later, transport_to, monkeypatch):
    monkeypatch.setattr(tls, "PENALTY_FACTOR", 1e9)
    server = asks_later(
        lambda connection: connection.write(OK),
        before=lambda: monkeypatch.setattr(tls, "MAX_HANDSHAKE_CPU_SECONDS", 0.0),
    )
    transport = transport_to(server)
    request = request_to(server, owner=uuid4().hex)
    assert transport.post(request).detail == "handshake_too_costly"
    monkeypatch.setattr(tls, "MAX_HANDSHAKE_CPU_SECONDS", 60.0)
    assert transport.post(request).detail == "handshake_too_costly"
    assert len(server.requests) == 1


@only_requests
def test_size_of_the_handshake_is_limited(asks_later, transport_to, monkeypatch):
    """With smaller limits, one incomplete record stands in for a long certificate chain."""

    def lower_limits():
        monkeypatch.setattr(tls, "MAX_HANDSHAKE_BYTES", 1_000)
        monkeypatch.setattr(tls, "_MAX_RECORD_BYTES", 0)

    server = asks_later(lambda connection: connection.write(reply("200 OK", b"x" * 50_000)), lower_limits)
    monkeypatch.setattr(tls, "_CHUNK_BYTES", 1_000)
    result = transport_to(server).post(request_to(server))
    assert (result.error, result.detail) == ("tls", "handshake_too_large")


def test_close_notification_is_not_a_response(serve, transport_to, authority):
    """A server that closes an idle connection sends this TLS message, which can cross the next request."""

    def behave(connection):
        connection.read()
        connection.write(OK)
        connection.read()
        connection.socket.unwrap()

    server = serve(behave, context=authority.context(HOST))
    transport = transport_to(server)
    assert [transport.post(request_to(server)).error for _ in range(2)] == ["", ""]
    assert server.connections == 2
