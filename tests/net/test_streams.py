"""Connections for broker clients."""

import socket
from contextlib import closing

from webhooks_app.net.sockets import GuardedSocket


def test_read_does_not_allocate_the_announced_size():
    ours, theirs = socket.socketpair()
    with closing(theirs), GuardedSocket(fileno=ours.detach()) as stream:
        theirs.sendall(b"hello")
        assert stream.recv(1 << 45) == b"hello"
