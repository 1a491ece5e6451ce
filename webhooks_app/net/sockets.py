"""Sockets that connect to validated addresses and enforce an attempt's time and size limits.

Other modules call such a socket "guarded". A `Budget` holds the limits. They are enforced on the socket,
below the HTTP library, so they cover the status line, the headers, interim responses, chunk framing and the
body.
"""

import errno
import io
import selectors
import socket
import sys
from collections.abc import Sequence
from contextvars import ContextVar
from ipaddress import ip_address
from time import monotonic
from typing import Any

from .interruptions import measure_interruption, process_clock
from .local_faults import is_out_of_ports, is_resource_error, report_local_fault
from .request import NetOptions, Request

# The phases of an attempt, in order. In WAIT, the request has been sent and the response has not arrived. The
# error code of a failure depends on the phase.
DNS, CONNECT, TLS, SEND, WAIT, BODY = "dns", "connect", "tls", "send", "wait", "body"
# This avoids epoll, because a forked child would share its parent's epoll object. Windows has no poll().
Selector: type[selectors.BaseSelector] = getattr(selectors, "PollSelector", selectors.SelectSelector)


class DeadlineExceeded(TimeoutError):
    """The attempt timed out. This subclasses TimeoutError so that urllib3 handles it as a timeout."""


class TooMuchData(Exception):
    """The response exceeds the size limit. This is not an OSError, so that libraries do not suppress it."""


# Each read, line or chunk uses at least this much of the byte limit, even if it is smaller. This limits the
# CPU time that a response made of many tiny pieces can use.
MIN_CHARGE_BYTES = 128
# The maximum size of one read. A buffered reader asks for 128 kB, so that reading the
# headers could use up the budget on the body behind them.
MAX_READ_BYTES = 16_384
# A timeout of 0 would make the socket non-blocking.
_BUFFERED_READ_SECONDS = 0.001


class Budget:
    """The state of one attempt: its remaining time and bytes, its request and its connection.

    The budget is passed to every network call of the attempt. It therefore holds not only the limits, but
    also the details that those calls need (`path`, `headers`) or report (`phase`, `peer`, `reused`).

    Attributes:
        deadline: The `time.monotonic()` time at which the attempt times out.
        bytes_left: How many more bytes can be received. To "charge" the budget is to reduce this number.
        owner: Identifies the tenant, partner or platform that the endpoint belongs to. If a TLS handshake
            uses too much CPU time, new handshakes for this owner are blocked for a while.
        path: The request's original path and query, which are sent instead of urllib3's re-encoded version.
        headers: The request's original headers. Headers that other libraries add are not sent.
        phase: The step that the attempt has reached, from DNS to BODY.
        peer: The IP address of the server, once a connection is open.
        reused: Whether the request was sent on a connection that an earlier attempt opened.
        has_response: Whether any part of the response has arrived. TLS messages are not a part of it.
        status: The response's final status, or 0 until that has arrived.
        tls_cpu_seconds: The CPU time that OpenSSL has used for the data after the first handshake.
        outer_exception: The exception that the caller was handling when the attempt started, if any.
        was_delayed: Whether the process was interrupted before the request had been sent.
    """

    __slots__ = (
        "_interruption_offset",
        "bytes_left",
        "connect_timeout",
        "deadline",
        "has_response",
        "headers",
        "options",
        "outer_exception",
        "owner",
        "path",
        "peer",
        "phase",
        "requires_new_connection",
        "reused",
        "started",
        "status",
        "tls_cpu_seconds",
        "total_timeout",
        "was_delayed",
    )

    def __init__(self, request: Request, options: NetOptions) -> None:
        self.options = options
        self.started = monotonic()
        self.deadline = self.started + request.total_timeout
        self.connect_timeout = request.connect_timeout
        self.total_timeout = request.total_timeout
        self.owner = request.owner
        self.bytes_left = options.max_response_bytes
        self.has_response = False
        self.status = 0
        self.tls_cpu_seconds = 0.0
        self.path = "/"
        self.headers: dict[str, str] = {}
        self.phase = DNS
        self.peer: str | None = None
        self.reused = False
        self.requires_new_connection = False
        # Python adds this exception to the `__context__` of the attempt's errors, but it is not their cause.
        self.outer_exception = sys.exc_info()[1]
        self._interruption_offset = process_clock.get().read()
        self.was_delayed = False

    def interrupted_seconds(self) -> float:
        """Return for how long the process has been interrupted since the attempt started."""
        return measure_interruption(process_clock.get(), self._interruption_offset)

    def start_waiting(self) -> None:
        """Enter the phase in which the request has been sent and the response has not arrived."""
        self.phase = WAIT
        self.was_delayed = bool(self.interrupted_seconds())

    def read_timeout(self) -> float:
        """Return the timeout for a read. Raises DeadlineExceeded.

        After an interruption, data that has already arrived can be read although the deadline has passed.
        """
        if self.deadline <= monotonic() and self.interrupted_seconds():
            return _BUFFERED_READ_SECONDS
        return self.seconds_left()

    def seconds_left(self) -> float:
        """Return the remaining seconds, always more than 0. Raises DeadlineExceeded."""
        seconds = self.deadline - monotonic()
        if seconds <= 0:
            raise DeadlineExceeded("the attempt timed out")
        return seconds

    def charge_bytes(self, received: int) -> None:
        """Charge the budget for received bytes. Raises TooMuchData."""
        self._spend(max(received, MIN_CHARGE_BYTES))

    def charge_overhead(self) -> None:
        """Charge MIN_CHARGE_BYTES for parsing one line, chunk or TLS record. Raises TooMuchData."""
        self._spend(MIN_CHARGE_BYTES)

    def _spend(self, size: int) -> None:
        self.bytes_left -= size
        if self.bytes_left < 0:
            raise TooMuchData("the response is too large")

    def start_body(self) -> None:
        """Enter the body phase, and shorten the deadline to the body timeout."""
        self.phase = BODY
        self.deadline = min(self.deadline, monotonic() + self.options.body_timeout)

    def reset_for_retry(self) -> None:
        """Prepare to retry on a new connection within the remaining time."""
        self.phase = DNS
        self.peer = None
        self.reused = False
        self.requires_new_connection = True

    def duration_ms(self) -> int:
        """Return the milliseconds since the attempt started."""
        return round((monotonic() - self.started) * 1000)


