"""Read a RabbitMQ queue (`amqps://host/vhost?queue=orders`) or stream (`…?stream=orders`).

A queue deletes acknowledged messages. A stream retains them, so its offset is stored in the database.

The server sends up to MAX_BATCH_RECORDS messages in advance, whatever their size. The reader takes only one
batch from the socket, so that the others wait in the server's memory instead of the worker's. A batch fits in
one transaction, because a message without an ID would be repeated if only a part of its batch were stored.
"""

from collections.abc import Collection, Mapping
from datetime import UTC, datetime
from typing import Any, Final
from uuid import uuid4

from amqp import Message, spec
from amqp.exceptions import AccessRefused, NotFound
from amqp.serialization import loads

from ..core.addresses.ssrf import Refused
from ..core.validation import InvalidValue
from ..destinations.broker import Place
from ..destinations.failover import Node, connect_node, get_cluster, limit_time
from ..destinations.rabbitmq import Client, classify_error
from ..destinations.rabbitmq import RabbitMQ as Destination
from ..net.guard import ResolutionError
from ..net.proxy import TunnelRefused
from ..net.sockets import Budget, GuardedSocket
from ..net.streams import connect, wait_for
from .base import (
    EARLIEST,
    IN_USE,
    MAX_BATCH_RECORDS,
    READ_WAIT_SECONDS,
    TARGET_TRANSACTION_BYTES,
    Beginning,
    Record,
    Source,
    TopicError,
    build_record_id,
)
from .rabbitmq_headers import UNREADABLE_HEADER, tolerant_frame_handler

# The CloudEvents AMQP binding allows both prefixes.
_ATTRIBUTE_PREFIXES: Final = ("cloudEvents_", "cloudEvents:")
_OFFSET_HEADER: Final = "x-stream-offset"
# The server disconnects a worker after two intervals without traffic.
HEARTBEAT_SECONDS: Final = 5


class RabbitMQQueues(Source):
    """Read RabbitMQ queues and streams."""

    broker = Destination()
    options = ("queue", "stream")
    # The byte limit is high because servers can accept 128 MiB messages by default, and an oversized message
    # must be read before it can be skipped.
    most_read = 150_000_000

    def check(self, path: str, options: Mapping[str, str], start: str) -> None:
        """Check that the URL specifies one queue or stream, and that a queue starts at `earliest`."""
        if len(options) != 1 or "$" in "".join(options.values()):
            raise InvalidValue("url", "must name a queue or a stream: …/vhost?queue=orders")
        if "queue" in options and start != EARLIEST:
            raise InvalidValue("from", "must be earliest, because a queue delivers all of its messages")

    def open(self, place: Place, beginning: Beginning, budget: Budget) -> _Reader:
        """Connect, and check that the queue exists and has no other consumer."""
        cluster = get_cluster(place)

        def open_reader(node: Node) -> _Reader:
            with cluster.limit_login(budget):
                stream = connect_node(place, node, budget, is_encrypted=self.broker.is_encrypted(place))
                return _Reader(stream, place, beginning, budget)

        return cluster.run(self.broker, budget, open_reader)


class _CountingClient(Client):
    """A client that can request a queue's counts without waiting for the messages ahead of the response."""

    is_counting = False
    message_count = consumer_count = 0

    def request_counts(self, channel: Any, queue_name: str) -> None:
        """Send a passive `queue.declare`, unless one is pending. Its response updates the counts."""
        if not self.is_counting:
            flags = (True, False, False, False, False)  # Only `passive` is set.
            channel.send_method(spec.Queue.Declare, "BsbbbbbF", (0, queue_name, *flags, {}))
            self.is_counting = True

    def on_inbound_method(self, channel_id: int, method_sig: Any, payload: bytes, content: Any) -> Any:
        """Handle a method that the server has sent."""
        if self.is_counting and method_sig == spec.Queue.DeclareOk:
            (_, self.message_count, self.consumer_count), _ = loads("sll", payload, 4)
            self.is_counting = False
            return None
        return super().on_inbound_method(channel_id, method_sig, payload, content)


