"""Read a NATS JetStream subject, such as `nats+tls://host/orders` or, with a wildcard, `…/orders.%3E`.

Each matching stream gets a durable consumer, which keeps the position. If a worker dies before it
acknowledges its messages, the server redelivers them after a delay. The next reader waits for that delay
before it reads, so that newer messages do not overtake the redelivered messages.
"""

import json
import re
from collections import deque
from collections.abc import Coroutine, Mapping, Sequence
from contextlib import closing, suppress
from itertools import count
from time import monotonic, sleep
from typing import Any, Final, NamedTuple
from urllib.parse import unquote

from nats.aio.msg import Msg
from nats.errors import NoRespondersError
from nats.js.api import DEFAULT_PREFIX, AckPolicy, ConsumerConfig, ConsumerInfo, DeliverPolicy
from nats.js.errors import APIError, NotFoundError

from ..core.topic_gaps import covers_subject
from ..core.validation import InvalidValue
from ..destinations.broker import Place
from ..destinations.failover import Node, get_cluster
from ..destinations.nats import NATS, check_options
from ..destinations.nats_connection import UNLIMITED_SECONDS, Connection, classify_error, get_status
from ..net.sockets import Budget
from .base import (
    EARLIEST,
    IN_USE,
    INITIAL_BATCH_RECORDS,
    MAX_BATCH_RECORDS,
    MAX_DELIVERY_COUNT,
    READ_WAIT_SECONDS,
    Beginning,
    Record,
    Source,
    TopicError,
    build_gap_record,
    build_record_id,
    get_next_batch_size,
)
from .claims import CLAIM_DURATION

_is_valid_subject: Final = re.compile(
    r"(?!.{901})[^\s\x00-\x1f\x7f.$]+(?:\.[^\s\x00-\x1f\x7f.$]+)*"
).fullmatch
_NANOSECONDS_PER_SECOND: Final = 1_000_000_000
_ATTRIBUTE_PREFIX: Final = "ce-"
# The headers that `_convert_message()` reads.
_USED_HEADERS: Final = re.compile(rb"\r\n[ \t]*(?i:ce-|content-type|webhook-id)[^\r]*")
# The delay between polls when several streams match and all are empty. A single stream is not polled, because
# its request waits on the server for a message.
_POLL_INTERVAL_SECONDS: Final = 0.2
# The statuses that end a pull request because no more messages are available.
_END_STATUSES: Final = ("404", "408")
_BATCH_LIMIT: Final = re.compile(r"Exceeded MaxRequestBatch of ([1-9][0-9]{0,8})")


class JetStream(Source):
    """Read subjects from JetStream streams."""

    broker = NATS()
    options = NATS.options

    def check(self, path: str, options: Mapping[str, str], start: str) -> None:
        """Validate the subject and the options. Raises InvalidValue."""
        if not _is_valid_subject(path):
            raise InvalidValue("url", "must name a subject: …/orders")
        check_options(options)

    def open(self, place: Place, beginning: Beginning, budget: Budget) -> _Reader:
        """Connect, and create the missing consumers."""

        def open_reader(node: Node) -> _Reader:
            reader = self._connect(place, node, budget)
            try:
                reader.start(beginning)
            except BaseException:
                reader.close()
                raise
            return reader

        return get_cluster(place).run(self.broker, budget, open_reader)

    def remove(self, place: Place, budget: Budget) -> None:
        """Delete the subscription's durable consumers.

        An abandoned consumer would block a work queue stream, and make an interest stream retain messages.
        """

        def delete_consumers(node: Node) -> None:
            with closing(self._connect(place, node, budget)) as reader:
                reader.delete_consumers()

        get_cluster(place).run(self.broker, budget, delete_consumers)

    def _connect(self, place: Place, node: Node, budget: Budget) -> _Reader:
        connection = Connection(place, node, budget, is_encrypted=self.broker.is_encrypted(place))
        return _Reader(connection, place, budget)


