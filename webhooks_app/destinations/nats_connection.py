"""A synchronous connection to one NATS server, using nats-py on a guarded socket.

A guarded socket enforces a `Budget`, which holds the time and byte limits of the current operation. A `Place`
holds the broker's address and credentials.
"""

import asyncio
import re
import weakref
from collections.abc import Coroutine, Mapping
from contextlib import suppress
from typing import Any, Final

from nats import errors
from nats.aio.msg import Msg
from nats.js.api import Header
from nats.js.errors import APIError

from ..core.errors.services.nats import ERRORS, PROTOCOL
from ..core.secrets.nkeys import UserKey, is_user_seed
from ..exceptions import OutOfResources
from ..net.event_loop import GuardedLoop
from ..net.responses import Failure
from ..net.sockets import Budget, GuardedSocket
from ..net.streams import connect, encrypt, is_quiet
from ..net.tls import get_client_context
from .broker import Place
from .config import Login
from .failover import Node, get_cluster, validate_node
from .nats_limits import LimitedClient

# nats-py requires timeouts. This value is never reached, because the budget's deadline comes first.
UNLIMITED_SECONDS: Final = 3_600
PERMISSION_DENIED: Final = Failure("unauthorized", "permissions")

_FAILURES_BY_CLASS: Final[Mapping[type[Exception], Failure]] = {
    errors.SecureConnRequiredError: Failure("tls", "required"),
    errors.SecureConnWantedError: Failure("tls", "not_offered"),
    errors.ProtocolError: Failure("invalid_response", "protocol"),
    errors.StaleConnectionError: Failure("reset", "closed"),
    errors.ConnectionClosedError: Failure("reset", "closed"),
    errors.TimeoutError: Failure("timeout", "wait"),
}
# A protocol error has no code, so the first words of an unknown one are shown instead.
_FIRST_WORDS: Final = re.compile(r"[a-z]+\b(?: [a-z]+\b){0,2}")


class Inbox:
    """The replies that a connection has received.

    Attributes:
        subject: The prefix of the subjects on which replies arrive.
        denied_count: The number of messages that the NATS user was not permitted to publish. If this is None,
            denials are not counted, and a denial fails the whole connection.
        changed: Set when a reply or a denial arrives.
    """

    def __init__(self) -> None:
        self.subject = ""
        self.denied_count: int | None = None
        self.changed = asyncio.Event()
        self._messages: list[Msg] = []

    async def add(self, message: Msg) -> None:
        """Store a reply."""
        self._messages.append(message)
        self.changed.set()

    async def wait(self, seconds: float | None = None) -> bool:
        """Wait for a reply or a denial, and return whether one has arrived."""
        with suppress(TimeoutError):
            async with asyncio.timeout(seconds):
                await self.changed.wait()
        return self.changed.is_set()

    def pop_all(self) -> list[Msg]:
        """Remove and return the stored replies."""
        self.changed.clear()
        messages, self._messages = self._messages, []
        return messages


class Connection:
    """An authenticated connection with an inbox for replies. Close the connection after any exception.

    nats-py's reconnection is disabled. Instead, the caller fails over to another node, so that the SSRF rules
    are applied to each node.
    """

    def __init__(self, place: Place, node: Node, budget: Budget, *, is_encrypted: bool) -> None:
        self._cluster = get_cluster(place)
        with self._cluster.limit_login(budget):
            self._loop = _open_loop(place, node, budget, is_encrypted=is_encrypted)
            self._finalizer = weakref.finalize(self, self._loop.shut_down)
            try:
                self.client = LimitedClient(self._loop.abort)
                options = _build_options(place, is_encrypted=is_encrypted)
                options |= _prepare_credentials(self.client, place.login)
                self.inbox = self.run(_log_in(self.client, self._loop, options), budget)
            except BaseException:
                self.close()
                raise

    def run[T](self, coroutine: Coroutine[Any, Any, T], budget: Budget) -> T:
        """Run a coroutine that uses `client` within the budget, and return its result."""
        try:
            return self._loop.run(coroutine, budget)
        finally:
            self._cluster.add_nodes(self.client.advertised_nodes)

    def is_quiet(self) -> bool:
        """Return whether the connection is still open and has no unread data."""
        return self._loop.error is None and self.client.is_connected and is_quiet(self._loop.stream)

    def close(self) -> None:
        """Close the connection immediately."""
        self._finalizer()