class _Reader:
    def __init__(self, stream: GuardedSocket, place: Place, beginning: Beginning, budget: Budget) -> None:
        self._stream = stream  # The socket, not a RabbitMQ stream.
        self._client = _CountingClient(
            self._stream, place, heartbeat=HEARTBEAT_SECONDS, frame_handler=tolerant_frame_handler
        )
        self._is_queue = "queue" in place.options
        self._queue_name = place.options["queue" if self._is_queue else "stream"]
        self._received: list[Message] = []
        self._received_bytes = 0
        self._batch: list[Message] = []
        self._rejected_tags: set[int] = set()
        self._consumer_tag = ""
        # The server requeues the messages that it has sent in advance when the connection ends, which counts
        # toward their delivery limit. They must be read before that can happen to them again.
        self.is_recovering = False
        self._is_flushing = False
        self._consume_arguments = None if self._is_queue else {_OFFSET_HEADER: _get_start_offset(beginning)}
        self._is_consuming = self._has_single_active_consumer = self.has_competitor = False
        try:
            self._client.connect()
            self._channel = self._client.channel()
            # Quorum queues ignore the exclusive flag, so the number of consumers is checked as well.
            consumer_count = (
                self._is_queue and self._channel.queue_declare(self._queue_name, passive=True).consumer_count
            )
            if consumer_count and consumer_count > _count_unreachable_hosts(place, budget):
                raise TopicError(IN_USE)
            if not self._is_queue:
                self._consume(exclusive=False)
        except BaseException as error:
            self.close()
            if isinstance(error, NotFound) and classify_error(error).error == "target_missing":
                raise TopicError("target_missing") from None
            raise

    def _consume(self, *, exclusive: bool) -> None:
        self._channel.auto_decode = False  # The encoding that the producer names is not trusted.
        self._channel.basic_qos(0, MAX_BATCH_RECORDS, False)
        try:
            self._consumer_tag = self._channel.basic_consume(
                self._queue_name,
                exclusive=exclusive,
                callback=self._receive,
                arguments=self._consume_arguments,
            )
        except AccessRefused as error:
            if "in exclusive use" not in str(error):
                raise
            self._channel = self._client.channel()
            if not exclusive or self._channel.queue_declare(self._queue_name, passive=True).consumer_count:
                raise TopicError(IN_USE) from None
            # A classic queue with x-single-active-consumer rejects every exclusive consumer.
            self._has_single_active_consumer = True
            self._consume(exclusive=False)
        self._is_consuming = True

    def _receive(self, message: Message) -> None:
        if not self._is_flushing:
            self._received.append(message)
            self._received_bytes += len(message.body or b"")

    def flush(self) -> None:
        # An acknowledgment has no response, and the server can drop it if the socket is closed first.
        if self._is_queue and self._is_consuming:
            self._is_flushing = True
            self._channel.basic_cancel(self._consumer_tag)

    def within(self, budget: Budget) -> None:
        self._stream.budget = budget

    def close(self) -> None:
        self._client.collect()
        self._stream.close()

    def read(self) -> list[Record]:
        # Start consuming a queue at the first read, not when connecting. RabbitMQ sends messages to a
        # consumer in advance, and each such send counts toward the queue's delivery limit, even if the app
        # never reads the message.
        if not self._is_consuming:
            self._consume(exclusive=True)
        self._client.send_heartbeat()
        while len(self._received) < MAX_BATCH_RECORDS and self._received_bytes < TARGET_TRANSACTION_BYTES:
            if not (
                self._client.buffers.has_more
                or wait_for(self._stream, 0 if self._received else READ_WAIT_SECONDS)
            ):
                break
            self._client.blocking_read()  # This reads one frame. A message consists of several.
        self._batch = self._received
        self._received = []
        self._received_bytes = 0
        self.is_recovering = any(message.delivery_info.get("redelivered") for message in self._batch)
        return [self._convert_message(message) for message in self._batch]

    def reject(self, indexes: Collection[int]) -> None:
        """Pass messages to the queue's dead letter exchange, but only once, because it can return them."""
        for message in (self._batch[index] for index in indexes):
            if self._is_queue and not _was_rejected_before(message, self._queue_name):
                self._channel.basic_reject(message.delivery_tag, requeue=False)
                self._rejected_tags.add(message.delivery_tag)

    def acknowledge(self) -> None:
        if tags := {message.delivery_tag for message in self._batch} - self._rejected_tags:
            self._channel.basic_ack(max(tags), multiple=True)
        self._batch = []
        self._rejected_tags.clear()

    def lag(self) -> int | None:
        self._client.send_heartbeat()
        if not self._is_queue:
            return None  # The server always reports 0 for a stream.
        self._client.request_counts(self._channel, self._queue_name)
        # If more than a batch is ahead of the response, the previous counts are used.
        while self._client.is_counting and self._received_bytes < TARGET_TRANSACTION_BYTES:
            self._client.blocking_read()
        other_consumer_count = self._client.consumer_count - int(self._is_consuming)
        self.has_competitor = other_consumer_count > 0 and not self._has_single_active_consumer
        return self._client.message_count

    def _convert_message(self, message: Message) -> Record:
        headers = {
            _to_text(name): value for name, value in (message.headers or {}).items() if value is not None
        }
        offset = "" if self._is_queue else str(headers.get(_OFFSET_HEADER, ""))
        message_id = "" if offset else message.properties.get("message_id", "")
        body = bytes(message.body or b"")  # py-amqp represents an empty body as a string.
        return Record(
            # A message with neither an ID nor an offset gets a random ID, because its redelivery cannot be
            # distinguished from another message with the same body.
            id=build_record_id(message_id, body) if message_id else offset or str(uuid4()),
            offset=offset,
            body=body,
            media_type=message.properties.get("content_type", ""),
            attributes={
                name[len(_ATTRIBUTE_PREFIXES[0]) :]: _to_text(value)
                for name, value in headers.items()
                if name.startswith(_ATTRIBUTE_PREFIXES)
            },
            sent_as=_to_text(headers.get("webhook-id", "")),
            fault=_get_header_error(headers.get(UNREADABLE_HEADER)),
        )


