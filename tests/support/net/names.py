"""A loopback DNS server whose behavior depends on the queried name and the address family."""

import contextlib
import socket
import struct
import threading
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from ipaddress import ip_address

from tests.support.plugins import network
from webhooks_app.net import resolver

A = 1
SOA = 6
AAAA = 28
# Keyed by the first label. All other names resolve to 127.0.0.1, unless they are in `NameServer.records`.
CODES = {"unknown": 3, "broken": 2, "refused": 5}


@dataclass(frozen=True)
class Records:
    """The response for one name and family. Without addresses, it has an SOA record with the lifetime."""

    addresses: tuple[str, ...] = ()
    ttl: int = 300
    code: int = 0
    is_silent: bool = False


SILENT = Records(is_silent=True)


class NameServer:
    """A server that records queries and does not respond to names that start with `silent`.

    Attributes:
        records: The responses by name and record type.
        ttl: The lifetime of all other responses, in seconds.
        queries: The name and record type of each query.
        asked: The name of each A query.
    """

    def __init__(self) -> None:
        self.records: dict[tuple[str, int], Records] = {}
        self.ttl = 300
        self.queries: list[tuple[str, int]] = []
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
            self.queries.append((name, kind))
            if kind == A:
                self.asked.append(name)
                self.on_query()
            records = self.records.get((name, kind)) or self._get_default_records(name, kind)
            if not records.is_silent:
                self._socket.sendto(_build_response(question[: end + 4], kind, records), sender)

    def _get_default_records(self, name: str, kind: int) -> Records:
        first = name.partition(".")[0]
        if first.startswith("silent") and not self.responds_to_all:
            return SILENT
        if first in CODES:
            return Records(ttl=self.ttl, code=CODES[first])
        return Records(("127.0.0.1",) if kind == A and first != "empty" else (), self.ttl)


def _name(question: bytes) -> tuple[str, int]:
    """Return the queried name and its end offset."""
    labels, offset = [], 12
    while length := question[offset]:
        labels.append(question[offset + 1 : offset + 1 + length].decode())
        offset += 1 + length
    return ".".join(labels).lower(), offset + 1


def _build_response(question: bytes, kind: int, records: Records) -> bytes:
    answers = [_build_record(kind, records.ttl, ip_address(text).packed) for text in records.addresses]
    authority = []
    if not answers and records.code in (0, CODES["unknown"]):
        soa = b"\0\0" + struct.pack("!5I", 1, 3_600, 600, 86_400, records.ttl)
        authority.append(_build_record(SOA, records.ttl, soa))
    header = struct.pack("!5H", 0x8180 | records.code, 1, len(answers), len(authority), 0)
    return b"".join([question[:2], header, question[12:], *answers, *authority])


def _build_record(kind: int, ttl: int, data: bytes) -> bytes:
    return b"\xc0\x0c" + struct.pack("!HHIH", kind, 1, ttl, len(data)) + data


@contextlib.contextmanager
def name_server() -> Iterator[NameServer]:
    """Make this process use a test DNS server."""
    server = NameServer()
    network.name_servers.append(server.address)
    resolver._resolver.present = None
    try:
        yield server
    finally:
        network.name_servers.clear()
        resolver._resolver.present = None
        server.close()
