"""The relay that simulates a remote database."""

import socket

import pytest

from bench.processes import Relay

TIMEOUT_SECONDS = 30


@pytest.fixture
def connection():
    """Yield a relay and the client and server ends of a connection through it."""
    with (
        socket.create_server(("127.0.0.1", 0)) as listener,
        Relay(listener.getsockname()[1]) as relay,
        socket.create_connection(("127.0.0.1", relay.port), TIMEOUT_SECONDS) as client,
    ):
        listener.settimeout(TIMEOUT_SECONDS)
        with listener.accept()[0] as server:
            server.settimeout(TIMEOUT_SECONDS)
            yield relay, client, server


def test_only_client_writes_are_counted(connection):
    relay, client, server = connection
    for _ in range(3):
        client.sendall(b"query")
        assert server.recv(100) == b"query"
        server.sendall(b"rows")
        assert client.recv(100) == b"rows"
    assert relay.count_writes() == 3


def test_only_client_writes_are_delayed(connection):
    relay, client, server = connection
    relay.set_delay(3_600_000)
    client.sendall(b"query")
    server.sendall(b"notice")
    assert client.recv(100) == b"notice"
    server.settimeout(0.1)
    with pytest.raises(TimeoutError):
        server.recv(100)


def test_delayed_data_arrives_in_order_before_the_connection_closes(connection):
    relay, client, server = connection
    relay.set_delay(50)
    client.sendall(b"first ")
    relay.set_delay(0)
    client.sendall(b"second")
    client.close()
    with server.makefile("rb") as stream:
        assert stream.read() == b"first second"