class _Reader:
    def __init__(self, connection: Connection, place: Place, budget: Budget) -> None:
        self._connection, self._budget = connection, budget
        connection.client.header_filter = _USED_HEADERS
        self._manager = connection.client.jsm(timeout=UNLIMITED_SECONDS)
        self._subject, self._consumer_name = place.path, place.name
        self._streams = deque[str]()
        self._config = ConsumerConfig()
        self._unacknowledged: list[Msg] = []
        self._request_ids = count()
        # The batch size of each stream.
        self._batch_sizes: dict[str, int] = {}
        # The largest batch that the server allows for each stream.
        self._batch_limits: dict[str, int] = {}
        self._wait_until = 0.0
        # The streams whose unacknowledged messages have not all been read again.
        self._recovering_streams: set[str] = set()
        # The highest sequence number that each stream has delivered to the consumer.
        self._last_sequences: dict[str, int] = {}
        # The streams that can also hold other subjects, so that a skipped sequence number proves nothing.
        self._shared_streams: set[str] = set()

    @property
    def is_recovering(self) -> bool:
        return not self._recovering_streams.isdisjoint(self._streams)

    def within(self, budget: Budget) -> None:
        self._budget = budget

    def close(self) -> None:
        self._connection.close()

    def start(self, beginning: Beginning) -> None:
        is_earliest = beginning.start == EARLIEST
        # Without `max_ack_pending`, the server chooses a value within its limits.
        self._config = ConsumerConfig(
            durable_name=self._consumer_name,
            deliver_policy=DeliverPolicy.ALL if is_earliest else DeliverPolicy.BY_START_TIME,
            opt_start_time=None if is_earliest else beginning.since,
            ack_policy=AckPolicy.EXPLICIT,
            ack_wait=CLAIM_DURATION.total_seconds(),
            filter_subject=self._subject,
        )
        self._discover_streams()

    def delete_consumers(self) -> None:
        for stream in self._list_streams():
            with suppress(NotFoundError):
                self._run(self._manager.delete_consumer(stream, self._consumer_name))

    def _list_streams(self) -> list[str]:
        """Return all streams that match the subject. nats-py's own method returns only the first."""
        client, names = self._connection.client, list[str]()
        while True:
            query = json.dumps({"subject": self._subject, "offset": len(names)}).encode()
            reply = self._run(client.request(f"{DEFAULT_PREFIX}.STREAM.NAMES", query, UNLIMITED_SECONDS))
            page = json.loads(reply.data)
            if "error" in page:
                raise APIError(code=page["error"].get("code"), err_code=page["error"].get("err_code"))
            names += page.get("streams") or ()
            if not page.get("streams") or len(names) >= page["total"]:
                break
        # A leading wildcard also matches the streams behind key-value and object stores.
        internal_prefixes = ("KV_", "OBJ_") if self._subject.startswith(("*", ">")) else ()
        return [name for name in names if not name.startswith(internal_prefixes)]

    def _discover_streams(self) -> None:
        """Update the list of matching streams, and create a consumer on each new one."""
        names = self._list_streams()
        if not names:
            raise TopicError("target_missing")
        self._streams = deque(stream for stream in self._streams if stream in names)
        for stream in sorted(set(names) - set(self._streams)):
            consumer = self._get_or_create_consumer(stream)
            self._streams.append(stream)
            self._batch_sizes[stream] = INITIAL_BATCH_RECORDS
            # A larger request would never finish, because the server would wait for acknowledgments.
            max_ack_pending = consumer.config.max_ack_pending or 0
            self._batch_limits[stream] = max_ack_pending if max_ack_pending > 0 else MAX_BATCH_RECORDS
            delivered = consumer.delivered
            self._last_sequences[stream] = delivered.stream_seq if delivered and delivered.consumer_seq else 0
            # An earlier reader left messages unacknowledged. Wait until the server redelivers them.
            if consumer.num_ack_pending:
                self._wait_until = monotonic() + CLAIM_DURATION.total_seconds()
                self._batch_sizes[stream] = 1
                self._recovering_streams.add(stream)

    def _get_or_create_consumer(self, stream: str) -> ConsumerInfo:
        with suppress(NotFoundError):
            existing: ConsumerInfo = self._run(self._manager.consumer_info(stream, self._consumer_name))
            return existing
        return self._run(self._manager.add_consumer(stream, self._config))

    def read(self) -> list[Record]:
        if monotonic() < self._wait_until:
            sleep(READ_WAIT_SECONDS)
            return []
        for _ in range(len(self._streams)):
            self._streams.rotate(-1)
            stream = self._streams[-1]
            batch_size = min(self._batch_sizes[stream], self._batch_limits[stream])
            if records := self._fetch(stream, {"batch": batch_size, "no_wait": True}):
                return records
        if len(self._streams) == 1:
            return self._fetch(
                self._streams[0], {"batch": 1, "expires": round(READ_WAIT_SECONDS * _NANOSECONDS_PER_SECOND)}
            )
        sleep(_POLL_INTERVAL_SECONDS)
        return []

    def _fetch(self, stream: str, request: Mapping[str, Any]) -> list[Record]:
        messages = self._unacknowledged = self._run(self._pull_messages(stream, request))
        metadata = [_parse_metadata(message) for message in messages]
        records = list(map(_convert_message, messages, metadata, strict=True))
        if any(each.deliveries > 1 for each in metadata):
            # Read redelivered messages one at a time. Otherwise, one message that keeps failing would make
            # its whole batch exceed MAX_DELIVERY_COUNT.
            self._batch_sizes[stream] = 1
            self._recovering_streams.add(stream)
        else:
            self._batch_sizes[stream] = get_next_batch_size(self._batch_sizes[stream], records)
            self._recovering_streams.discard(stream)
        return self._find_gaps(stream, [int(each.sequence) for each in metadata]) + records

    def _find_gaps(self, stream: str, sequences: Sequence[int]) -> list[Record]:
        """Return a record for each range of messages that the stream discarded before it delivered these."""
        skipped = []
        for sequence in sequences:
            last = self._last_sequences[stream]
            if last and sequence > last + 1:
                skipped.append(range(last + 1, sequence))
            self._last_sequences[stream] = max(last, sequence)
        if not skipped or stream in self._shared_streams:
            return []
        info = self._run(self._request_stream_info(stream))
        if not _has_only_subject(info.get("config", {}), self._subject):
            self._shared_streams.add(stream)
            return []
        # Limits discard the oldest messages. One that is missing after the first was deleted on purpose.
        return [
            build_gap_record(f"{stream}/{gap[0]}-{gap[-1]}", f"messages {gap[0]} to {gap[-1]}")
            for gap in (range(gap.start, min(gap.stop, info["state"]["first_seq"])) for gap in skipped)
            if gap
        ]

    async def _request_stream_info(self, stream: str) -> dict[str, Any]:
        """Return the stream's configuration and state, or nothing if the user may not request them."""
        inbox = self._connection.inbox
        reply_subject = f"{inbox.subject}.{next(self._request_ids)}"
        inbox.denied_count = 0
        try:
            await self._connection.client.publish(
                f"{DEFAULT_PREFIX}.STREAM.INFO.{stream}", b"", reply_subject
            )
            while not inbox.denied_count:
                await inbox.wait()
                for reply in inbox.pop_all():
                    if reply.subject == reply_subject:
                        return dict(json.loads(reply.data or "{}"))
            return {}
        finally:
            inbox.denied_count = None

    def acknowledge(self) -> None:
        self._run(_acknowledge(self._unacknowledged))

    def lag(self) -> int | None:
        self._discover_streams()
        consumers = [
            self._run(self._manager.consumer_info(stream, self._consumer_name)) for stream in self._streams
        ]
        return sum((info.num_pending or 0) + (info.num_ack_pending or 0) for info in consumers)

    async def _pull_messages(self, stream: str, request: Mapping[str, Any]) -> list[Msg]:
        """Pull messages until the batch is complete or the server reports that there are no more.

        nats-py's `fetch()` is not used. It always waits on an empty stream, which would delay the other
        streams. It also mistakes a producer's `Status` header for a status from the server.
        """
        inbox, messages = self._connection.inbox, list[Msg]()
        subject = f"{DEFAULT_PREFIX}.CONSUMER.MSG.NEXT.{stream}.{self._consumer_name}"
        reply_subject = f"{inbox.subject}.{next(self._request_ids)}"
        await self._connection.client.publish(subject, json.dumps(request).encode(), reply_subject)
        while len(messages) < request["batch"]:
            await inbox.wait()
            replies = inbox.pop_all()
            # Only a stream's messages have a `reply` subject, which is used to acknowledge them.
            messages += [reply for reply in replies if reply.reply]
            if end := next((reply for reply in replies if reply.subject == reply_subject), None):
                status, description = get_status(end)
                # If messages have arrived, they are stored first. A lasting error fails the next request.
                if messages or status in _END_STATUSES:
                    break
                limit = _BATCH_LIMIT.match(description)
                if limit is None or int(limit[1]) >= request["batch"]:
                    raise APIError(code=int(status), description=description)
                self._batch_limits[stream] = int(limit[1])
                return await self._pull_messages(stream, {**request, "batch": int(limit[1])})
        return messages

    def _run[T](self, coroutine: Coroutine[Any, Any, T]) -> T:
        try:
            return self._connection.run(coroutine, self._budget)
        except NoRespondersError:  # JetStream is not enabled for the account.
            raise TopicError("target_missing") from None
        except APIError as error:
            if (failure := classify_error(error)) and failure.error == IN_USE:
                raise TopicError(IN_USE) from None
            raise


