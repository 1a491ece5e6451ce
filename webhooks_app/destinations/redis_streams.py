"""The Redis Streams destination. An event is delivered once the server has returned its entry ID.

The URL's path is the stream, as in `rediss://host:6380/orders`. The client is redis-py, which is already
installed for Celery, running on a guarded socket. That socket enforces the batch's time and byte limits (its
`Budget`).
"""

import re
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from functools import partial
from typing import Final

from redis import Connection
from redis.backoff import NoBackoff
from redis.exceptions import (
    AskError,
    AuthenticationError,
    BusyLoadingError,
    ClusterDownError,
    ConnectionError,
    InvalidResponse,
    MasterDownError,
    MovedError,
    NoPermissionError,
    OutOfMemoryError,
    ReadOnlyError,
    RedisError,
    ResponseError,
    TimeoutError,
    TryAgainError,
)
from redis.retry import Retry

from ..core.addresses.ssrf import Refused
from ..core.errors.brokers import WAIT_DENIED
from ..core.errors.services.redis import ERRORS, GENERIC, TOO_LARGE
from ..core.states import AttemptResult
from ..core.text.texts import translatable
from ..core.validation import InvalidValue
from ..net.responses import Failure
from ..net.sockets import Budget, GuardedSocket, TooMuchData
from ..net.streams import is_quiet
from .broker import MAX_SEED_HOSTS, Broker, Connections, Place, Record, refused, stored
from .failover import (
    Node,
    classify_blocked_node,
    classify_node_failure,
    connect_node,
    get_cluster,
    get_pool_key,
    limit_time,
)
from .redis_cluster import ANY_NODE, MAX_REDIRECTS, Route, get_router

# The maximum size of the responses to one batch. Normal responses are short, and redis-py parses long,
# fragmented lines slowly.
MAX_RESPONSE_BYTES: Final = 262_144
# Every Redis server accepts values of this size, so the app believes a "too large" error only for larger
# records. Each such error makes the app resend the rest of the batch. Without this minimum, a malicious
# server could force one such resend for every event in the batch.
MIN_BULK_LIMIT_BYTES: Final = 1_048_576
# How long replicas have to acknowledge a batch.
REPLICATION_TIMEOUT_MS: Final = 1_000
# redis-py has exception classes for some error codes. For the others, the message starts with the code.
_CODES_BY_CLASS: Final[Mapping[type[RedisError], str]] = {
    AuthenticationError: "NOAUTH",  # This includes WRONGPASS.
    NoPermissionError: "NOPERM",
    OutOfMemoryError: "OOM",
    BusyLoadingError: "LOADING",
    MovedError: "MOVED",
    AskError: "ASK",
    TryAgainError: "TRYAGAIN",
    ClusterDownError: "CLUSTERDOWN",  # This includes MASTERDOWN.
    ReadOnlyError: "READONLY",
}
# Before version 6, redis-py's ordinary connection raises a plain ResponseError for these codes.
_CLUSTER_ERRORS: Final[Mapping[str, Callable[[str], ResponseError]]] = {
    "ASK": AskError,
    "CLUSTERDOWN": ClusterDownError,
    "MASTERDOWN": MasterDownError,
    "MOVED": MovedError,
    "TRYAGAIN": TryAgainError,
}
_WAIT_DENIED: Final = Failure("unauthorized", WAIT_DENIED)
_is_error_code: Final = re.compile("[A-Z_]{3,30}").fullmatch
_is_number: Final = re.compile("[0-9]{1,4}").fullmatch
_is_entry_id: Final = re.compile(rb"[0-9]{1,20}-[0-9]{1,20}").fullmatch


