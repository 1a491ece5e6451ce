"""A `requests` adapter that uses guarded connection pools and ignores the environment.

`send()` is not overridden, so tools that patch `HTTPAdapter.send` keep working. The adapter overrides the
methods that would read the environment, use proxies, reload the CA bundle or collect cookies.

A guarded connection connects only to validated addresses. It also enforces the attempt's time and byte
limits, which a `Budget` holds.
"""

import http.client
import io
import logging
import queue
import re
from collections.abc import Mapping
from contextlib import suppress
from threading import Lock
from time import monotonic
from typing import Any

import requests
from requests.adapters import HTTPAdapter
from urllib3.connection import HTTPConnection, HTTPSConnection
from urllib3.connectionpool import HTTPConnectionPool, HTTPSConnectionPool
from urllib3.exceptions import ConnectTimeoutError, NewConnectionError
from urllib3.poolmanager import PoolManager

from ..core.addresses.ssrf import Target
from . import guard, sockets
from .prepared import GuardedRequest
from .proxy import get_proxy
from .request import Certificates, NetOptions
from .sockets import GuardedSocket, open_connection
from .tls import GuardedTLSSocket, get_client_context

_MAX_LINE_BYTES = 65_536
_HEADER_TERMINATORS = (b"\r\n", b"\n", b"")
_STATUS_LINE = re.compile(rb"(HTTP/1\.[0-9]) ([1-9][0-9]{2})(?: ([^\r\n]*))?\r?\n")


class BudgetedReader(io.BufferedReader):
    """A reader that counts each line toward the byte limit, because many short lines are slow to parse.

    A bare CR is replaced with a space (RFC 9112 2.2). Otherwise, the header parser would treat the CR as a
    line break.
    """

    def readline(self, size: int | None = -1) -> bytes:
        """Return the next line, up to `size` bytes."""
        line = super().readline(size)
        sockets.get_budget().charge_overhead()
        if line.count(b"\r") > line.endswith(b"\r\n"):  # The line has a CR other than that of its final CRLF.
            return line[:-2].replace(b"\r", b" ") + line[-2:]
        return line


class StrictResponse(http.client.HTTPResponse):
    """A response that requires a three-digit status code (RFC 9112 4) and detects trailing data."""

    def __init__(self, sock: GuardedSocket, *args: Any, **kwargs: Any) -> None:
        self._socket = sock
        super().__init__(sock, *args, **kwargs)
        self.fp = BudgetedReader(self.fp.detach())

    def _read_status(self) -> tuple[str, int, str]:
        """Skip interim responses, except for 100 and 101, which http.client handles itself."""
        if self.fp.peek(1):
            sockets.get_budget().has_response = True
        while True:
            version, status, reason = self._read_status_line()
            if status >= 200:
                sockets.get_budget().status = status
            if not 102 <= status <= 199:
                return version, status, reason
            # Skip the headers of an interim response (RFC 9110 15.2). They count toward the budget.
            while self.fp.readline(_MAX_LINE_BYTES + 1) not in _HEADER_TERMINATORS:
                pass

    def _read_status_line(self) -> tuple[str, int, str]:
        line = self.fp.readline(_MAX_LINE_BYTES + 1)
        if not line:
            raise http.client.RemoteDisconnected("the connection was closed without a response")
        match = _STATUS_LINE.fullmatch(line)
        if match is None:
            raise http.client.BadStatusLine("not an HTTP/1 status line")
        return match[1].decode(), int(match[2]), (match[3] or b"").decode("latin-1")

    def _close_conn(self) -> None:
        self._socket.check_trailing_data(self.fp)
        super()._close_conn()  # type: ignore[misc]


