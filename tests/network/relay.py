"""A relay on a worker's host that stops in the middle of one request to PostgreSQL, or of its response.

To the server, the stopped relay is a frozen worker: its host acknowledges packets, but nothing reads them.
"""

import re
import socket
import threading
from collections import Counter
from contextlib import suppress
from typing import NamedTuple

from tests.support.timeouts import TIMEOUT_SECONDS

# The relay stops early in a large message, so that the rest does not fit into the sockets' buffers.
_MAX_BYTES_BEFORE_CUT = 10_000
_VALUES = re.compile(rb"'[^']*'|[^A-Z]")
# These are message types of PostgreSQL's protocol.
_QUERY_OR_SYNC = b"QS"
_BACKEND_KEY = b"K"
_READY_FOR_QUERY = b"Z"


class Message(NamedTuple):
    """A request or a response. `exchange` identifies the statement, whatever its values are."""

    size: int
    direction: str
    exchange: tuple[bytes, int]


class Relay:
    """Relays one connection.

    Args:
        server: A socket that is connected to PostgreSQL.
        holds_lock: A function that takes a session's process ID.
        cut: The message in which to stop.

    Attributes:
        messages: The messages that were sent while the session held a lock.
    """

    def __init__(self, server, holds_lock, cut=None):
        self.messages = []
        self.backend_pid = None
        self.has_stopped = threading.Event()
        self._server = server
        self._holds_lock = holds_lock
        self._cut = cut
        self._is_closed = threading.Event()
        self._listener = socket.create_server(("127.0.0.1", 0))
        self._listener.settimeout(TIMEOUT_SECONDS)
        self.port = self._listener.getsockname()[1]
        self._thread = threading.Thread(target=self._run, name="relay")
        self._thread.start()

    def close(self):
        self._is_closed.set()
        self._thread.join()

    def _run(self):
        with self._listener:
            client, _ = self._listener.accept()
        with client, self._server, suppress(EOFError):
            self._server.sendall(_read_with_length(client))  # The startup message has no type.
            client.sendall(self._read_until(self._server, _READY_FOR_QUERY))
            self._relay_until_cut(client)
            self.has_stopped.set()
            self._is_closed.wait()

    def _relay_until_cut(self, client):
        occurrences = Counter()
        is_locked = False
        while True:
            request = self._read_until(client, _QUERY_OR_SYNC)
            batch = request[5 : 1 + int.from_bytes(request[1:5])]  # The content of the first message.
            # Later statements can vary between runs, as the statistics do with the requests' durations.
            statement, _, _ = batch.partition(b";")
            keywords = _VALUES.sub(b"", statement)
            occurrences[keywords] += 1
            exchange = (keywords, occurrences[keywords])
            if self._cut and self._cut.exchange == exchange:
                self._relay_partly(request)
                return
            if is_locked:
                self.messages.append(Message(len(request), "request", exchange))
            self._server.sendall(request)
            response = self._read_until(self._server, _READY_FOR_QUERY)
            is_locked = self._holds_lock(self.backend_pid)
            if is_locked:
                self.messages.append(Message(len(response), "response", exchange))
            client.sendall(response)

    def _relay_partly(self, request):
        size = min(self._cut.size // 2, _MAX_BYTES_BEFORE_CUT)
        if self._cut.direction == "request":
            self._server.sendall(request[:size])
        else:
            self._server.sendall(request)
            _read_exactly(self._server, size)

    def _read_until(self, stream, last_types):
        data = bytearray()
        while True:
            message_type = _read_exactly(stream, 1)
            content = _read_with_length(stream)
            data += message_type + content
            if message_type == _BACKEND_KEY:
                self.backend_pid = int.from_bytes(content[4:8])
            if message_type in last_types:
                return bytes(data)


def _read_with_length(stream):
    length = _read_exactly(stream, 4)
    return length + _read_exactly(stream, int.from_bytes(length) - 4)


def _read_exactly(stream, size):
    data = stream.recv(size, socket.MSG_WAITALL) if size else b""
    if len(data) < size:
        raise EOFError
    return data