def _count_unreachable_hosts(place: Place, budget: Budget) -> int:
    """Return how many hosts in the URL are down.

    A quorum queue can keep counting a consumer whose node has crashed until that node returns. For each host
    that is down, one of the queue's consumers may therefore be an earlier reader of this subscription, and
    not another application.
    """
    if not place.target.other_hosts:
        return 0
    unreachable_count, seconds_per_host = 0, budget.seconds_left() / len(place.target.seeds)
    for seed in place.target.seeds:
        try:
            with limit_time(budget, seconds_per_host):
                connect(seed, budget, is_encrypted=False).close()
        except OSError, Refused, ResolutionError, TunnelRefused:
            unreachable_count += 1
    return unreachable_count


def _was_rejected_before(message: Message, queue_name: str) -> bool:
    """Return whether this queue has dead-lettered the message as rejected, or whether that is unknown."""
    headers = message.headers or {}
    removed_names = headers.get(UNREADABLE_HEADER)
    if isinstance(removed_names, list) and any(name in removed_names for name in ("*", "x-death")):
        return True
    deaths = headers.get("x-death")
    return isinstance(deaths, list) and any(
        isinstance(death, dict) and (death.get("queue"), death.get("reason")) == (queue_name, "rejected")
        for death in deaths
    )


def _get_header_error(removed_names: object) -> str:
    """Return the reason to reject a message if a CloudEvents header could not be decoded, or else ""."""
    for name in map(str, removed_names if isinstance(removed_names, list) else ()):
        if name.startswith((*_ATTRIBUTE_PREFIXES, "*")):
            return f"has a header that cannot be decoded: {name}"
    return ""


def _get_start_offset(beginning: Beginning) -> Any:
    """Return the `x-stream-offset` argument at which to start reading a stream."""
    if position := beginning.positions.get(""):
        return int(position) + 1
    return "first" if beginning.start == EARLIEST else beginning.since.astimezone(UTC).replace(tzinfo=None)


def _to_text(value: object) -> str:
    """Convert a header name or value to a string. AMQP timestamps become ISO 8601."""
    if isinstance(value, bytes):
        return value.decode(errors="backslashreplace")
    return value.replace(tzinfo=UTC).isoformat() if isinstance(value, datetime) else str(value)