class GuardedConnection(HTTPConnection):
    """A connection that uses only validated addresses and enforces the attempt's budget on its socket."""

    response_class = StrictResponse
    # The `monotonic()` time after which the connection is too old to be reused.
    reusable_until = 0.0
    # The `monotonic()` deadline for the TCP connection and the TLS handshake together.
    _connect_deadline = 0.0
    _peer: str | None = None
    _write_buffer: list[bytes] | None = None
    _request_headers: Mapping[Any, str]

    def _new_conn(self) -> GuardedSocket:
        budget = sockets.get_budget()
        budget.phase = sockets.DNS
        addresses = guard.resolve_and_validate(self.host, budget.options, timeout=budget.seconds_left())
        budget.phase = sockets.CONNECT
        self._connect_deadline = min(monotonic() + budget.connect_timeout, budget.deadline)
        try:
            if budget.options.proxy:
                proxy = get_proxy(budget.options.proxy)
                connection = proxy.connect(addresses, self.port, until=self._connect_deadline)
            else:
                connection = open_connection(addresses, self.port, until=self._connect_deadline)
        except TimeoutError as error:
            raise ConnectTimeoutError(self, "connect timed out") from error
        except OSError as error:
            raise NewConnectionError(self, "connect failed") from error
        self.reusable_until = monotonic() + budget.options.conn_max_age
        budget.peer = self._peer = connection.peer
        return connection

    @property
    def is_connected(self) -> bool:
        """Whether the connection can be reused. urllib3 checks this when it takes one from the pool."""
        if not isinstance(self.sock, GuardedSocket) or self.sock.has_trailing_data:
            return False
        if sockets.get_budget().requires_new_connection or monotonic() > self.reusable_until:
            return False
        return super().is_connected

    def request(self, method: str, url: str, *args: Any, **kwargs: Any) -> None:
        """Send the headers and the body in one write.

        The `url` argument is ignored, because urllib3 has re-encoded it. The original path is sent instead.
        """
        budget = sockets.get_budget()
        if self.sock is None:
            self.connect()
        else:
            # If this attempt had opened the connection, `_new_conn()` would have set `budget.peer`.
            budget.reused = budget.peer is None
            budget.peer = self._peer
        if not isinstance(self.sock, GuardedSocket):
            self.close()
            raise RuntimeError("urllib3 opened a connection that bypasses the address guard")
        self.sock.budget = budget
        budget.phase = sockets.SEND
        self._write_buffer, self._request_headers = [], budget.headers
        super().request(method, budget.path, *args, **kwargs)
        data, self._write_buffer = b"".join(self._write_buffer), None
        self.sock.sendall(data)
        budget.start_waiting()

    def putheader(self, header: str | bytes, *values: Any) -> None:
        """Write a header only if it belongs to the original request.

        Monitoring tools inject headers such as `baggage`, which would leak internal details to third parties.
        """
        if header == "Host" or self._request_headers.get(header) == values[0]:
            http.client.HTTPConnection.putheader(self, header, *values)

    def send(self, data: Any) -> None:
        """Buffer the data while `request()` is running."""
        if self._write_buffer is None:
            super().send(data)
        else:
            self._write_buffer.append(bytes(data))


class GuardedTLSConnection(GuardedConnection, HTTPSConnection):
    """A guarded HTTPS connection. The handshake uses the validated socket and verifies the host name."""

    def connect(self) -> None:
        """Open the connection. urllib3's implementation would read from the socket without any limits."""
        plain = self._new_conn()
        sockets.get_budget().phase = sockets.TLS
        context = self.ssl_context or get_client_context()
        self.sock = connection = GuardedTLSSocket(plain, context, self.host.strip("[]").rstrip("."))
        connection.do_handshake(self._connect_deadline, owner=sockets.get_budget().owner)
        self.is_verified = True


class _AttemptLogFilter(logging.Filter):
    """Suppress urllib3's logs during attempts, because they include query strings that can hold secrets."""

    def filter(self, record: logging.LogRecord) -> bool:
        return sockets.current_budget.get() is None


_log_filter = _AttemptLogFilter()
for _name in ("urllib3.connection", "urllib3.connectionpool"):
    logging.getLogger(_name).addFilter(_log_filter)


PoolKey = tuple[str, str, int, Certificates | None]

# How often unused pools are removed.
_EVICTION_INTERVAL_SECONDS = 10.0


class IdleConnections:
    """A LIFO queue of one host's idle connections. List operations are atomic, so it needs no lock.

    This queue starts empty. urllib3 fills its own queue with None placeholders, which is slow. Expired
    connections are closed so that a busy host does not keep its peak number of connections.
    """

    def __init__(self, maxsize: int) -> None:
        self._max_size = maxsize
        self._connections: list[Any] = []

    def put(self, connection: Any, block: bool = False, timeout: float | None = None) -> None:
        """Add a connection. Raises queue.Full."""
        if len(self._connections) >= self._max_size:
            raise queue.Full
        if connection is None:
            return
        self._connections.append(connection)
        oldest = next(iter(self._connections), connection)
        if oldest.reusable_until < monotonic():
            # ValueError means that another thread took the connection. That thread will see that it expired.
            with suppress(ValueError):
                self._connections.remove(oldest)
                oldest.close()

    def get(self, block: bool = False, timeout: float | None = None) -> Any:
        """Remove and return the most recently used connection. Raises queue.Empty."""
        try:
            return self._connections.pop()
        except IndexError:
            raise queue.Empty from None

    def qsize(self) -> int:
        """Return the number of idle connections."""
        return len(self._connections)


