"""Connections for broker clients, with SSRF protection and a deadline for the whole batch.

Client libraries apply their timeouts to each read, so a server that sends one byte at a time never triggers a
timeout. The connections from this module limit every read and write to the batch's remaining time. A `Budget`
holds that time, and the number of bytes that can still be received. A "stream" here is a connected socket.
"""

from collections.abc import Sequence
from dataclasses import replace
from selectors import EVENT_READ
from time import monotonic
from typing import Final

from ..core.addresses.ssrf import Target
from . import guard, sockets
from .proxy import get_proxy
from .request import Certificates, NetOptions, Request
from .sockets import Budget, GuardedSocket, Selector, open_connection
from .tls import GuardedTLSSocket, get_client_context

# The maximum size in bytes of a broker's responses to one batch.
MAX_RESPONSE_BYTES: Final = 4_194_304


def build_budget(
    options: NetOptions,
    *,
    until: float,
    connect_timeout: float,
    owner: str,
    max_response_bytes: int = MAX_RESPONSE_BYTES,
) -> Budget:
    """Return the time and byte limits for one batch. `until` is a `time.monotonic()` deadline."""
    seconds_left = max(0.001, until - monotonic())
    # A budget takes its timeouts from a request. This request is never sent.
    request = Request("", (), b"", connect_timeout=connect_timeout, total_timeout=seconds_left, reply_bytes=0)
    request.owner = owner
    budget = Budget(request, replace(options, max_response_bytes=max_response_bytes))
    budget.phase = sockets.WAIT  # `connect()` changes the phase if a new connection is needed.
    return budget


def is_quiet(stream: GuardedSocket) -> bool:
    """Return whether the socket can be reused, which means that it is open and has no unread data."""
    return stream.fileno() >= 0 and not _wait_for_socket(stream, 0)


def wait_for(stream: GuardedSocket, seconds: float) -> bool:
    """Wait up to `seconds`, and return whether the stream is readable or closed."""
    if isinstance(stream, GuardedTLSSocket) and stream.has_more:
        return True
    return _wait_for_socket(stream, seconds)


def _wait_for_socket(stream: GuardedSocket, seconds: float) -> bool:
    with Selector() as selector:
        selector.register(stream.fileno(), EVENT_READ)
        return bool(selector.select(seconds))


def connect(
    target: Target,
    budget: Budget,
    *,
    is_encrypted: bool,
    certificates: Certificates | None = None,
    addresses: Sequence[str] = (),
) -> GuardedSocket:
    """Resolve the host, validate its addresses and connect within the budget, using TLS if `is_encrypted`.

    `budget` holds the time and byte limits. If you pass `addresses`, the DNS lookup and the address
    validation are skipped, so you must have validated those addresses yourself.

    Raises:
        Refused: The SSRF rules block one of the host's addresses.
        ResolutionError: The DNS lookup failed.
        OSError: The connection or the TLS handshake failed. This includes ssl.SSLError.
        OutOfResources: A local problem, such as a lack of file descriptors, prevents the connection.
    """
    started = monotonic()
    try:
        return _connect(target, budget, addresses, is_encrypted=is_encrypted, certificates=certificates)
    except OSError, guard.ResolutionError:
        deadline = budget.started + budget.total_timeout
        if monotonic() < deadline or deadline - started >= budget.total_timeout / 2:
            raise
    # A client reconnects when a broker stops responding. The wait for that broker used most of the batch's
    # time, so the timeout must not be reported as a DNS, connection or TLS failure.
    budget.phase = sockets.WAIT
    raise sockets.DeadlineExceeded("the attempt timed out")


def _connect(
    target: Target,
    budget: Budget,
    addresses: Sequence[str],
    *,
    is_encrypted: bool,
    certificates: Certificates | None,
) -> GuardedSocket:
    options = budget.options
    budget.phase = sockets.DNS
    addresses = list(addresses) or guard.resolve_and_validate(
        target.host, options, timeout=budget.seconds_left()
    )
    budget.phase = sockets.CONNECT
    until = min(monotonic() + budget.connect_timeout, budget.deadline)
    if options.proxy:
        stream = get_proxy(options.proxy).connect(addresses, target.port, until=until)
    else:
        stream = open_connection(addresses, target.port, until=until)
    budget.peer = stream.peer
    budget.phase = sockets.WAIT
    stream.budget = budget
    if is_encrypted:
        return encrypt(stream, target.host, budget, until=until, certificates=certificates)
    return stream


def encrypt(
    stream: GuardedSocket,
    host: str,
    budget: Budget,
    *,
    until: float,
    certificates: Certificates | None = None,
) -> GuardedSocket:
    """Upgrade a plain connection to TLS. `until` is a `time.monotonic()` deadline.

    The returned socket replaces `stream`. If the handshake fails, the connection is closed and OSError
    (including ssl.SSLError) is raised.
    """
    budget.phase = sockets.TLS
    try:
        context = get_client_context(budget.options.ca_bundle, certificates, protocols=())
        encrypted = GuardedTLSSocket(stream, context, host)
        stream = encrypted
        encrypted.do_handshake(until, owner=budget.owner)
    except BaseException:
        stream.close()
        raise
    budget.phase = sockets.WAIT
    encrypted.budget = budget
    return encrypted
