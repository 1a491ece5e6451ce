"""The `requests` adapter: guarded pools below, nothing from the environment above.

`send` is the stock one, so tools that patch `HTTPAdapter.send` work. The methods it calls are replaced
where the stock ones read the environment, use proxies, reload the CA bundle or collect cookies.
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

from ..core.ssrf import Target
from . import guard, sockets
from .prepared import Prepared
from .proxy import first_choice, proxy_at
from .request import Certificates, NetOptions
from .sockets import GuardedSocket, dial
from .tls import GuardedTLSSocket, client_context

_MAX_LINE = 65_536
_ENDS_OF_HEAD = (b"\r\n", b"\n", b"")
_STATUS_LINE = re.compile(rb"(HTTP/1\.[0-9]) ([1-9][0-9]{2})(?: ([^\r\n]*))?\r?\n")


class Lines(io.BufferedReader):
    """Counts lines, which cost more than their bytes.

    A CR within a line is read as a space (RFC 9112 2.2): the parser of headers would begin a line there.
    """

    def readline(self, size: int | None = -1) -> bytes:
        """Return the next line, at most `size` bytes of it."""
        line = super().readline(size)
        sockets.current().step()
        if line.count(b"\r") > line.endswith(b"\r\n"):
            return line[:-2].replace(b"\r", b" ") + line[-2:]
        return line


class StrictReply(http.client.HTTPResponse):
    """Takes three-digit statuses only (RFC 9112 4), and notices bytes after the end of the answer."""

    def __init__(self, sock: GuardedSocket, *args: Any, **kwargs: Any) -> None:
        self._socket = sock
        super().__init__(sock, *args, **kwargs)
        self.fp = Lines(self.fp.detach())

    def _read_status(self) -> tuple[str, int, str]:
        """Return the first status that is final, or 100 and 101, which http.client and we know about."""
        while True:
            version, status, reason = self._read_status_line()
            if not 102 <= status <= 199:
                return version, status, reason
            # RFC 9110 15.2: others are interim, whatever they say; the attempt's limits hold for them too.
            while self.fp.readline(_MAX_LINE + 1) not in _ENDS_OF_HEAD:
                pass

    def _read_status_line(self) -> tuple[str, int, str]:
        line = self.fp.readline(_MAX_LINE + 1)
        if not line:
            raise http.client.RemoteDisconnected("closed without an answer")
        match = _STATUS_LINE.fullmatch(line)
        if match is None:
            raise http.client.BadStatusLine("not an HTTP/1 status line")
        return match[1].decode(), int(match[2]), (match[3] or b"").decode("latin-1")

    def _close_conn(self) -> None:
        self._socket.note_surplus(self.fp)
        super()._close_conn()  # type: ignore[misc]


class GuardedConnection(HTTPConnection):
    """Resolves, checks and dials when it is opened, and hands the attempt's budget to its socket."""

    response_class = StrictReply
    # `monotonic()` moments: when it is too old to be used again, and by when it must be open.
    good_until = 0.0
    _until = 0.0
    _peer: str | None = None
    _pending: list[bytes] | None = None
    _own: Mapping[Any, str]

    def _new_conn(self) -> GuardedSocket:
        budget = sockets.current()
        budget.phase = sockets.DNS
        addresses = guard.verified_addresses(self.host, budget.options, timeout=budget.left())
        budget.phase = sockets.CONNECT
        self._until = min(monotonic() + budget.connect_timeout, budget.deadline)
        try:
            if budget.options.proxy:
                proxy, address = proxy_at(budget.options.proxy), first_choice(addresses)
                connection = proxy.connect(address, self.port, until=self._until)
            else:
                connection = dial(addresses, self.port, until=self._until)
        except TimeoutError as error:
            raise ConnectTimeoutError(self, "connect timed out") from error
        except OSError as error:
            raise NewConnectionError(self, "connect failed") from error
        self.good_until = monotonic() + budget.options.conn_max_age
        budget.peer = self._peer = connection.peer
        return connection

    @property
    def is_connected(self) -> bool:
        """Whether the pool may use this connection again: urllib3 asks before it does."""
        if not isinstance(self.sock, GuardedSocket) or self.sock.spoiled:
            return False
        if sockets.current().fresh_only or monotonic() > self.good_until:
            return False
        return super().is_connected

    def request(self, method: str, url: str, *args: Any, **kwargs: Any) -> None:
        """Send head and body in one piece, to exactly the path the URL has: urllib3 would re-encode it."""
        budget = sockets.current()
        if self.sock is None:
            self.connect()
        else:
            budget.reused = budget.peer is None
            budget.peer = self._peer
        if not isinstance(self.sock, GuardedSocket):
            self.close()
            raise RuntimeError("urllib3 opened a connection the guard has not seen")
        self.sock.budget = budget
        budget.phase = sockets.SEND
        self._pending, self._own = [], budget.headers
        super().request(method, budget.path, *args, **kwargs)
        pending, self._pending = b"".join(self._pending), None
        self.sock.sendall(pending)
        budget.phase = sockets.WAIT

    def putheader(self, header: str | bytes, *values: Any) -> None:
        """Write a header if it is the request's own.

        Tools that watch this process add others, such as `baggage`, which tell strangers of its inside.
        """
        if header == "Host" or self._own.get(header) == values[0]:
            http.client.HTTPConnection.putheader(self, header, *values)

    def send(self, data: Any) -> None:
        """Collect what `request` sends."""
        if self._pending is None:
            super().send(data)
        else:
            self._pending.append(bytes(data))


