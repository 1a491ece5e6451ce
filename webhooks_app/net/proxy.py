"""The outgoing proxy that PROXY_URL configures.

The app sends the proxy a validated IP address instead of a host name, so that a second DNS lookup by the
proxy cannot lead to a blocked address. If the proxy itself fails, deliveries are postponed and the failure
does not count against their endpoints.
"""

import logging
import random
import socket
from base64 import b64encode
from collections.abc import Sequence
from contextlib import closing, suppress
from functools import lru_cache
from ipaddress import ip_address
from threading import Thread
from time import monotonic
from typing import Final
from urllib.parse import unquote, urlsplit

from ..exceptions import OutOfResources, ProxyUnavailable
from ..runtime.cache import Lookup, SharedLookups
from ..runtime.logs import LogLimiter
from .local_faults import report_local_fault
from .sockets import GuardedSocket, open_connection

logger = logging.getLogger("webhooks_app.net")

MAX_HEADER_BYTES: Final = 8_192
PROBE_TIMEOUT_SECONDS, PROBE_INTERVAL_SECONDS = 1.0, 5.0
LOGIN_TIMEOUT_SECONDS: Final = 3.0
# The statuses with which a proxy reports that it cannot reach an address.
UNREACHABLE_STATUSES: Final = range(500, 600)
# The standard status is 407, but Tinyproxy responds to a wrong password with 401.
_LOGIN_STATUSES: Final = (401, 407)
# This name never resolves (RFC 6761 6.4), so a request for a tunnel to it tests only the login.
_UNRESOLVABLE_HOST: Final = "webhooks-doctor.invalid"
_ADDRESS_CACHE_SECONDS: Final = 5.0
# With less time, no further address is tried, because a timeout could be mistaken for a failure of the proxy.
MIN_TUNNEL_SECONDS: Final = 0.5

_lookups: SharedLookups[str, tuple[str, ...]] = SharedLookups(max_entries=4, abandon_seconds=30.0)


class TunnelRefused(Exception):
    """The proxy did not open a tunnel, because the address is forbidden (403) or unreachable (5xx).

    Every policy retries this error, because the proxy may be misconfigured.
    """

    def __init__(self, status: int) -> None:
        self.status = status
        self.detail = f"proxy_{status}"
        super().__init__(self.detail)


class Proxy:
    """A thread-safe client for one proxy."""

    def __init__(self, url: str) -> None:
        parts = urlsplit(url)
        self.host, self.port = parts.hostname or "", parts.port or 80
        credentials = f"{unquote(parts.username or '')}:{unquote(parts.password or '')}"
        self._auth_header = f"Proxy-Authorization: Basic {b64encode(credentials.encode()).decode()}\r\n"
        if not parts.username:
            self._auth_header = ""
        # Whether the proxy did not respond to the last health check (see `probe()`).
        self.is_unresponsive = False
        self._probed_at = -PROBE_INTERVAL_SECONDS
        self._log_limiter = LogLimiter()

    def connect(self, addresses: Sequence[str], port: int, *, until: float) -> GuardedSocket:
        """Open a tunnel to an address that the proxy can reach. `until` is a `time.monotonic()` deadline.

        Raises:
            TunnelRefused: The proxy declined to connect to the address, or failed to.
            ProxyUnavailable: The proxy itself has failed.
            TimeoutError: The proxy is running, but the receiver does not respond.
        """
        self.schedule_probe()
        *addresses, last_address = order_addresses(addresses)
        for address in addresses:
            try:
                return self._open_tunnel(address, port, until)
            except TunnelRefused as error:
                if error.status not in UNREACHABLE_STATUSES or until - monotonic() < MIN_TUNNEL_SECONDS:
                    raise
        return self._open_tunnel(last_address, port, until)

    def _open_tunnel(self, address: str, port: int, until: float) -> GuardedSocket:
        try:
            connection = self._open_connection(until)
        except OSError:
            raise self.report_unavailable() from None
        try:
            self.check_status(self._request_tunnel(connection, address, port, until))
        except TimeoutError:
            connection.close()
            if self.is_unresponsive:
                raise self.report_unavailable() from None
            raise
        except OSError:
            connection.close()
            raise self.report_unavailable() from None
        except BaseException:
            connection.close()
            raise
        connection.peer = address
        return connection

    def _request_tunnel(self, connection: GuardedSocket, host: str, port: int, until: float) -> int:
        authority = f"{format_host(host)}:{port}"
        connection.sendall(
            f"CONNECT {authority} HTTP/1.1\r\nHost: {authority}\r\n{self._auth_header}\r\n".encode()
        )
        return _read_status(connection, until)

    def check_status(self, status: int) -> None:
        """Check the status of a CONNECT response (0 if invalid). Raises TunnelRefused or ProxyUnavailable."""
        if status == 403 or status in UNREACHABLE_STATUSES:
            raise TunnelRefused(status)
        if not 200 <= status <= 299:
            raise self.report_unavailable(
                f"returned status {status}" if status else "sent an invalid response"
            )

    def report_unavailable(self, reason: str = "is not responding") -> ProxyUnavailable:
        """Return a ProxyUnavailable exception, and log the reason at most once a minute."""
        if self._log_limiter.allow():
            logger.error("The proxy in PROXY_URL %s. Deliveries are postponed.", reason)
        return ProxyUnavailable()

    def schedule_probe(self) -> None:
        """Start a background health check of the proxy if one is due. Each new connection calls this.

        If a connection later times out, the result of the check shows whether the proxy or the receiver is
        unresponsive.
        """
        if monotonic() - self._probed_at > PROBE_INTERVAL_SECONDS:
            self._probed_at = monotonic()
            with suppress(RuntimeError):  # If no thread can be started, a later connection tries again.
                Thread(target=self.check_unresponsive, name="webhooks-proxy", daemon=True).start()

    def check_unresponsive(self) -> bool:
        """Send a request that the proxy does not forward, and return True if the proxy is unresponsive.

        Any response, or a closed connection, shows that the proxy is running.
        """
        request = f"OPTIONS * HTTP/1.1\r\nHost: {format_host(self.host)}\r\nConnection: close\r\n\r\n"
        try:
            with closing(self._open_connection(monotonic() + PROBE_TIMEOUT_SECONDS)) as connection:
                connection.sendall(request.encode())
                connection.recv(1)
            self.is_unresponsive = False
        except ConnectionResetError:
            self.is_unresponsive = False
        except OSError:
            self.is_unresponsive = True
        except OutOfResources:  # This is a local problem, so the proxy's state is unknown.
            pass
        return self.is_unresponsive

    def check_login_rejected(self) -> bool:
        """Return True if the proxy rejects the login in its URL, or requires one that the URL lacks."""
        until = monotonic() + LOGIN_TIMEOUT_SECONDS
        with suppress(OSError, OutOfResources), closing(self._open_connection(until)) as connection:
            return self._request_tunnel(connection, _UNRESOLVABLE_HOST, 443, until) in _LOGIN_STATUSES
        return False

    def _open_connection(self, until: float) -> GuardedSocket:
        return open_connection(_resolve_trusted_host(self.host, until), self.port, until=until)