def _has_only_subject(config: Mapping[str, Any], pattern: str) -> bool:
    """Return whether all messages of a stream with this configuration match the pattern."""
    if any(config.get(name) for name in ("mirror", "sources", "subject_transform")):
        return False
    subjects = config.get("subjects") or ()
    return bool(subjects) and all(covers_subject(pattern, subject) for subject in subjects)


async def _acknowledge(messages: list[Msg]) -> None:
    """Acknowledge each message, and wait for the server to confirm the last acknowledgment."""
    *others, last = messages
    for message in others:
        await message.ack()
    try:
        await last.ack_sync(UNLIMITED_SECONDS)
    except NoRespondersError:  # The consumer has lost its leader.
        raise APIError(code=503) from None


class _Metadata(NamedTuple):
    stream: str
    deliveries: int
    sequence: str
    timestamp: str


def _parse_metadata(message: Msg) -> _Metadata:
    """Parse a message's metadata from its reply subject.

    `Msg.metadata` is not used because it rounds the timestamp, which would change the stored record IDs.
    """
    # $JS.ACK.[domain.account.]stream.consumer.deliveries.sequence.consumer_sequence.time.pending[.random]
    parts = message.reply.split(".")
    stream, _, deliveries, sequence, _, timestamp = parts[2:8] if len(parts) == 9 else parts[4:10]
    return _Metadata(stream, int(deliveries), sequence, timestamp)


def _convert_message(message: Msg, metadata: _Metadata) -> Record:
    stream, deliveries, sequence, timestamp = metadata
    headers = {
        name.lower(): unquote(value) if "%" in value else value
        for name, value in (message.headers or {}).items()
    }
    return Record(
        id=build_record_id(f"{stream}/{sequence}", message.data, timestamp),
        body=message.data,
        media_type=headers.get("content-type") or headers.get("ce-datacontenttype", ""),
        attributes={
            name.removeprefix(_ATTRIBUTE_PREFIX): value
            for name, value in headers.items()
            if name.startswith(_ATTRIBUTE_PREFIX)
        },
        sent_as=headers.get("webhook-id", ""),
        fault=f"could not be read in {MAX_DELIVERY_COUNT} tries" if deliveries > MAX_DELIVERY_COUNT else "",
    )