class RedisConnection(Connection):
    """A redis-py connection on a guarded socket. Retries are disabled because they would duplicate events."""

    stream: GuardedSocket

    def __init__(self, place: Place, node: Node, budget: Budget, *, is_encrypted: bool) -> None:
        super().__init__(
            host=node.host,
            port=node.port,
            db=int(place.options.get("db", 0)),
            username=place.login.username,
            password=place.login.password,
            protocol=2,
            retry=Retry(NoBackoff(), 0),
        )
        self._place, self._budget, self._is_encrypted = place, budget, is_encrypted
        self.node = node
        try:
            with get_cluster(place).limit_login(budget):
                self.connect()
                if not place.login.password:
                    self._check_anonymous_access()
                self._discover_nodes()
        except BaseException:
            self.close()
            raise

    def _connect(self) -> GuardedSocket:
        self.stream = connect_node(self._place, self.node, self._budget, is_encrypted=self._is_encrypted)
        return self.stream

    def _check_anonymous_access(self) -> None:
        """Raise AuthenticationError if the server requires a login.

        Redis resets the connection after a long command from an unauthenticated client. The reset can discard
        the error message, so the first command must be short.
        """
        self.send_commands([("PING",)])
        self.read_reply()

    def _discover_nodes(self) -> None:
        """Ask this node for the cluster's other nodes, so that they are known if this node fails later.

        If the request fails, nodes are still learned from redirects.
        """
        router, bytes_left = get_router(get_cluster(self._place)), self._budget.bytes_left
        if not router.start_discovery():
            return
        try:
            self.send_commands([("CLUSTER", "SLOTS")])
            router.add_nodes(self.read_reply(), self.node)
            is_open = True
        except TooMuchData, ConnectionError:  # Some proxies disconnect after an unknown command.
            is_open = False
        self._budget.bytes_left = bytes_left  # The list of nodes does not count toward the batch's limit.
        if not is_open:
            self.close()
            self.connect()

    def is_quiet(self) -> bool:
        """Return whether the connection is still open and has no unread data."""
        return is_quiet(self.stream)

    def close(self) -> None:
        """Close the socket."""
        self.disconnect()

    def send_commands(self, commands: Sequence[tuple[object, ...]]) -> None:
        """Send pipelined commands. Call `read_reply()` once for each of them."""
        # Ignore a disconnection here, so that an error that the server sent first can still be read.
        with suppress(BrokenPipeError, ConnectionResetError):
            for chunk in self.pack_commands(commands):
                self.stream.sendall(chunk)

    def read_reply(self) -> object:
        """Return the next reply. An error reply is returned instead of raised."""
        try:
            return self.read_response()
        except ResponseError as error:
            code, _, message = str(error).partition(" ")
            if type(error) is ResponseError and code in _CLUSTER_ERRORS:
                return _CLUSTER_ERRORS[code](message)
            return error


def _build_xadd(place: Place, record: Record) -> tuple[object, ...]:
    """Return the XADD command for an event. NOMKSTREAM turns a misspelled stream name into an error."""
    fields: dict[str, str | bytes] = {
        **dict(record.headers),
        **{f"ce_{name}": value for name, value in record.attributes.items()},
        "content-type": record.media_type,
        "data": record.body,
    }
    names_and_values = [part for pair in fields.items() for part in pair]
    return "XADD", record.named(place.path), "NOMKSTREAM", "*", *names_and_values


def _parse_xadd_reply(reply: object) -> AttemptResult:
    """Convert an XADD reply into a result."""
    if isinstance(reply, RedisError):
        return refused(*_classify_error(reply))
    if reply is None:
        return refused("target_missing", "no_stream")
    if isinstance(reply, bytes) and _is_entry_id(reply):
        return stored({"entry": reply.decode()})
    return refused("invalid_response", "entry_id")


def _classify_error(error: RedisError) -> Failure:
    if isinstance(error, InvalidResponse):
        return Failure("invalid_response", "protocol")
    message = str(error)
    codes = (_CODES_BY_CLASS[base] for base in type(error).__mro__ if base in _CODES_BY_CLASS)
    if code := next(codes, None):
        return Failure(*ERRORS.classify(code))
    # redis-py removes the code ERR from the message.
    row = ERRORS.find(GENERIC, message)
    if row and row.pattern:
        return Failure(row.error, row.detail)
    if type(error) is ConnectionError:
        return Failure("reset", "closed")
    first_word = message.partition(" ")[0]
    return Failure(*ERRORS.classify(first_word if _is_error_code(first_word) else GENERIC))


def _classify_wait_failure(reply: object) -> Failure:
    """Classify a reply to WAIT that does not confirm enough replicas."""
    if isinstance(reply, NoPermissionError):
        return _WAIT_DENIED
    return _classify_error(reply) if isinstance(reply, RedisError) else Failure("unavailable", "NOREPLICAS")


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
            raise InvalidValue("url", translatable("must name a stream: …/orders"))
        for name, value in options.items():
            if not _is_number(value):
                raise InvalidValue(
                    "url", translatable("has the option {name}, which must be a number", name=name)
                )

    def send(
        self, place: Place, records: Sequence[Record], results: dict[int, AttemptResult], budget: Budget
    ) -> None:
        """Add all records.

        With the `replicas` option, a record succeeds only after that many replicas have stored it.
        """
        budget.bytes_left = MAX_RESPONSE_BYTES
        _Batch(self, self._connections, place, results=results, budget=budget).send(records)

    def failure(self, error: Exception) -> Failure | None:
        """Classify a redis-py error. Return None if it only wraps a network error."""
        if not isinstance(error, RedisError) or isinstance(error.__context__, OSError):
            return None
        if isinstance(error, TimeoutError):  # Since version 8.2, redis-py wraps the socket's timeout twice.
            return None
        return _classify_error(error)