class GuardedPool(HTTPConnectionPool):
    """The HTTP connection pool for one host."""

    QueueCls = IdleConnections  # type: ignore[assignment]
    ConnectionCls = GuardedConnection


class GuardedTLSPool(HTTPSConnectionPool):
    """The HTTPS connection pool for one host."""

    QueueCls = IdleConnections  # type: ignore[assignment]
    ConnectionCls = GuardedTLSConnection


class GuardedPools(PoolManager):
    """The connection pools of one transport.

    When there are more than `options.pools` pools, the least recently used pool is evicted. A pool is also
    evicted when all its connections have expired. An evicted pool closes its connections when the last
    attempt that uses the pool has finished.
    """

    def __init__(self, options: NetOptions) -> None:
        super().__init__(num_pools=options.pools, maxsize=options.per_host, block=False)
        self.pool_classes_by_scheme = {"http": GuardedPool, "https": GuardedTLSPool}
        self._options = options
        self._last_used_at: dict[PoolKey, float] = {}
        self._next_eviction_at = 0.0
        self._eviction_lock = Lock()

    def get_pool(self, target: Target, certificates: Certificates | None = None) -> HTTPConnectionPool:
        """Get or create the pool for a target. Each set of certificates has a separate pool."""
        key = (target.scheme, target.host, target.port, certificates)
        now = monotonic()
        self._last_used_at[key] = now
        if now >= self._next_eviction_at and self._eviction_lock.acquire(blocking=False):
            try:
                self._evict_unused_pools(now)
            finally:
                self._eviction_lock.release()
        pool = self.pools.get(key)  # type: ignore[call-overload]
        return pool or self.connection_from_pool_key(key, self._build_pool_arguments(target, certificates))  # type: ignore[arg-type]

    def _build_pool_arguments(self, target: Target, certificates: Certificates | None) -> dict[str, Any]:
        arguments = {"scheme": target.scheme, "host": target.host, "port": target.port}
        if target.scheme == "https":
            arguments["ssl_context"] = get_client_context(self._options.ca_bundle, certificates)
        return arguments | self.connection_pool_kw

    def _evict_unused_pools(self, now: float) -> None:
        self._next_eviction_at = now + _EVICTION_INTERVAL_SECONDS
        cutoff = now - self._options.conn_max_age
        # `list()` is not atomic, because a garbage collection during it can let another thread add a key.
        for key, last_used_at in self._last_used_at.copy().items():
            if last_used_at < cutoff:
                self._last_used_at.pop(key, None)
                self.pools.pop(key, None)  # type: ignore[call-overload]


class GuardedAdapter(HTTPAdapter):
    """An adapter that sends prepared requests over guarded connections."""

    def __init__(self, options: NetOptions) -> None:
        self._pools = GuardedPools(options)
        super().__init__(pool_connections=options.pools, pool_maxsize=options.per_host, max_retries=0)

    def init_poolmanager(self, *args: Any, **kwargs: Any) -> None:
        """Use the guarded pools."""
        self.poolmanager = self._pools

    def get_connection_with_tls_context(
        self, request: requests.PreparedRequest, verify: Any, proxies: Any = None, cert: Any = None
    ) -> HTTPConnectionPool:
        """Return the target's pool. The `verify`, `proxies` and `cert` arguments are ignored."""
        if not isinstance(request, GuardedRequest):
            raise TypeError("The request URL must pass SSRF validation before connecting.")
        return self._pools.get_pool(request.target, request.certificates)

    def request_url(self, request: requests.PreparedRequest, proxies: Any) -> str:
        """Return the validated path and query, never the absolute URL that a proxy would receive."""
        if not isinstance(request, GuardedRequest):
            raise TypeError("The request URL must pass SSRF validation before connecting.")
        return request.target.path

    def cert_verify(self, conn: Any, url: str, verify: Any, cert: Any) -> None:
        """Do nothing. The pool's TLS context verifies certificates without reloading the CA bundle."""

    def proxy_manager_for(self, proxy: str, **proxy_kwargs: Any) -> Any:
        """Raise TypeError. Guarded connections open their own tunnel through PROXY_URL."""
        raise TypeError("proxies are not supported")

    def build_response(self, req: requests.PreparedRequest, resp: Any) -> requests.Response:
        """Wrap urllib3's response without parsing cookies."""
        response = requests.Response()
        response.request = req
        response.url = req.url or ""
        response.raw = resp
        response.status_code = resp.status
        response.reason = resp.reason
        response.headers = resp.headers
        return response
