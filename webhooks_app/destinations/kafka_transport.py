"""Give kafka-python connections that follow the app's URL rules, proxy, TLS settings and size limits."""

import concurrent.futures
import threading
from collections.abc import Callable
from contextlib import suppress
from copy import copy
from functools import partial
from typing import Any, Final

from kafka.future import Future
from kafka.net.sasl import get_sasl_mechanism, register_sasl_mechanism
from kafka.net.sasl.scram import SaslMechanismScram
from kafka.net.transport import KafkaTCPTransport
from kafka.protocol.consumer import FetchRequest

from ..core.addresses.ssrf import Refused
from ..exceptions import OutOfResources
from ..net.responses import Failure, classify_network_error
from ..net.sockets import MAX_READ_BYTES, Budget, GuardedSocket
from ..net.tls import GuardedTLSSocket
from .broker import Place
from .failover import Node, classify_blocked_node, connect_node, get_cluster
from .kafka_errors import CLIENT_ID, ConnectionFailedError

SCRAM_MECHANISMS: Final = ("SCRAM-SHA-256", "SCRAM-SHA-512")
# The maximum size of a response that contains no records, because parsing in Python is slow. The metadata for
# 1,000 partitions is about 50,000 bytes.
MAX_RESPONSE_BYTES: Final = 262_144
# The server chooses the iteration count, and each iteration costs the client CPU time. Kafka's default is
# 4,096.
MAX_SCRAM_ITERATIONS: Final = 100_000


async def open_stream(
    loop: Any, place: Place, broker: Any, budget: Budget, *, is_encrypted: bool
) -> GuardedSocket:
    """Validate a broker and connect to it in a thread, so that a slow broker cannot delay the others.

    Raises ConnectionFailedError or OutOfResources.
    """
    node, finished = Node(broker.host.lower(), broker.port), Future()
    result = concurrent.futures.Future[GuardedSocket]()
    # The budget tracks the phase (DNS, connect or TLS) that determines the error code. Connections are opened
    # concurrently, so each one needs its own copy.
    connection_budget = copy(budget)

    def notify() -> None:
        finished.success(None)

    def run() -> None:
        try:
            result.set_result(connect_node(place, node, connection_budget, is_encrypted=is_encrypted))
        except Exception as error:
            if isinstance(error, Refused) and not get_cluster(place).is_seed(node):
                result.set_exception(ConnectionFailedError(classify_blocked_node(error)))
            else:
                result.set_exception(_convert_error(error, connection_budget))
        budget.peer = connection_budget.peer or budget.peer
        with suppress(RuntimeError):  # The client was closed in the meantime.
            loop.call_soon_threadsafe(notify)

    try:
        threading.Thread(target=run, name=f"{CLIENT_ID}-connect", daemon=True).start()
    except RuntimeError as error:
        raise OutOfResources from error
    try:
        await finished
    except GeneratorExit:
        result.add_done_callback(_close_unused_stream)
        raise
    return result.result()


def _close_unused_stream(result: concurrent.futures.Future[GuardedSocket]) -> None:
    if result.exception() is None:
        result.result().close()


def _convert_error(error: Exception, budget: Budget) -> Exception:
    try:
        return ConnectionFailedError(classify_network_error(error, budget))
    except Exception as unclassified:  # This is OutOfResources, or `error` itself.
        return unclassified


class _RawSocket:
    """The socket as the library sees it. Writes bypass TLS, because `Transport` has encrypted the data."""

    def __init__(self, stream: GuardedSocket) -> None:
        self.fileno, self.close = stream.fileno, stream.close
        self.getpeername, self.getsockname = stream.getpeername, stream.getsockname
        self.send = stream.send_raw

    def shutdown(self, how: int) -> None:
        """Do nothing, because a shutdown in a forked child would end the parent's connection."""


class Transport(KafkaTCPTransport):  # type: ignore[misc]
    """A non-blocking transport that counts everything it reads toward the current operation's byte limit."""

    def __init__(self, loop: Any, stream: GuardedSocket, host: str, get_budget: Callable[[], Budget]) -> None:
        super().__init__(loop, _RawSocket(stream), host=host)
        self._stream, self._get_budget = stream, get_budget
        stream.setblocking(False)

    def write(self, data: bytes) -> None:
        """Queue data for sending."""
        self._get_budget().peer = self._stream.peer
        super().write(self._stream.encrypt(data) if isinstance(self._stream, GuardedTLSSocket) else data)

    async def _read_from_sock(self) -> None:
        try:
            await super()._read_from_sock()
        except Exception as error:  # The library would keep waiting after a response that it cannot parse.
            self.abort(error)

    def _sock_recv(self) -> tuple[bytes, Exception | None]:
        budget = self._stream.budget = self._get_budget()
        parser = self._protocol.parser
        expects_records = any(
            each.request_api_key == FetchRequest.API_KEY for each in parser.in_flight_requests
        )
        parser._max_frame_size = budget.options.max_response_bytes if expects_records else MAX_RESPONSE_BYTES
        chunks = list[bytes]()
        try:
            while chunk := self._stream.recv(MAX_READ_BYTES):
                chunks.append(chunk)
            # A broker disconnects after it rejects a login, and that response must still be processed.
            if not chunks:
                return b"", ConnectionFailedError(Failure("reset", "closed"))
        except BlockingIOError:
            pass
        except Exception as error:
            return b"", _convert_error(error, budget)
        self._stream.setblocking(False)  # TLS sets a timeout if it has to write during a read.
        return b"".join(chunks), None


class _LimitedScram(SaslMechanismScram):  # type: ignore[misc]
    """SCRAM with a lower limit on the CPU time that a server can demand."""

    def __init__(self, *, sasl_plain_username: str, **config: Any) -> None:
        # RFC 5802, section 5.1, requires these escapes. The library sends the name unchanged.
        username = sasl_plain_username.replace("=", "=3D").replace(",", "=2C")
        super().__init__(sasl_plain_username=username, **config)

    def receive(self, auth_bytes: bytes) -> Any:
        for field in auth_bytes.decode().split(","):
            if field.startswith("i=") and int(field[2:]) > MAX_SCRAM_ITERATIONS:
                raise ConnectionFailedError(Failure("invalid_response", "too_many_scram_iterations"))
        return super().receive(auth_bytes)


def _create_scram(default: Callable[..., Any], **config: Any) -> Any:
    """Use `_LimitedScram` only for the app's clients, because all Kafka clients share the SASL registry."""
    return (_LimitedScram if config.get("client_id") == CLIENT_ID else default)(**config)


for _name in SCRAM_MECHANISMS:
    register_sasl_mechanism(_name, partial(_create_scram, get_sasl_mechanism(_name)), overwrite=True)
