"""The Redis Streams destination. An event is delivered once the server has returned its entry ID.

The URL's path is the stream, as in `rediss://host:6380/orders`. The client is redis-py, which is already
installed for Celery, running on a guarded socket.
"""

import re
from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import Final

from redis import Connection
from redis.backoff import NoBackoff
from redis.exceptions import (
    AuthenticationError,
    ConnectionError,
    InvalidResponse,
    MovedError,
    NoPermissionError,
    OutOfMemoryError,
    RedisError,
    ResponseError,
)
from redis.retry import Retry

from ..core.states import AttemptResult
from ..core.texts import say
from ..core.validation import InvalidValue
from ..net.responses import Failure
from ..net.sockets import Budget, GuardedSocket
from ..net.streams import connect, is_quiet
from .broker import MAX_SEED_HOSTS, Broker, Connections, Place, Record, refused, stored

# The limit per batch. Normal responses are short, and redis-py parses long, fragmented lines slowly.
MAX_RESPONSE_BYTES: Final = 262_144
# Every Redis server accepts values of this size. Trusting a size error below it would let a malicious server
# cause the batch to be resent once for each event.
MIN_BULK_LIMIT_BYTES: Final = 1_048_576
# How long replicas have to acknowledge a batch.
REPLICATION_TIMEOUT_MS: Final = 1_000
# redis-py has exception classes for some error codes. For the others, the message starts with the code.
_FAILURES_BY_CLASS: Final[Mapping[type[RedisError], Failure]] = {
    AuthenticationError: Failure("unauthorized", "NOAUTH"),
    NoPermissionError: Failure("unauthorized", "NOPERM"),
    OutOfMemoryError: Failure("throttled", "OOM"),
    MovedError: Failure("target_missing", "MOVED"),  # The stream is on another cluster node.
    InvalidResponse: Failure("invalid_response", "protocol"),
}
_ERROR_CODES: Final = {"WRONGTYPE": "target_missing", "MISCONF": "unavailable", "NOREPLICAS": "unavailable"}
_NUMBER: Final = re.compile("[0-9]{1,4}").fullmatch
_ENTRY_ID: Final = re.compile(rb"[0-9]{1,20}-[0-9]{1,20}").fullmatch


class RedisConnection(Connection):
    """A redis-py connection on a guarded socket. Retries are disabled because they would duplicate events."""

    stream: GuardedSocket

    def __init__(self, place: Place, budget: Budget, *, is_encrypted: bool) -> None:
        super().__init__(
            host=place.target.host,
            port=place.target.port,
            db=int(place.options.get("db", 0)),
            username=place.login.username,
            password=place.login.password,
            protocol=2,
            retry=Retry(NoBackoff(), 0),
        )
        self._place, self._budget, self._is_encrypted = place, budget, is_encrypted
        self.connect()

    def _connect(self) -> GuardedSocket:
        certificates = self._place.certificates
        self.stream = connect(
            self._place.target, self._budget, is_encrypted=self._is_encrypted, certificates=certificates
        )
        return self.stream

    def is_quiet(self) -> bool:
        """Return whether the connection is still open and has no unread data."""
        return is_quiet(self.stream)

    def close(self) -> None:
        """Close the socket."""
        self.disconnect()

    def send_commands(self, commands: Sequence[tuple[object, ...]]) -> None:
        """Send pipelined commands. Call `read_reply()` once for each of them."""
        # The server may have sent an error before it disconnected.
        with suppress(BrokenPipeError, ConnectionResetError):
            for chunk in self.pack_commands(commands):
                self.stream.sendall(chunk)

    def read_reply(self) -> object:
        """Return the next reply. An error reply is returned instead of raised."""
        try:
            return self.read_response()
        except ResponseError as error:
            return error


def _build_xadd(place: Place, record: Record) -> tuple[object, ...]:
    """Return the XADD command for an event. NOMKSTREAM turns a misspelled stream name into an error."""
    fields: dict[str, str | bytes] = {
        **dict(record.headers),
        **{f"ce_{name}": value for name, value in record.attributes.items()},
        "content-type": record.media_type,
        "data": record.body,
    }
    flat = [part for pair in fields.items() for part in pair]
    return "XADD", record.named(place.path), "NOMKSTREAM", "*", *flat