class _Batch:
    """Send each record to the node that serves its stream. A failed node affects only its records."""

    def __init__(
        self,
        broker: Broker,
        connections: Connections[RedisConnection],
        place: Place,
        *,
        results: dict[int, AttemptResult],
        budget: Budget,
    ) -> None:
        self._broker, self._connections = broker, connections
        self._place, self._results, self._budget = place, results, budget
        self._cluster = get_cluster(place)
        self._router = get_router(self._cluster)
        self._routes: dict[int, Route] = {}
        self._node_failures: dict[Node, AttemptResult] = {}

    def send(self, records: Sequence[Record]) -> None:
        for index, record in enumerate(records):
            self._routes[index] = self._router.get_route(record.named(self._place.path))
        for _ in range(MAX_REDIRECTS + 1):
            groups: dict[Route, dict[int, Record]] = {}
            for index, route in self._routes.items():
                if index not in self._results:
                    groups.setdefault(route, {})[index] = records[index]
            if not groups:
                return
            for route, group in groups.items():
                if route.node is None:
                    self._cluster.run(self._broker, self._budget, partial(self._send_to, route, group))
                else:
                    self._send_to_slot_owner(route, group, route.node)
        for index in self._routes:
            self._results.setdefault(index, refused("unavailable", "MOVED"))

    def _send_to_slot_owner(self, route: Route, records: Mapping[int, Record], node: Node) -> None:
        if node in self._node_failures:  # The cluster has not promoted a replica yet.
            self._results.update(dict.fromkeys(records, self._node_failures[node]))
            return
        # Use only half of the remaining time, so that an unresponsive node leaves time for the other nodes.
        with limit_time(self._budget, self._budget.seconds_left() / 2):
            try:
                self._send_to(route, records, node)
            except Exception as error:
                # Redis does not replicate users, so even a rejected login can be specific to one node.
                failure = self._broker.failure(error) or classify_node_failure(
                    self._broker, error, self._budget
                )
                if failure is None:
                    raise
                if isinstance(error, Refused) and not self._cluster.is_seed(node):
                    failure = classify_blocked_node(error)
                self._node_failures[node] = refused(*failure)
                self._router.mark_failed(node)
                self._routes.update(dict.fromkeys(records, ANY_NODE))

    def _send_to(self, route: Route, records: Mapping[int, Record], node: Node) -> None:
        """Send records to one node until each has a result or has been redirected."""
        place, budget, pool_key = self._place, self._budget, get_pool_key(self._place, node)
        connect = partial(RedisConnection, place, node, budget, is_encrypted=self._broker.is_encrypted(place))
        is_open = False
        while not is_open:
            pending = {index: record for index, record in records.items() if index not in self._results}
            connection = self._connections.take(pool_key, connect)
            connection.stream.budget, budget.peer = budget, connection.stream.peer
            try:
                is_open = self._add_entries(connection, pending, is_asking=route.is_asking)
            finally:
                # Pool connections only to the nodes that `Cluster` remembers, whose number is limited.
                # Otherwise, a server could redirect to any number of nodes and leave a connection open to
                # each.
                if is_open and node in self._cluster:
                    self._connections.give_back(pool_key, connection)
                else:
                    connection.close()  # Late replies could be mistaken for those of the next batch.

    def _add_entries(
        self, connection: RedisConnection, records: Mapping[int, Record], *, is_asking: bool
    ) -> bool:
        """Add the records. Return False if the server disconnected because a record was too large."""
        place, required_replicas = self._place, int(self._place.options.get("replicas", 0))
        prefix = [("ASKING",)] if is_asking else []
        commands = [each for record in records.values() for each in (*prefix, _build_xadd(place, record))]
        connection.send_commands(
            [*commands, ("WAIT", required_replicas, REPLICATION_TIMEOUT_MS)]
            if required_replicas
            else commands
        )
        # With the `replicas` option, results are kept separately until WAIT has confirmed the replication.
        outcomes = dict[int, AttemptResult]() if required_replicas else self._results
        for index, record in records.items():
            if is_asking:
                connection.read_reply()  # If ASKING is denied, XADD is redirected again.
            reply = connection.read_reply()
            if len(record.body) > MIN_BULK_LIMIT_BYTES and "invalid bulk length" in str(reply):
                self._results[index] = refused(*ERRORS.classify(TOO_LARGE))
                return False
            if isinstance(reply, ReadOnlyError | ClusterDownError) and "not served" not in str(reply):
                raise reply  # This node is a replica or is cut off from its cluster, so try another node.
            if isinstance(reply, AskError):  # MovedError is a subclass of AskError.
                self._routes[index] = self._router.follow(record.named(place.path), reply, connection.node)
            else:
                outcomes[index] = _parse_xadd_reply(reply)
        if required_replicas:
            acknowledged_count = connection.read_reply()
            if not isinstance(acknowledged_count, int) or acknowledged_count < required_replicas:
                unreplicated = refused(*_classify_wait_failure(acknowledged_count))
                outcomes = {
                    index: unreplicated if result.ok else result for index, result in outcomes.items()
                }
            self._results.update(outcomes)
        return True
