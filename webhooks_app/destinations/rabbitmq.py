"""The RabbitMQ destination. An event is delivered once the broker has confirmed it.

The URL is `amqps://host/vhost?queue=orders` or has the query `?exchange=events&routing_key=$type`. The client
is py-amqp, running on a guarded socket, which enforces the batch's time and byte limits (its `Budget`).
"""

from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from functools import partial
from typing import Any, Final

import amqp
from amqp.exceptions import AMQPError, ConsumerCancelled, PreconditionFailed
from amqp.transport import TCPTransport

from ..core.errors.services.rabbitmq import CONSUMER_CANCELLED, ERRORS, NACK
from ..core.states import AttemptResult
from ..core.text.texts import translatable
from ..core.validation import InvalidValue
from ..net.responses import Failure
from ..net.sockets import Budget, GuardedSocket
from ..net.streams import is_quiet
from .broker import MAX_SEED_HOSTS, Broker, Connections, Place, Record, refused, stored
from .failover import Node, connect_node, get_cluster, get_pool_key

PERSISTENT_DELIVERY_MODE: Final = 2
# The minimum frame size is defined by AMQP, and the maximum is RabbitMQ's default.
MIN_FRAME_BYTES, MAX_FRAME_BYTES = 4_096, 131_072
# The maximum length of a routing key or queue name in bytes.
MAX_ROUTING_KEY_BYTES: Final = 255
WRITE_BUFFER_BYTES: Final = 65_536
READ_AHEAD_BYTES: Final = 16_384
# The maximum size of the responses to one batch. Each read from the socket counts as at least
# `net.sockets.MIN_CHARGE_BYTES`.
MAX_RESPONSE_BYTES: Final = 1_000_000
_NACK: Final = refused(*ERRORS.classify(NACK))


class _BufferedSocket:
    """Save system calls. py-amqp reads each frame in three parts, and writes each message separately."""

    def __init__(self, stream: GuardedSocket) -> None:
        self._stream = stream
        self._unread = bytearray()
        self._unsent: bytearray | None = None

    def __getattr__(self, name: str) -> Any:
        return getattr(self._stream, name)

    @property
    def has_more(self) -> bool:
        """Whether the read buffer contains data."""
        return bool(self._unread)

    def recv(self, size: int) -> bytes:
        if not self._unread:
            self._unread += self._stream.recv(max(size, READ_AHEAD_BYTES))
        data = bytes(self._unread[:size])
        del self._unread[:size]
        return data

    def sendall(self, data: bytes | memoryview) -> None:
        if self._unsent is None:
            self._stream.sendall(data)
            return
        self._unsent += data
        if len(self._unsent) >= WRITE_BUFFER_BYTES:
            self._stream.sendall(self._unsent)
            self._unsent = bytearray()

    @contextmanager
    def buffer_writes(self) -> Iterator[None]:
        """Combine the writes in this block."""
        self._unsent = bytearray()
        yield
        buffered = self._unsent
        self._unsent = None
        self._stream.sendall(buffered)


class _GuardedTransport(TCPTransport):
    """A py-amqp transport that uses a guarded socket."""

    def __init__(self, stream: _BufferedSocket, host: str) -> None:
        self._stream = stream
        super().__init__(host)

    def _connect(self, host: str, port: int, timeout: float | None) -> None:
        self.sock = self._stream

    def _set_socket_options(self, settings: object) -> None:
        """Do nothing. py-amqp's socket options would disconnect a broker that is busy for one second."""


