"""RabbitMQ: events are published to a queue or an exchange, and count once the broker has confirmed them.

`amqps://host/vhost?queue=orders`, or `?exchange=events&routing_key=$type`. The client is py-amqp, which
Celery brings along; its connections are made by us.
"""

from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from functools import partial
from typing import Any, Final

import amqp
from amqp.exceptions import AccessRefused, AMQPError, NotAllowed, NotFound, PreconditionFailed
from amqp.transport import TCPTransport

from ..core.faults import Fault
from ..core.states import AttemptResult
from ..core.texts import say
from ..net.replies import Failure
from ..net.sockets import Budget, GuardedSocket
from ..net.streams import connect, is_quiet
from .broker import Broker, Connections, Place, Record, refused, stored

PERSISTENT: Final = 2
# Bytes; the least is that of the protocol.
LEAST_FRAME, MOST_FRAME = 4_096, 131_072
# The maximum length of a routing key or queue name in bytes.
MAX_ROUTING_KEY: Final = 255
AT_ONCE: Final = 65_536
READ_AHEAD: Final = 16_384
# What a broker may say about one batch, in bytes; small pieces count for more than they have.
MOST_SAID: Final = 1_000_000
_MEANINGS: Final[dict[type[AMQPError], str]] = {
    AccessRefused: "unauthorized",
    NotAllowed: "target_missing",  # a virtual host that does not exist
    NotFound: "target_missing",
}


class _Stream(TCPTransport):
    """py-amqp's framing on a connection of ours."""

    def __init__(self, stream: GuardedSocket, host: str) -> None:
        self._stream = stream
        self._held: bytearray | None = None
        super().__init__(host)

    def _setup_transport(self) -> None:
        super()._setup_transport()
        self._write = self._send
        # py-amqp asks for each frame in three pieces, and keeps what it gets beyond that.
        self._quick_recv = lambda size: self._stream.recv(max(size, READ_AHEAD))

    @property
    def has_more(self) -> bool:
        """Whether something was read ahead."""
        return bool(self._read_buffer)

    def _send(self, data: bytes | memoryview) -> None:
        if self._held is None:
            self._stream.sendall(data)
            return
        self._held += data
        if len(self._held) >= AT_ONCE:
            self._stream.sendall(self._held)
            self._held = bytearray()

    @contextmanager
    def together(self) -> Iterator[None]:
        """Send what is written inside in large pieces: hundreds of small ones cost more than all else."""
        self._held = bytearray()
        yield
        held, self._held = self._held, None
        self._stream.sendall(held)

    def _connect(self, host: str, port: int, timeout: float | None) -> None:
        self.sock = self._stream

    def _set_socket_options(self, settings: object) -> None:
        """Leave it as it is: with py-amqp's own a broker that is busy for a second would be dropped."""


class Client(amqp.Connection):
    """py-amqp's connection, on a stream of ours."""

    # With it py-amqp reads before each message, and may wait for the answer to what `together` holds back.
    negotiate_capabilities = {**amqp.Connection.negotiate_capabilities, "connection.blocked": False}

    def __init__(self, stream: GuardedSocket, place: Place, *, heartbeat: float = 0, **options: Any) -> None:
        self._stream = stream
        super().__init__(
            place.target.host,
            userid=place.login.username,
            password=place.login.password,
            virtual_host=place.path or "/",
            heartbeat=heartbeat,  # none for a connection that rests: nobody would send any
            **options,
        )

    def _on_tune(self, channel_max: int, frame_max: int, *others: Any) -> None:
        """Keep to the frames that every RabbitMQ takes; py-amqp has a buffer as large as the server wants."""
        super()._on_tune(channel_max, min(frame_max or MOST_FRAME, MOST_FRAME), *others)
        if self.frame_max < LEAST_FRAME:
            raise ValueError("the server wants frames that are too small")

    def Transport(self, host: str, *_: object, **__: object) -> _Stream:
        """Return the transport."""
        return _Stream(self._stream, host)


