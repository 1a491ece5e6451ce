"""The NATS JetStream destination. An event is delivered once a stream has acknowledged it.

The URL's path is the subject, as in `nats+tls://host:4222/orders.$type`.
"""

import json
import re
from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import Final

from ..core.formats.cloudevents import encode_header_value
from ..core.states import AttemptResult
from ..core.texts import say
from ..core.untrusted import format_field_name
from ..core.validation import InvalidValue
from ..net.responses import Failure
from ..net.sockets import Budget
from ..net.streams import connect
from .broker import MAX_SEED_HOSTS, Broker, Connections, Place, Record, refused, stored
from .nats_client import Client, InboxMessage, NATSError, PublishDenied

# A subject token cannot contain whitespace, control characters, wildcards or dots.
_RESERVED_CHARACTERS: Final = r"\s\x00-\x1f\x7f.*>"
_SEPARATOR: Final = re.compile(f"[{_RESERVED_CHARACTERS}]")
# The limit is 900 characters, because the server disconnects if a command exceeds 4,096 bytes.
_SUBJECT: Final = re.compile(
    rf"(?!.{{901}})[^{_RESERVED_CHARACTERS}]+(?:\.[^{_RESERVED_CHARACTERS}]+)*"
).fullmatch
# JetStream error codes. All other codes are reported as `unavailable`.
_ERROR_CODES: Final = {
    10002: "throttled",  # The account's limits are exceeded.
    10023: "throttled",
    10028: "throttled",
    10047: "throttled",
    10077: "throttled",  # The stream is full.
    10039: "target_missing",  # JetStream is not enabled for the account.
    10060: "target_missing",  # The stream does not match the expected-stream header.
    10076: "target_missing",
    10054: "payload_too_large",
    10097: "payload_too_large",  # The headers are too large.
}


def _get_subject(pattern: str, record: Record) -> str:
    """Return an event's subject. Special characters in the key are replaced so that it is one token."""
    return replace(record, key=_SEPARATOR.sub("_", record.key)).named(pattern)


def _encode_headers(place: Place, record: Record) -> bytes:
    """Encode the webhook headers and the headers of the CloudEvents NATS binding.

    Streams deduplicate by `Nats-Msg-Id`. The ID includes the endpoint, because endpoints can share a stream.
    """
    headers = [("Nats-Msg-Id", f"{place.name}/{record.unique}"), *record.headers]
    headers += [(f"ce-{name}", encode_header_value(value)) for name, value in record.attributes.items()]
    headers.append(("ce-datacontenttype" if record.attributes else "Content-Type", record.media_type))
    lines = "".join([f"{name}: {value}\r\n" for name, value in headers])
    return f"NATS/1.0\r\n{lines}\r\n".encode()


def _parse_ack(reply: InboxMessage) -> AttemptResult:
    """Convert a stream's acknowledgment, or the server's "no responders" status, into a result."""
    if reply.headers.startswith(b"NATS/1.0 503"):
        return refused("target_missing", "no_stream")
    try:
        ack = json.loads(reply.body)
        if error := ack.get("error"):
            code = int(error["err_code"])
            return refused(_ERROR_CODES.get(code, "unavailable"), code)
        return stored({"stream": format_field_name(ack["stream"]), "sequence": int(ack["seq"])})
    except (ValueError, TypeError, LookupError, AttributeError):
        return refused("invalid_response", "acknowledgement")


class NATS(Broker):
    """Publish pipelined batches of messages, using one connection per active thread."""

    kind = "nats"
    ports = {"nats+tls": 4222, "nats": 4222}
    plain = ("nats",)
    max_hosts = MAX_SEED_HOSTS

    def __init__(self) -> None:
        self._connections = Connections[Client]()

    def check(self, path: str, options: Mapping[str, str]) -> None:
        """Validate the subject. Raises InvalidValue."""
        if not _SUBJECT(path):
            raise InvalidValue("url", say("must name a subject without wildcards: …/orders.$type"))

    def send(
        self, place: Place, records: Sequence[Record], results: dict[int, AttemptResult], budget: Budget
    ) -> None:
        """Publish all records, and wait until each is acknowledged."""

        def open_client() -> Client:
            stream = connect(place.target, budget, is_encrypted=False)  # NATS starts in plain text.
            return Client(stream, place, budget, is_encrypted=self.is_encrypted(place))

        client = self._connections.take(place, open_client)
        client.stream.budget, budget.peer = budget, client.stream.peer
        try:
            _publish(client, place, records, results)
        except BaseException:
            client.close()  # Late acknowledgments could be mistaken for those of the next batch.
            raise
        self._connections.give_back(place, client)

    def failure(self, error: Exception) -> Failure | None:
        """Classify a NATS protocol error."""
        return error.failure if isinstance(error, NATSError) else None


def _publish(
    client: Client, place: Place, records: Sequence[Record], results: dict[int, AttemptResult]
) -> None:
    commands, pending, subjects = list[bytes](), dict[str, int](), dict[str, str]()
    for index, record in enumerate(records):
        subject, headers = _get_subject(place.path, record), _encode_headers(place, record)
        size = len(headers) + len(record.body)
        if not _SUBJECT(subject):
            results[index] = refused("refused", "subject")
        elif size > client.max_payload:
            results[index] = refused("payload_too_large", "max_payload")
        else:
            pending[token := str(next(client.reply_ids))] = index
            subjects[token] = subject
            line = f"HPUB {subject} {client.inbox}.{token} {len(headers)} {size}\r\n"
            commands += [line.encode(), headers, record.body, b"\r\n"]
    client.send(b"".join(commands))
    while pending:
        try:
            reply = client.read_message()
        except PublishDenied as error:
            # The server reports each denied message separately and still acknowledges the others.
            denied = [key for key in pending if subjects[key] == error.subject]
            if not denied:
                raise
            results[pending.pop(denied[0])] = refused(*error.failure)
            continue
        if reply.token in pending:
            results[pending.pop(reply.token)] = _parse_ack(reply)