def _open_loop(place: Place, node: Node, budget: Budget, *, is_encrypted: bool) -> GuardedLoop:
    target, addresses = validate_node(place, node, budget)

    def start_tls(stream: GuardedSocket) -> GuardedSocket:
        if not is_encrypted:
            raise errors.SecureConnRequiredError
        return encrypt(stream, target.host, budget, until=budget.deadline, certificates=place.certificates)

    stream = connect(target, budget, is_encrypted=False, addresses=addresses)
    try:
        loop = GuardedLoop(stream, start_tls)
    except OSError as error:  # The loop needs two file descriptors of its own.
        stream.close()
        raise OutOfResources from error
    if is_encrypted:  # nats-py 2.15 logs in without TLS if the server does not ask for it.
        loop.plaintext_error = errors.SecureConnWantedError()
    return loop


async def _log_in(client: LimitedClient, loop: GuardedLoop, options: Mapping[str, Any]) -> Inbox:
    """Log in and subscribe to an inbox.

    The callbacks must not refer to the `Connection` object, or it could never be garbage collected.
    """
    inbox = Inbox()

    async def on_error(error: Exception) -> None:
        if inbox.denied_count is not None and _is_publish_denied(error):
            inbox.denied_count += 1
            inbox.changed.set()
        elif isinstance(error, errors.UnexpectedEOF) and not _is_publish_denied(client.last_error):
            loop.abort(client.last_error or error)  # The server states its reason before it disconnects.
        else:
            loop.abort(error)

    async def on_close() -> None:
        loop.abort(client.last_error or errors.ConnectionClosedError())

    await client.connect(error_cb=on_error, closed_cb=on_close, **options)
    if not client.is_connected:
        raise errors.ConnectionClosedError
    inbox.subject = client.new_inbox()
    await client.subscribe(f"{inbox.subject}.*", cb=inbox.add)
    # Nothing may be published before the server has accepted the subscription. nats-py sends a flush request
    # ahead of its buffered commands, so this task first yields to let nats-py send the subscription.
    await asyncio.sleep(0)
    await client.flush(UNLIMITED_SECONDS)
    return inbox


def _is_publish_denied(error: Exception | None) -> bool:
    return str(error).startswith("nats: permissions violation for publish")


def _build_options(place: Place, *, is_encrypted: bool) -> dict[str, Any]:
    options = {
        "allow_reconnect": False,
        "connect_timeout": UNLIMITED_SECONDS,
        "inbox_prefix": place.options.get("inbox_prefix", "_INBOX"),
        "tls_handshake_first": place.options.get("tls_first") == "true",
    }
    if is_encrypted:
        options["tls"] = get_client_context(place.net.ca_bundle, place.certificates, protocols=())
    return options


def _prepare_credentials(client: LimitedClient, login: Login) -> dict[str, Any]:
    """Return nats-py's options for a login.

    The password field holds a password, a token or an NKey seed. With a seed, the username can be a JWT.
    """
    if is_user_seed(login.password):
        key = UserKey(login.password)
        client.set_public_key(key.public_key)
        return {"signature_cb": key.sign, "user_jwt_cb": login.username.encode if login.username else None}
    if login.username:
        return {"user": login.username, "password": login.password}
    return {"token": login.password or None}


def get_status(reply: Msg) -> tuple[str, str]:
    """Return the status code and the description of a reply from the server, or two empty strings."""
    headers = reply.headers or {}
    return headers.get(Header.STATUS, ""), headers.get(Header.DESCRIPTION, "")


def classify_error(error: Exception) -> Failure | None:
    """Classify a nats-py exception, or return None for any other exception."""
    if isinstance(error, APIError):
        return Failure(*ERRORS.classify(error.err_code or error.code or "", error.description or ""))
    if not isinstance(error, errors.Error):
        return None
    for error_class, failure in _FAILURES_BY_CLASS.items():
        if isinstance(error, error_class):
            return failure
    message = str(error).lower().removeprefix("nats: ")
    if row := ERRORS.find(PROTOCOL, message):
        return Failure(row.error, row.detail)
    words = _FIRST_WORDS.match(message)
    return Failure("unavailable", words[0].replace(" ", "_") if words else "")