class _Connection:
    """A connection with one channel, on which every message is confirmed."""

    def __init__(self, place: Place, budget: Budget, *, is_encrypted: bool) -> None:
        trusted = place.certificates
        self.stream = connect(place.target, budget, is_encrypted=is_encrypted, certificates=trusted)
        self._client = Client(self.stream, place)
        try:
            self._client.connect()
            self._channel = self._client.channel()
            self._channel.confirm_select()
        except BaseException:
            self.close()
            raise
        self._channel.events["basic_ack"].add(partial(self._settle, stored({})))
        self._channel.events["basic_nack"].add(partial(self._settle, refused("throttled", "nack")))
        self._channel.events["basic_return"].add(self._note_return)
        self._tag = 0
        # By the broker's number for each message: its place in the batch and its id.
        self._open: dict[int, tuple[int, str]] = {}
        self._returned: dict[str, AttemptResult] = {}
        self._results: dict[int, AttemptResult] = {}

    def is_quiet(self) -> bool:
        """Whether the server has neither closed it nor said anything since it was used."""
        return not self._client.transport.has_more and is_quiet(self.stream)

    def close(self) -> None:
        """Close the socket; py-amqp's own way would wait for the server."""
        self._client.collect()
        self.stream.close()

    def publish(self, place: Place, records: Mapping[int, Record], results: dict[int, AttemptResult]) -> None:
        """Publish records, and wait until the broker has settled each."""
        self._results = results
        with self._client.transport.together():
            for position, record in records.items():
                exchange, routing_key = _route(place, record)
                if len(routing_key.encode()) > MAX_ROUTING_KEY:
                    results[position] = refused("refused", "routing_key")
                    continue
                self._tag += 1
                self._open[self._tag] = position, record.id
                self._channel._basic_publish(_message(record), exchange, routing_key, mandatory=True)
        while self._open:
            self._client.drain_events()

    def _settle(self, result: AttemptResult, tag: int, multiple: bool) -> None:
        for each in [each for each in self._open if each <= tag] if multiple else [tag]:
            position, event_id = self._open.pop(each)
            self._results[position] = self._returned.pop(event_id, result)

    def _note_return(self, error: AMQPError, exchange: str, routing_key: str, message: amqp.Message) -> None:
        """Note a message that no queue wants: the broker says so before it confirms it all the same."""
        self._returned[message.properties["message_id"]] = refused("target_missing", error.reply_code)


def _route(place: Place, record: Record) -> tuple[str, str]:
    """Return the exchange and the routing key of a message."""
    if queue := place.options.get("queue"):
        return "", record.named(queue)
    return place.options["exchange"], record.named(place.options.get("routing_key", "$type"))


def _message(record: Record) -> amqp.Message:
    """Return a message as the AMQP binding of CloudEvents has it; headers of webhooks go beside."""
    headers = {f"cloudEvents_{name}": value for name, value in record.attributes.items()}
    return amqp.Message(
        record.body,
        content_type=record.media_type,
        delivery_mode=PERSISTENT,
        message_id=record.id,
        application_headers={**headers, **dict(record.headers)},
    )


class RabbitMQ(Broker):
    """Publishes with confirmations, on a connection for each thread that is at it."""

    kind = "rabbitmq"
    ports = {"amqps": 5671, "amqp": 5672}
    plain = ("amqp",)
    options = ("exchange", "queue", "routing_key")

    def __init__(self) -> None:
        self._connections = Connections[_Connection]()

    def check(self, path: str, options: Mapping[str, str]) -> None:
        """Refuse a URL without a queue or an exchange."""
        if ("queue" in options) == ("exchange" in options):
            raise Fault("url", say("must name a queue or an exchange: …/vhost?queue=orders"))

    def send(
        self, place: Place, records: Sequence[Record], results: dict[int, AttemptResult], budget: Budget
    ) -> None:
        """Publish all records together.

        One that is too large takes the others with it, and the broker does not say which it is. Then the
        largest go singly until one is taken, and the rest together once more.
        """
        # What no queue wants comes back whole.
        budget.bytes_left = MOST_SAID + sum(len(each.body) + LEAST_FRAME for each in records)
        is_careful, refusals = False, 0
        while waiting := {position: each for position, each in enumerate(records) if position not in results}:
            if is_careful:
                waiting = dict([max(waiting.items(), key=lambda item: len(item[1].body))])
            try:
                self._publish(place, waiting, results, budget)
                is_careful = refusals > 1
            except PreconditionFailed as error:
                if "message size" not in str(error):
                    raise  # The broker uses the same code for configuration errors, which can be fixed.
                if len(waiting) == 1:
                    results.update(dict.fromkeys(waiting, refused("payload_too_large", error.code)))
                is_careful, refusals = True, refusals + (len(waiting) > 1)

    def _publish(
        self, place: Place, records: Mapping[int, Record], results: dict[int, AttemptResult], budget: Budget
    ) -> None:
        def open_one() -> _Connection:
            return _Connection(place, budget, is_encrypted=self.is_encrypted(place))

        connection = self._connections.take(place, open_one)
        connection.stream.budget, budget.peer = budget, connection.stream.peer
        try:
            connection.publish(place, records, results)
        except BaseException:
            connection.close()  # late confirmations would settle the next batch
            raise
        self._connections.give_back(place, connection)

    def failure(self, error: Exception) -> Failure | None:
        """Return what an error of AMQP means."""
        if not isinstance(error, AMQPError) or isinstance(error.__context__, OSError):
            return None
        known = (_MEANINGS[kind] for kind in type(error).__mro__ if kind in _MEANINGS)
        return Failure(next(known, "unavailable"), str(error.code or ""))