def _resolve_trusted_host(host: str, until: float) -> tuple[str, ...]:
    """Resolve a name as other programs do, with search domains and the hosts file. Raises OSError.

    The system's resolver has no timeout, so it runs in a thread.
    """
    with suppress(ValueError):
        return (str(ip_address(host)),)
    lookup, is_new = _lookups.join(host)
    if is_new:
        try:
            Thread(target=_look_up, args=(host, lookup), name="webhooks-proxy", daemon=True).start()
        except RuntimeError as error:
            lookup.finish(())
            raise report_local_fault(error) from error
    addresses = lookup.wait(until - monotonic())
    if not addresses:
        raise OSError("the proxy's host name does not resolve")
    return addresses


def _look_up(host: str, lookup: Lookup[tuple[str, ...]]) -> None:
    try:
        records = socket.getaddrinfo(host, None, type=socket.SOCK_STREAM)
    except OSError, UnicodeError:
        lookup.finish(())
    else:
        lookup.finish(tuple(str(address[0]) for *_, address in records), cache_seconds=_ADDRESS_CACHE_SECONDS)


@lru_cache(maxsize=4)
def get_proxy(url: str) -> Proxy:
    """Return the shared client for a proxy URL."""
    return Proxy(url)


def format_host(host: str) -> str:
    """Return a host for use in `host:port`, with brackets around an IPv6 address."""
    return f"[{host}]" if ":" in host else host


def order_addresses(addresses: Sequence[str]) -> tuple[str, ...]:
    """Return a host's addresses in the order in which the proxy is asked for them.

    IPv4 comes first because some proxies lack IPv6. The order is otherwise random, so that an address that
    never responds does not make every attempt time out.
    """
    return tuple(sorted(addresses, key=lambda address: (":" in address, random.random())))


def _read_status(connection: socket.socket, until: float) -> int:
    """Read the CONNECT response, and return its status, or 0 if the response is not valid HTTP.

    The response is read one byte at a time, so that no data from the tunnel is consumed.
    """
    head = bytearray()
    while not head.endswith(b"\r\n\r\n") and len(head) < MAX_HEADER_BYTES:
        connection.settimeout(max(0.001, until - monotonic()))
        byte = connection.recv(1)
        if not byte:
            raise ConnectionResetError("the proxy closed the connection")
        head += byte
    words = bytes(head).split(b" ", 2)
    is_http = head.startswith(b"HTTP/1.") and len(words) > 1 and len(words[1]) == 3 and words[1].isdigit()
    return int(words[1]) if is_http else 0