class GuardedTLSConnection(GuardedConnection, HTTPSConnection):
    """The same for https: the handshake happens on the verified socket, for the host's name."""

    def connect(self) -> None:
        """Open the connection. urllib3's own way reads sockets where no limit of ours holds."""
        plain = self._new_conn()
        sockets.current().phase = sockets.TLS
        context = self.ssl_context or client_context()
        self.sock = connection = GuardedTLSSocket(plain, context, self.host.strip("[]").rstrip("."))
        connection.shake_hands(self._until, owner=sockets.current().owner)
        self.is_verified = True


class _SilentInAttempts(logging.Filter):
    """urllib3 logs URLs with their query, which may hold a secret; the attempt's record has the facts."""

    def filter(self, record: logging.LogRecord) -> bool:
        return sockets.running.get() is None


_silent = _SilentInAttempts()
for _name in ("urllib3.connection", "urllib3.connectionpool"):
    logging.getLogger(_name).addFilter(_silent)


Key = tuple[str, str, int, Certificates | None]

# Seconds between two looks for pools that nobody uses any more.
_SWEEP_EVERY = 10.0


class Idle:
    """The idle connections of one host, the last one used first. Lists need no lock for that.

    It is empty until there are some: urllib3's own queue begins with a None for each, which takes time. And
    what is too old to be used again is closed, or a busy host would keep what its busiest moment has opened.
    """

    def __init__(self, maxsize: int) -> None:
        self._most = maxsize
        self._connections: list[Any] = []

    def put(self, connection: Any, block: bool = False, timeout: float | None = None) -> None:
        """Keep a connection. Raises queue.Full."""
        if len(self._connections) >= self._most:
            raise queue.Full
        if connection is None:
            return
        self._connections.append(connection)
        oldest = next(iter(self._connections), connection)
        if oldest.good_until < monotonic():
            with suppress(ValueError):  # somebody has just taken it, and sees that it is too old
                self._connections.remove(oldest)
                oldest.close()

    def get(self, block: bool = False, timeout: float | None = None) -> Any:
        """Return a connection. Raises queue.Empty."""
        try:
            return self._connections.pop()
        except IndexError:
            raise queue.Empty from None

    def qsize(self) -> int:
        """Return how many there are."""
        return len(self._connections)


class GuardedPool(HTTPConnectionPool):
    """What connects to one host."""

    QueueCls = Idle  # type: ignore[assignment]
    ConnectionCls = GuardedConnection


class GuardedTLSPool(HTTPSConnectionPool):
    """The same for https."""

    QueueCls = Idle  # type: ignore[assignment]
    ConnectionCls = GuardedTLSConnection