class Client(amqp.Connection):
    """A py-amqp connection that uses a guarded socket."""

    # "connection.blocked" is disabled. With that capability, py-amqp reads from the socket before each
    # publish, and could wait for a reply to data that is still in the write buffer.
    negotiate_capabilities = {**amqp.Connection.negotiate_capabilities, "connection.blocked": False}

    def __init__(self, stream: GuardedSocket, place: Place, *, heartbeat: float = 0, **options: Any) -> None:
        self.buffers = _BufferedSocket(stream)
        super().__init__(
            place.target.host,
            userid=place.login.username,
            password=place.login.password,
            virtual_host=place.path or "/",
            heartbeat=heartbeat,  # Off by default, because idle pooled connections cannot send heartbeats.
            **options,
        )

    def _on_tune(self, channel_max: int, frame_max: int, *args: Any) -> None:
        """Cap the frame size at RabbitMQ's default, because py-amqp allocates what the server requests."""
        super()._on_tune(channel_max, min(frame_max or MAX_FRAME_BYTES, MAX_FRAME_BYTES), *args)
        if self.frame_max < MIN_FRAME_BYTES:
            raise ValueError("the server's maximum frame size is too small")

    def Transport(self, host: str, *_: object, **__: object) -> _GuardedTransport:
        """Return the transport."""
        return _GuardedTransport(self.buffers, host)


class _Connection:
    """A connection with one channel that uses publisher confirms."""

    def __init__(self, place: Place, node: Node, budget: Budget, *, is_encrypted: bool) -> None:
        self.stream = connect_node(place, node, budget, is_encrypted=is_encrypted)
        self._client = Client(self.stream, place)
        try:
            self._client.connect()
            self._channel = self._client.channel()
            self._channel.confirm_select()
        except BaseException:
            self.close()
            raise
        self._channel.events["basic_ack"].add(partial(self._on_confirm, stored({})))
        self._channel.events["basic_nack"].add(partial(self._on_confirm, _NACK))
        self._channel.events["basic_return"].add(self._on_return)
        self._last_delivery_tag = 0
        # The batch index and event ID of each unconfirmed message, by delivery tag.
        self._unconfirmed: dict[int, tuple[int, str]] = {}
        # The failed result of each message that the broker returned as unroutable, by event ID.
        self._returned: dict[str, AttemptResult] = {}
        self._results: dict[int, AttemptResult] = {}

    def is_quiet(self) -> bool:
        """Return whether the connection is still open and has no unread data."""
        return not self._client.buffers.has_more and is_quiet(self.stream)

    def close(self) -> None:
        """Close the socket directly, because py-amqp's `close()` waits for the server."""
        self._client.collect()
        self.stream.close()

    def publish(self, place: Place, records: Mapping[int, Record], results: dict[int, AttemptResult]) -> None:
        """Publish records, and wait until the broker has confirmed or rejected each one."""
        self._results = results
        with self._client.buffers.buffer_writes():
            for index, record in records.items():
                exchange, routing_key = _get_route(place, record)
                if len(routing_key.encode()) > MAX_ROUTING_KEY_BYTES:
                    results[index] = refused("refused", "routing_key")
                    continue
                self._last_delivery_tag += 1
                self._unconfirmed[self._last_delivery_tag] = index, record.id
                self._channel._basic_publish(_build_message(record), exchange, routing_key, mandatory=True)
        while self._unconfirmed:
            self._client.drain_events()

    def _on_confirm(self, result: AttemptResult, tag: int, multiple: bool) -> None:
        for confirmed_tag in (
            [sent_tag for sent_tag in self._unconfirmed if sent_tag <= tag] if multiple else [tag]
        ):
            index, event_id = self._unconfirmed.pop(confirmed_tag)
            self._results[index] = self._returned.pop(event_id, result)

    def _on_return(self, error: AMQPError, exchange: str, routing_key: str, message: amqp.Message) -> None:
        """Record an unroutable message. The broker returns such a message and then confirms it anyway."""
        self._returned[message.properties["message_id"]] = refused(*classify_error(error))


def _get_route(place: Place, record: Record) -> tuple[str, str]:
    """Return the exchange and the routing key of a message."""
    if queue := place.options.get("queue"):
        return "", record.named(queue)
    return place.options["exchange"], record.named(place.options.get("routing_key", "$type"))


def _build_message(record: Record) -> amqp.Message:
    """Return a message in the CloudEvents AMQP binding, with the webhook headers added."""
    headers = {f"cloudEvents_{name}": value for name, value in record.attributes.items()}
    return amqp.Message(
        record.body,
        content_type=record.media_type,
        delivery_mode=PERSISTENT_DELIVERY_MODE,
        message_id=record.id,
        application_headers={**headers, **dict(record.headers)},
    )