current_budget: ContextVar[Budget | None] = ContextVar("webhooks_attempt", default=None)


def get_budget() -> Budget:
    """Return the current attempt's budget. Raises RuntimeError outside an attempt."""
    budget = current_budget.get()
    if budget is None:
        raise RuntimeError("A guarded connection can be used only during a delivery attempt.")
    return budget


class GuardedSocket(socket.socket):
    """A socket that limits each read and write to the remaining budget."""

    budget: Budget | None = None
    peer: str | None = None
    has_trailing_data = False
    _reads_disabled = False

    def recv_into(self, buffer: Any, nbytes: int = 0, flags: int = 0) -> int:
        """Read into `buffer` within the budget."""
        if self._reads_disabled:
            raise BlockingIOError(errno.EAGAIN, "reads are disabled")
        if self.budget is None:
            return super().recv_into(buffer, nbytes or len(buffer), flags)
        if self.gettimeout() != 0:  # A non-blocking socket must stay non-blocking.
            self.settimeout(self.budget.read_timeout())
        received = super().recv_into(buffer, min(nbytes or len(buffer), MAX_READ_BYTES), flags)
        self.budget.charge_bytes(received)
        return received

    def recv(self, size: int, flags: int = 0) -> bytes:
        """Read up to `size` bytes within the budget.

        The buffer size is capped because libraries request whatever length the server has announced.
        """
        buffer = bytearray(min(size, MAX_READ_BYTES))
        return bytes(memoryview(buffer)[: self.recv_into(buffer, 0, flags)])

    def send(self, data: Any, flags: int = 0) -> int:
        """Write data within the budget."""
        if self.budget is not None:
            self.settimeout(self.budget.seconds_left())
        return super().send(data, flags)

    def send_raw(self, data: Any) -> int:
        """Write without TLS or a timeout, for a caller that encrypts the data and enforces the deadline."""
        return super().send(data)

    def sendall(self, data: Any, flags: int = 0) -> None:
        """Write all data within the budget. The socket timeout applies to the whole call."""
        if self.budget is not None:
            self.settimeout(self.budget.seconds_left())
        super().sendall(data, flags)

    def check_trailing_data(self, reader: io.BufferedReader) -> None:
        """Prevent the connection from being reused if `reader` has data beyond the end of the response."""
        # With reads disabled, peek() returns only the data that is already buffered, and never waits.
        self._reads_disabled = True
        try:
            self.has_trailing_data = self.has_trailing_data or bool(reader.peek(1))
        except OSError:
            self.has_trailing_data = True
        finally:
            self._reads_disabled = False


def open_connection(addresses: Sequence[str], port: int, *, until: float) -> GuardedSocket:
    """Try the addresses in order, dividing the remaining time between them, and return a connected socket.

    `until` is a `time.monotonic()` deadline.

    Raises:
        OSError: The error from the last address, or TimeoutError if no time was left.
        OutOfResources: This machine has no descriptor, buffer or port for the connection.
    """
    error: OSError = TimeoutError("no time left to connect")
    for index, address in enumerate(addresses):
        seconds_left = until - monotonic()
        if seconds_left <= 0:
            break
        try:
            return _connect_address(address, port, timeout=seconds_left / (len(addresses) - index))
        except OSError as failure:
            if is_resource_error(failure) or is_out_of_ports(failure.errno, address):
                raise report_local_fault(failure) from failure
            error = failure
    raise error


def _connect_address(address: str, port: int, *, timeout: float) -> GuardedSocket:
    family = socket.AF_INET if ip_address(address).version == 4 else socket.AF_INET6
    connection = GuardedSocket(family, socket.SOCK_STREAM)
    try:
        connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        connection.settimeout(timeout)
        connection.connect((address, port))
        _check_peer(connection, address)
        connection.peer = address
    except BaseException:
        connection.close()
        raise
    return connection


def _check_peer(connection: socket.socket, address: str) -> None:
    """Check that the socket is connected to the validated address, and is not connected to itself.

    A loopback socket can connect to itself if the kernel assigns it the same port that it connects to.
    """
    try:
        peer, local = connection.getpeername()[:2], connection.getsockname()[:2]
    except OSError as error:
        raise ConnectionResetError(errno.ECONNRESET, "reset while connecting") from error
    peer_address, _ = peer
    if ip_address(peer_address) != ip_address(address) or peer == local:
        raise ConnectionRefusedError(errno.ECONNREFUSED, "connected to an unexpected address")