class GuardedPools(PoolManager):
    """The pools of one transport.

    The least recently used pool makes room for a new one, and a pool whose connections are all too old
    to be used again is dropped. A dropped pool closes its connections once no attempt uses it.
    """

    def __init__(self, options: NetOptions) -> None:
        super().__init__(num_pools=options.pools, maxsize=options.per_host, block=False)
        self.pool_classes_by_scheme = {"http": GuardedPool, "https": GuardedTLSPool}
        self._options = options
        self._used: dict[Key, float] = {}
        self._next_sweep = 0.0
        self._sweeping = Lock()

    def pool_of(self, target: Target, certificates: Certificates | None = None) -> HTTPConnectionPool:
        """Return the target's pool, a new one if need be; whoever has other certificates has another pool."""
        key = (target.scheme, target.host, target.port, certificates)
        now = monotonic()
        self._used[key] = now
        if now >= self._next_sweep and self._sweeping.acquire(blocking=False):
            try:
                self._sweep(now)
            finally:
                self._sweeping.release()
        pool = self.pools.get(key)  # type: ignore[call-overload]
        return pool or self.connection_from_pool_key(key, self._context(target, certificates))  # type: ignore[arg-type]

    def _context(self, target: Target, certificates: Certificates | None) -> dict[str, Any]:
        context = {"scheme": target.scheme, "host": target.host, "port": target.port}
        if target.scheme == "https":
            context["ssl_context"] = client_context(self._options.ca_bundle, certificates)
        return context | self.connection_pool_kw

    def _sweep(self, now: float) -> None:
        self._next_sweep = now + _SWEEP_EVERY
        oldest = now - self._options.conn_max_age
        for key, used in list(self._used.items()):
            if used < oldest:
                self._used.pop(key, None)
                self.pools.pop(key, None)  # type: ignore[call-overload]


class Reply(requests.Response):
    """A response without the cost of a cookie jar and of guessing an encoding."""

    def __init__(self, request: requests.PreparedRequest, raw: Any) -> None:
        self._content = False  # type: ignore[assignment]  # "not read yet"
        self._content_consumed = False
        self._next = None
        self.request = request
        self.raw = raw
        self.status_code = raw.status
        self.headers = raw.headers
        self.reason = raw.reason
        self.url = request.url or ""
        self.history = []
        self.encoding = None


class GuardedAdapter(HTTPAdapter):
    """Sends `Prepared` requests over guarded connections."""

    def __init__(self, options: NetOptions) -> None:
        self._pools = GuardedPools(options)
        super().__init__(pool_connections=options.pools, pool_maxsize=options.per_host, max_retries=0)

    def init_poolmanager(self, *args: Any, **kwargs: Any) -> None:
        """Use the guarded pools."""
        self.poolmanager = self._pools

    def get_connection_with_tls_context(
        self, request: requests.PreparedRequest, verify: Any, proxies: Any = None, cert: Any = None
    ) -> HTTPConnectionPool:
        """Return the target's pool. What is asked for verification, proxies and client keys has no effect."""
        if not isinstance(request, Prepared):
            raise TypeError("only requests with a checked target are sent")
        return self._pools.pool_of(request.target, request.certificates)

    def request_url(self, request: requests.PreparedRequest, proxies: Any) -> str:
        """Return the path and query as checked; never the absolute form meant for proxies."""
        if not isinstance(request, Prepared):
            raise TypeError("only requests with a checked target are sent")
        return request.target.path

    def cert_verify(self, conn: Any, url: str, verify: Any, cert: Any) -> None:
        """The pool's context verifies; the stock method reads the bundle again for each connection."""

    def proxy_manager_for(self, proxy: str, **proxy_kwargs: Any) -> Any:
        """There are no proxies. Raises TypeError."""
        raise TypeError("proxies are not supported")

    def build_response(self, req: requests.PreparedRequest, resp: Any) -> requests.Response:
        """Wrap urllib3's response; cookies are not looked at."""
        return Reply(req, resp)
