"""A loopback DNS server whose behavior depends on the queried name."""

import contextlib
import socket
import threading
from collections.abc import Callable, Iterator

from tests.support.plugins import network
from webhooks_app.net import guard

A = 1
# Keyed by the first label. All other names resolve to 127.0.0.1.
CODES = {"unknown": 3, "broken": 2, "refused": 5}


class NameServer:
    """A server that records queries and does not respond to names that start with `silent`."""

    def __init__(self) -> None:
        self.asked: list[str] = []
        self.responds_to_all = False
        # Called before the server responds.
        self.on_query: Callable[[], object] = lambda: None
        self._socket = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
        self._socket.bind(("127.0.0.1", 0))
        self.address = f"127.0.0.1:{self._socket.getsockname()[1]}"
        self._thread = threading.Thread(target=self._serve, daemon=True)
        self._thread.start()

    def close(self) -> None:
        """Stop."""
        with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as end:
            end.sendto(b"", self._socket.getsockname())
        self._thread.join()
        self._socket.close()

    def _serve(self) -> None:
        while True:
            question, sender = self._socket.recvfrom(512)
            if not question:
                return
            name, end = _name(question)
            kind = int.from_bytes(question[end : end + 2])
            if kind == A:
                self.asked.append(name)
                self.on_query()
            first = name.partition(".")[0]
            if self.responds_to_all or not first.startswith("silent"):
                self._socket.sendto(_answer(question[: end + 4], kind, first), sender)


def _name(question: bytes) -> tuple[str, int]:
    """Return the queried name and its end offset."""
    labels, offset = [], 12
    while length := question[offset]:
        labels.append(question[offset + 1 : offset + 1 + length].decode())
        offset += 1 + length
    return ".".join(labels).lower(), offset + 1


def _answer(question: bytes, kind: int, first: str) -> bytes:
    code = CODES.get(first, 0)
    found = kind == A and not code and first != "empty"
    record = b"\xc0\x0c\0\x01\0\x01\0\0\0\0\0\x04\x7f\0\0\x01" if found else b""
    return question[:2] + bytes([0x81, 0x80 | code, 0, 1, 0, found, 0, 0, 0, 0]) + question[12:] + record


@contextlib.contextmanager
def name_server() -> Iterator[NameServer]:
    """Make this process use a test DNS server."""
    server = NameServer()
    network.name_servers.append(server.address)
    guard._resolver.present = None
    try:
        yield server
    finally:
        network.name_servers.clear()
        guard._resolver.present = None
        server.close()