def _parse_xadd_reply(reply: object) -> AttemptResult:
    """Convert an XADD reply into a result."""
    if isinstance(reply, RedisError):
        return refused(*_classify_error(reply))
    if reply is None:
        return refused("target_missing", "no_stream")
    if isinstance(reply, bytes) and _ENTRY_ID(reply):
        return stored({"entry": reply.decode()})
    return refused("invalid_response", "entry_id")


def _classify_error(error: RedisError) -> Failure:
    matches = (_FAILURES_BY_CLASS[kind] for kind in type(error).__mro__ if kind in _FAILURES_BY_CLASS)
    code = str(error).partition(" ")[0]
    return next(matches, None) or Failure(
        _ERROR_CODES.get(code, "unavailable"), code if code in _ERROR_CODES else ""
    )


class RedisStreams(Broker):
    """Add pipelined batches of entries, using one connection per active thread."""

    kind = "redis"
    ports = {"rediss": 6380, "redis": 6379}
    plain = ("redis",)
    max_hosts = MAX_SEED_HOSTS
    options = ("db", "replicas")

    def __init__(self) -> None:
        self._connections = Connections[RedisConnection]()

    def check(self, path: str, options: Mapping[str, str]) -> None:
        """Check that the URL specifies a stream and that its options are numbers. Raises InvalidValue."""
        if not path:
            raise InvalidValue("url", say("must name a stream: …/orders"))
        for name, value in options.items():
            if not _NUMBER(value):
                raise InvalidValue("url", say("has the option {name}, which must be a number", name=name))

    def send(
        self, place: Place, records: Sequence[Record], results: dict[int, AttemptResult], budget: Budget
    ) -> None:
        """Add all records.

        With the `replicas` option, they succeed only once that many replicas have them.
        """
        budget.bytes_left = MAX_RESPONSE_BYTES

        def open_connection() -> RedisConnection:
            return RedisConnection(place, budget, is_encrypted=self.is_encrypted(place))

        while pending := {index: record for index, record in enumerate(records) if index not in results}:
            connection, is_open = self._connections.take(place, open_connection), False
            connection.stream.budget, budget.peer = budget, connection.stream.peer
            try:
                is_open = _add_entries(connection, place, pending, results)
            finally:
                if is_open:
                    self._connections.give_back(place, connection)
                else:
                    connection.close()  # Late replies could be mistaken for those of the next batch.

    def failure(self, error: Exception) -> Failure | None:
        """Classify a redis-py error."""
        if not isinstance(error, RedisError) or isinstance(error.__context__, OSError):
            return None
        return Failure("reset", "closed") if type(error) is ConnectionError else _classify_error(error)


def _add_entries(
    connection: RedisConnection,
    place: Place,
    records: Mapping[int, Record],
    results: dict[int, AttemptResult],
) -> bool:
    """Add the records. Return False if the server disconnected because a record was too large."""
    replicas = int(place.options.get("replicas", 0))
    commands = [_build_xadd(place, record) for record in records.values()]
    connection.send_commands(
        [*commands, ("WAIT", replicas, REPLICATION_TIMEOUT_MS)] if replicas else commands
    )
    outcomes = dict[int, AttemptResult]() if replicas else results
    for index, record in records.items():
        reply = connection.read_reply()
        if len(record.body) > MIN_BULK_LIMIT_BYTES and "invalid bulk length" in str(reply):
            results[index] = refused("payload_too_large", "proto-max-bulk-len")
            return False
        outcomes[index] = _parse_xadd_reply(reply)
    if replicas:
        acknowledged = connection.read_reply()
        if not isinstance(acknowledged, int) or acknowledged < replicas:
            unreplicated = refused("unavailable", "NOREPLICAS")
            outcomes = {index: unreplicated if result.ok else result for index, result in outcomes.items()}
        results.update(outcomes)
    return True
