"""Block and record all connections and DNS lookups that would leave the loopback interface."""

import ipaddress
import socket
from typing import Any

import pycares

attempts: list[str] = []
# Test DNS servers on loopback, as "address:port". If there are none, lookups are blocked.
name_servers: list[str] = []


def is_local(host: object) -> bool:
    """Return whether this is a loopback address or `localhost`."""
    if host is None or host in {"", "localhost", b"localhost"}:
        return True
    try:
        address = ipaddress.ip_address(host.decode() if isinstance(host, bytes) else str(host))
    except ValueError:
        return False
    return address.is_loopback or address.is_unspecified


def _refuse(what: str) -> None:
    attempts.append(what)
    raise OSError(f"tests stay on loopback: {what}")


class LocalChannel(pycares.Channel):
    """Restrict c-ares, which opens its own sockets, to the test DNS servers."""

    def __init__(self, **options: Any) -> None:
        super().__init__(**options, servers=name_servers or ["127.0.0.1:9"])

    def getaddrinfo(self, host: str, *args: Any, **options: Any) -> None:
        """Block the lookup unless a test DNS server is configured."""
        if not name_servers:
            _refuse(f"look-up of {host}")
        super().getaddrinfo(host, *args, **options)


def install() -> None:
    """Replace the socket calls that leave the machine, for the whole process."""
    real_connect, real_connect_ex = socket.socket.connect, socket.socket.connect_ex
    real_lookup = socket.getaddrinfo

    def check(connection: socket.socket, address: Any) -> None:
        # Connecting a datagram socket sends nothing. The SSRF guard uses it to look up the route.
        inet = connection.family in {socket.AF_INET, socket.AF_INET6} and connection.type != socket.SOCK_DGRAM
        if inet and not is_local(address[0]):
            _refuse(f"connection to {address[0]}")

    def connect(self: socket.socket, address: Any) -> None:
        check(self, address)
        return real_connect(self, address)

    def connect_ex(self: socket.socket, address: Any) -> int:
        check(self, address)
        return real_connect_ex(self, address)

    def getaddrinfo(host: Any, *args: Any, **kwargs: Any) -> Any:
        if not _is_literal(host) and not is_local(host):
            _refuse(f"look-up of {host}")
        return real_lookup(host, *args, **kwargs)

    socket.socket.connect = connect  # type: ignore[method-assign]
    socket.socket.connect_ex = connect_ex  # type: ignore[method-assign]
    socket.getaddrinfo = getaddrinfo
    pycares.Channel = LocalChannel  # type: ignore[misc]


def _is_literal(host: object) -> bool:
    try:
        ipaddress.ip_address(host.decode() if isinstance(host, bytes) else str(host))
    except ValueError:
        return False
    return True
