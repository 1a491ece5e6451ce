"""Read a NATS JetStream subject, such as `nats+tls://host/orders` or, with a wildcard, `…/orders.%3E`.

Each matching stream gets a durable consumer, which keeps the position. Messages that a dead worker had
received are redelivered after a delay, and the reader waits for them to preserve the order.
"""

import json
import re
from collections import deque
from collections.abc import Mapping
from contextlib import closing
from time import monotonic, sleep
from typing import Any, Final, NamedTuple
from urllib.parse import unquote

from ..core.validation import InvalidValue
from ..destinations.broker import Place
from ..destinations.nats import NATS
from ..destinations.nats_client import Client, InboxMessage, NATSError
from ..net.sockets import Budget
from ..net.streams import connect
from .base import (
    EARLIEST,
    FIRST_READ,
    IN_USE,
    MOST_RECORDS,
    MOST_TRIES,
    WAIT,
    Beginning,
    Record,
    Source,
    TopicError,
    next_most,
    record_id,
)
from .claims import CLAIM_DURATION

_SUBJECT: Final = re.compile(r"(?!.{901})[^\s\x00-\x1f\x7f.$]+(?:\.[^\s\x00-\x1f\x7f.$]+)*").fullmatch
_API: Final = "$JS.API"
_NANOSECONDS: Final = 1_000_000_000
_ATTRIBUTE_PREFIX: Final = "ce-"
# Seconds between polls of several idle streams. A single stream is read with a waiting request.
_POLL_INTERVAL_SECONDS: Final = 0.2
_CONSUMER_NOT_FOUND: Final = 10014
# A work queue already has a consumer for these subjects.
_CONSUMER_CONFLICTS: Final = (10099, 10100)


class JetStream(Source):
    """Read subjects from JetStream streams."""

    broker = NATS()

    def check(self, path: str, options: Mapping[str, str], start: str) -> None:
        """Validate the subject. Raises InvalidValue."""
        if not _SUBJECT(path):
            raise InvalidValue("url", "must name a subject: …/orders")

    def open(self, place: Place, beginning: Beginning, budget: Budget) -> "_Reader":
        """Connect, and create the missing consumers."""
        reader = self._connect(place, budget)
        try:
            reader.start(beginning)
        except BaseException:
            reader.close()
            raise
        return reader

    def remove(self, place: Place, budget: Budget) -> None:
        """Delete the consumers, which would block a work queue or retain messages in an interest stream."""
        with closing(self._connect(place, budget)) as reader:
            reader.delete_consumers()

    def _connect(self, place: Place, budget: Budget) -> "_Reader":
        stream = connect(place.target, budget, is_encrypted=False)  # The server starts in plain text.
        return _Reader(Client(stream, place, budget, is_encrypted=self.broker.is_encrypted(place)), place)


