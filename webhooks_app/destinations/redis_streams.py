"""Redis Streams: each event is an entry, and counts once the server has answered with the entry's id.

`rediss://host:6380/orders`, in which `orders` is the stream. The client is redis-py, which is there for
Celery's sake already; its connections are made by us.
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

from ..core.faults import Fault
from ..core.states import AttemptResult
from ..core.texts import say
from ..net.replies import Failure
from ..net.sockets import Budget, GuardedSocket
from ..net.streams import connect, is_quiet
from .broker import Broker, Connections, Place, Record, refused, stored

# Bytes of answers to one batch: honest ones are short, and redis-py is slow with long lines in small pieces.
MOST_READ: Final = 262_144
# Bytes that every Redis takes. One that says otherwise could have a batch sent again for each of its events.
ALWAYS_FITS: Final = 1_048_576
# Milliseconds that replicas get to store a batch.
REPLICATION: Final = 1_000
# redis-py has classes for some of the server's codes, and leaves the others at the beginning of the text.
_CLASSES: Final[Mapping[type[RedisError], Failure]] = {
    AuthenticationError: Failure("unauthorized", "NOAUTH"),
    NoPermissionError: Failure("unauthorized", "NOPERM"),
    OutOfMemoryError: Failure("throttled", "OOM"),
    MovedError: Failure("target_missing", "MOVED"),  # to another node of a cluster
    InvalidResponse: Failure("invalid_response", "protocol"),
}
_CODES: Final = {"WRONGTYPE": "target_missing", "MISCONF": "unavailable", "NOREPLICAS": "unavailable"}
_NUMBER: Final = re.compile("[0-9]{1,4}").fullmatch
_ENTRY_ID: Final = re.compile(rb"[0-9]{1,20}-[0-9]{1,20}").fullmatch


class RedisConnection(Connection):
    """redis-py's connection, on a stream of ours. It tries nothing twice: an event would be stored twice."""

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
        trusted = self._place.certificates
        self.stream = connect(
            self._place.target, self._budget, is_encrypted=self._is_encrypted, certificates=trusted
        )
        return self.stream

    def is_quiet(self) -> bool:
        """Whether the server has neither closed it nor said anything since it was used."""
        return is_quiet(self.stream)

    def close(self) -> None:
        """Close the socket."""
        self.disconnect()

    def ask(self, commands: Sequence[tuple[object, ...]]) -> None:
        """Send commands together; `answer` has what the server says to each."""
        with suppress(BrokenPipeError, ConnectionResetError):  # it may have said why it hung up
            for piece in self.pack_commands(commands):
                self.stream.sendall(piece)

    def answer(self) -> object:
        """Return the next answer; one that tells of an error is returned as well."""
        try:
            return self.read_response()
        except ResponseError as error:
            return error


def _entry(place: Place, record: Record) -> tuple[object, ...]:
    """Return the command that adds an event; it makes no stream, for nobody would read a misspelt one."""
    fields: dict[str, str | bytes] = {
        **dict(record.headers),
        **{f"ce_{name}": value for name, value in record.attributes.items()},
        "content-type": record.media_type,
        "data": record.body,
    }
    flat = [part for pair in fields.items() for part in pair]
    return "XADD", record.named(place.path), "NOMKSTREAM", "*", *flat


def _result_of(answer: object) -> AttemptResult:
    """Return what an answer to XADD means."""
    if isinstance(answer, RedisError):
        return refused(*_meaning(answer))
    if answer is None:
        return refused("target_missing", "no_stream")
    if isinstance(answer, bytes) and _ENTRY_ID(answer):
        return stored({"entry": answer.decode()})
    return refused("invalid_response", "entry_id")


def _meaning(error: RedisError) -> Failure:
    known = (_CLASSES[kind] for kind in type(error).__mro__ if kind in _CLASSES)
    code = str(error).partition(" ")[0]
    return next(known, None) or Failure(_CODES.get(code, "unavailable"), code if code in _CODES else "")


class RedisStreams(Broker):
    """Adds entries, many in one go, on a connection for each thread that is at it."""

    kind = "redis"
    ports = {"rediss": 6380, "redis": 6379}
    plain = ("redis",)
    options = ("db", "replicas")

    def __init__(self) -> None:
        self._connections = Connections[RedisConnection]()

    def check(self, path: str, options: Mapping[str, str]) -> None:
        """Refuse a URL without a stream, and options that are no numbers."""
        if not path:
            raise Fault("url", say("must name a stream: …/orders"))
        for name, value in options.items():
            if not _NUMBER(value):
                raise Fault("url", say("has the option {name}, which must be a number", name=name))

    def send(
        self, place: Place, records: Sequence[Record], results: dict[int, AttemptResult], budget: Budget
    ) -> None:
        """Add all records; with `replicas`, none counts before so many have it."""
        budget.bytes_left = MOST_READ

        def open_one() -> RedisConnection:
            return RedisConnection(place, budget, is_encrypted=self.is_encrypted(place))

        while waiting := {position: each for position, each in enumerate(records) if position not in results}:
            connection, is_open = self._connections.take(place, open_one), False
            connection.stream.budget, budget.peer = budget, connection.stream.peer
            try:
                is_open = _add(connection, place, waiting, results)
            finally:
                if is_open:
                    self._connections.give_back(place, connection)
                else:
                    connection.close()  # late answers would be taken for those of the next batch

    def failure(self, error: Exception) -> Failure | None:
        """Return what an error of redis-py means."""
        if not isinstance(error, RedisError) or isinstance(error.__context__, OSError):
            return None
        return Failure("reset", "closed") if type(error) is ConnectionError else _meaning(error)


def _add(
    connection: RedisConnection,
    place: Place,
    records: Mapping[int, Record],
    results: dict[int, AttemptResult],
) -> bool:
    """Add records by their positions; return False when the server has hung up at one that is too large."""
    replicas = int(place.options.get("replicas", 0))
    commands = [_entry(place, record) for record in records.values()]
    connection.ask([*commands, ("WAIT", replicas, REPLICATION)] if replicas else commands)
    found = dict[int, AttemptResult]() if replicas else results
    for position, record in records.items():
        answer = connection.answer()
        if len(record.body) > ALWAYS_FITS and "invalid bulk length" in str(answer):
            results[position] = refused("payload_too_large", "proto-max-bulk-len")
            return False
        found[position] = _result_of(answer)
    if replicas:
        reached = connection.answer()
        if not isinstance(reached, int) or reached < replicas:
            few = refused("unavailable", "NOREPLICAS")
            found = {position: few if each.ok else each for position, each in found.items()}
        results.update(found)
    return True