def classify_error(error: AMQPError) -> Failure:
    """Return the error code and the detail for an error from the broker."""
    code = CONSUMER_CANCELLED if isinstance(error, ConsumerCancelled) else error.reply_code or ""
    return Failure(*ERRORS.classify(code, str(error.reply_text)))


class RabbitMQ(Broker):
    """Publish with publisher confirms, using one connection per active thread."""

    kind = "rabbitmq"
    ports = {"amqps": 5671, "amqp": 5672}
    plain = ("amqp",)
    max_hosts = MAX_SEED_HOSTS
    options = ("exchange", "queue", "routing_key")

    def __init__(self) -> None:
        self._connections = Connections[_Connection]()

    def check(self, path: str, options: Mapping[str, str]) -> None:
        """Check that the URL specifies either a queue or an exchange. Raises InvalidValue."""
        if ("queue" in options) == ("exchange" in options):
            raise InvalidValue("url", translatable("must name a queue or an exchange: …/vhost?queue=orders"))

    def send(
        self, place: Place, records: Sequence[Record], results: dict[int, AttemptResult], budget: Budget
    ) -> None:
        """Publish all records. If a node fails, the unconfirmed records are published on the next one."""
        # The broker sends unroutable messages back in full, so the byte limit must include their size.
        budget.bytes_left = MAX_RESPONSE_BYTES + sum(len(record.body) + MIN_FRAME_BYTES for record in records)
        get_cluster(place).run(
            self, budget, lambda node: self._send_to(place, node, records, results, budget=budget)
        )

    def _send_to(
        self,
        place: Place,
        node: Node,
        records: Sequence[Record],
        results: dict[int, AttemptResult],
        *,
        budget: Budget,
    ) -> None:
        """Publish the records that have no result yet as one batch.

        An oversized message fails the whole batch, and the broker does not identify it. In that case, the
        largest messages are sent individually until one is accepted, and the rest are sent as a batch again.
        If that batch is also rejected, all remaining messages are sent individually.
        """
        send_individually, rejected_batch_count = False, 0
        while pending := {index: record for index, record in enumerate(records) if index not in results}:
            if send_individually:
                largest_index = max(pending, key=lambda index: len(records[index].body))
                pending = {largest_index: records[largest_index]}
            try:
                self._publish(place, node, pending, results, budget=budget)
                send_individually = rejected_batch_count > 1
            except PreconditionFailed as error:
                failure = classify_error(error)
                if failure.error != "payload_too_large":
                    raise  # This is a configuration error, not a size error. The deliveries are retried.
                if len(pending) == 1:
                    results.update(dict.fromkeys(pending, refused(*failure)))
                send_individually, rejected_batch_count = True, rejected_batch_count + (len(pending) > 1)

    def _publish(
        self,
        place: Place,
        node: Node,
        records: Mapping[int, Record],
        results: dict[int, AttemptResult],
        *,
        budget: Budget,
    ) -> None:
        def open_connection() -> _Connection:
            with get_cluster(place).limit_login(budget):
                return _Connection(place, node, budget, is_encrypted=self.is_encrypted(place))

        pool_key = get_pool_key(place, node)
        connection = self._connections.take(pool_key, open_connection)
        connection.stream.budget, budget.peer = budget, connection.stream.peer
        try:
            connection.publish(place, records, results)
        except BaseException:
            connection.close()  # Late confirms could be mistaken for those of the next batch.
            raise
        if any(results[index] is _NACK for index in records):
            # Do not reuse the connection after a rejection. A channel that first used a quorum queue during a
            # leader election can keep rejecting messages forever.
            connection.close()
        else:
            self._connections.give_back(pool_key, connection)

    def failure(self, error: Exception) -> Failure | None:
        """Classify an AMQP error."""
        if not isinstance(error, AMQPError) or isinstance(error.__context__, OSError):
            return None
        return classify_error(error)