class _Reader:
    def __init__(self, client: Client, place: Place) -> None:
        self._client, self._subject, self._name = client, place.path, place.name
        self._streams = deque[str]()
        self._config: dict[str, Any] = {}
        self._ack_subjects: list[str] = []
        # The batch size of each stream.
        self._batch_sizes: dict[str, int] = {}
        self._paused_until = 0.0

    def within(self, budget: Budget) -> None:
        self._client.stream.budget = budget

    def close(self) -> None:
        self._client.close()

    def start(self, beginning: Beginning) -> None:
        self._config = {
            "durable_name": self._name,
            "deliver_policy": "all" if beginning.start == EARLIEST else "by_start_time",
            "ack_policy": "explicit",
            "ack_wait": round(CLAIM_DURATION.total_seconds() * _NANOSECONDS),
            "max_ack_pending": MOST_RECORDS,
            "filter_subject": self._subject,
        }
        if beginning.start != EARLIEST:
            self._config["opt_start_time"] = beginning.since.isoformat()
        self._discover_streams()

    def delete_consumers(self) -> None:
        for stream in self._list_streams():
            self._call_api(f"CONSUMER.DELETE.{stream}.{self._name}", ignore=_CONSUMER_NOT_FOUND)

    def _list_streams(self) -> list[str]:
        names = list[str]()
        while True:
            page = self._call_api("STREAM.NAMES", {"subject": self._subject, "offset": len(names)})
            names += page.get("streams") or ()
            if not page.get("streams") or len(names) >= page["total"]:
                break
        # A leading wildcard also matches the streams behind key-value and object stores.
        internal = ("KV_", "OBJ_") if self._subject.startswith(("*", ">")) else ()
        return [name for name in names if not name.startswith(internal)]

    def _discover_streams(self) -> None:
        """Update the list of matching streams, and create a consumer on each new one."""
        names = self._list_streams()
        if not names:
            raise TopicError("target_missing")
        self._streams = deque(stream for stream in self._streams if stream in names)
        for stream in sorted(set(names) - set(self._streams)):
            consumer = f"{stream}.{self._name}"
            self._call_api(
                f"CONSUMER.DURABLE.CREATE.{consumer}", {"stream_name": stream, "config": self._config}
            )
            self._streams.append(stream)
            self._batch_sizes[stream] = FIRST_READ
            if self._call_api(f"CONSUMER.INFO.{consumer}")["num_ack_pending"]:
                self._paused_until = monotonic() + CLAIM_DURATION.total_seconds()
                self._batch_sizes[stream] = 1

    def read(self) -> list[Record]:
        if monotonic() < self._paused_until:
            sleep(WAIT)
            return []
        for _ in range(len(self._streams)):
            self._streams.rotate(-1)
            stream = self._streams[-1]
            if records := self._fetch(stream, {"batch": self._batch_sizes[stream], "no_wait": True}):
                return records
        if len(self._streams) == 1:
            return self._fetch(self._streams[0], {"batch": 1, "expires": round(WAIT * _NANOSECONDS)})
        sleep(_POLL_INTERVAL_SECONDS)
        return []

    def _fetch(self, stream: str, request: Mapping[str, Any]) -> list[Record]:
        messages = self._pull_messages(stream, request)
        self._ack_subjects = [message.reply for message in messages]
        records = [_convert_message(message) for message in messages]
        if any(_parse_metadata(message).deliveries > 1 for message in messages):
            # Redeliveries are read singly, so that a message that fails uses up only its own attempts.
            self._batch_sizes[stream] = 1
        elif records:
            self._batch_sizes[stream] = next_most(self._batch_sizes[stream], records)
        return records

    def acknowledge(self) -> None:
        """Acknowledge each message, and wait for the server to confirm the last acknowledgment."""
        *others, last = self._ack_subjects
        self._client.send(b"".join(b"PUB %b 4\r\n+ACK\r\n" % subject.encode() for subject in others))
        self._send_request(last, b"+ACK")
        self._client.read_message()

    def lag(self) -> int | None:
        self._discover_streams()
        consumers = [self._call_api(f"CONSUMER.INFO.{stream}.{self._name}") for stream in self._streams]
        return sum(int(info["num_pending"]) + int(info["num_ack_pending"]) for info in consumers)

    def _pull_messages(self, stream: str, request: Mapping[str, Any]) -> list[InboxMessage]:
        """Pull messages until the batch is complete or the server reports that there are no more."""
        subject = f"{_API}.CONSUMER.MSG.NEXT.{stream}.{self._name}"
        self._send_request(subject, json.dumps(request).encode())
        messages = list[InboxMessage]()
        while len(messages) < request["batch"]:
            message = self._client.read_message(max_bytes=JetStream.most_read)
            if not message.reply:
                break
            messages.append(message)
        return messages

    def _call_api(
        self, name: str, params: Mapping[str, Any] | None = None, *, ignore: int | None = None
    ) -> Any:
        self._send_request(f"{_API}.{name}", json.dumps(params or {}).encode())
        message = self._client.read_message(max_bytes=JetStream.most_read)
        # "No responders" means that JetStream is not enabled for the account.
        if message.headers.startswith(b"NATS/1.0 503"):
            raise TopicError("target_missing")
        response = json.loads(message.body)
        if error := response.get("error"):
            code = int(error.get("err_code", 0))
            if code in _CONSUMER_CONFLICTS:
                raise TopicError(IN_USE)
            if code != ignore:
                raise NATSError("unavailable", str(code))
        return response

    def _send_request(self, subject: str, body: bytes) -> None:
        reply = f"{self._client.inbox}.{next(self._client.reply_ids)}"
        self._client.send(f"PUB {subject} {reply} {len(body)}\r\n".encode() + body + b"\r\n")


class _Metadata(NamedTuple):
    stream: str
    deliveries: int
    sequence: str
    timestamp: str


def _parse_metadata(message: InboxMessage) -> _Metadata:
    # $JS.ACK.[domain.account.]stream.consumer.deliveries.sequence.consumer_sequence.time.pending[.random]
    parts = message.reply.split(".")
    stream, _, deliveries, sequence, _, timestamp = parts[2:8] if len(parts) == 9 else parts[4:10]
    return _Metadata(stream, int(deliveries), sequence, timestamp)


def _convert_message(message: InboxMessage) -> Record:
    stream, deliveries, sequence, timestamp = _parse_metadata(message)
    lines = message.headers.decode("utf-8", "replace").split("\r\n")[1:]
    pairs = (line.partition(":")[::2] for line in lines if line)
    headers = {name.strip().lower(): unquote(value.strip()) for name, value in pairs}
    return Record(
        id=record_id(f"{stream}/{sequence}", message.body, timestamp),
        previous_id=sequence if deliveries > 1 else "",
        body=message.body,
        media_type=headers.get("content-type") or headers.get("ce-datacontenttype", ""),
        attributes={
            name.removeprefix(_ATTRIBUTE_PREFIX): value
            for name, value in headers.items()
            if name.startswith(_ATTRIBUTE_PREFIX)
        },
        sent_as=headers.get("webhook-id", ""),
        fault=f"could not be read in {MOST_TRIES} tries" if deliveries > MOST_TRIES else "",
    )
