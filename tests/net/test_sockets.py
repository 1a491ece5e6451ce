"""Guarded sockets."""

import time

import pytest

from tests.support.net.sending import LONG_TIMEOUT
from tests.support.net.servers import OK, answers
from webhooks_app.net.sockets import GuardedSocket, open_connection


def soon() -> float:
    return time.monotonic() + LONG_TIMEOUT


@pytest.mark.parametrize(("method", "address"), [("getpeername", "127.0.0.9"), ("getsockname", "127.0.0.1")])
def test_unexpected_peer_or_self_connection_is_rejected(serve, monkeypatch, method, address):
    server = serve(answers(OK))
    monkeypatch.setattr(GuardedSocket, method, lambda self: (address, server.port))
    with pytest.raises(ConnectionRefusedError):
        open_connection(["127.0.0.1"], server.port, until=soon())


def test_connection_reset_while_connecting(serve, monkeypatch):
    def gone(connection):
        raise OSError("not connected")

    server = serve(answers(OK))
    monkeypatch.setattr(GuardedSocket, "getpeername", gone)
    with pytest.raises(ConnectionResetError):
        open_connection(["127.0.0.1"], server.port, until=soon())


def test_expired_deadline_or_empty_address_list():
    for addresses, until in (([], soon()), (["127.0.0.1"], 0.0)):
        with pytest.raises(TimeoutError):
            open_connection(addresses, 1, until=until)


def test_last_connection_error_is_raised(serve):
    server = serve(answers(OK))
    server.close()
    with pytest.raises(ConnectionRefusedError):
        open_connection(["127.0.0.1", "127.0.0.2"], server.port, until=soon())


def test_socket_without_a_budget_has_no_limits(serve):
    server = serve(answers(OK))
    with open_connection(["127.0.0.1"], server.port, until=soon()) as connection:
        connection.settimeout(LONG_TIMEOUT)
        assert connection.send(b"POST / HTTP/1.1\r\n") == 17
        connection.sendall(b"Content-Length: 0\r\n\r\n")
        buffer = bytearray(100)
        assert bytes(buffer[: connection.recv_into(buffer)]).startswith(b"HTTP/1.1 200")
