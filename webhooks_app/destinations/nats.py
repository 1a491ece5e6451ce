"""NATS JetStream: events are published to a subject, and count once a stream has acknowledged them.

`nats+tls://host:4222/orders.$type`, in which `orders.$type` is the subject.
"""

import json
import re
from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import Final

from ..core.faults import Fault
from ..core.formats.cloudevents import header_value
from ..core.states import AttemptResult
from ..core.texts import say
from ..core.untrusted import shown
from ..net.replies import Failure
from ..net.sockets import Budget
from ..net.streams import connect
from .broker import Broker, Connections, Place, Record, refused, stored
from .nats_client import Answer, Client, NATSError, PublishDenied

# What no part of a subject may have: blanks, control characters, wildcards, and the dot between parts.
_SEPARATING: Final = r"\s\x00-\x1f\x7f.*>"
_SEPARATOR: Final = re.compile(f"[{_SEPARATING}]")
# At most 900 characters, for the server ends a connection with a command of more than 4,096 bytes.
_SUBJECT: Final = re.compile(rf"(?!.{{901}})[^{_SEPARATING}]+(?:\.[^{_SEPARATING}]+)*").fullmatch
# The codes of JetStream that mean more than "try again".
_CODES: Final = {
    10002: "throttled",  # the limits of the account
    10023: "throttled",
    10028: "throttled",
    10047: "throttled",
    10077: "throttled",  # the stream is full
    10039: "target_missing",  # the account has no JetStream
    10060: "target_missing",  # another stream than a header expects
    10076: "target_missing",
    10054: "payload_too_large",
    10097: "payload_too_large",  # the headers
}


def _subject_of(pattern: str, record: Record) -> str:
    """Return the subject of an event. Its key is one part of it, whatever characters it has."""
    return replace(record, key=_SEPARATOR.sub("_", record.key)).named(pattern)


def _headers(place: Place, record: Record) -> bytes:
    """Return the headers, as the NATS binding of CloudEvents has them; those of webhooks go beside.

    A stream stores only once what has the same `Nats-Msg-Id`, and may serve several webhooks.
    """
    headers = [("Nats-Msg-Id", f"{place.name}/{record.unique}"), *record.headers]
    headers += [(f"ce-{name}", header_value(value)) for name, value in record.attributes.items()]
    headers.append(("ce-datacontenttype" if record.attributes else "Content-Type", record.media_type))
    lines = "".join([f"{name}: {value}\r\n" for name, value in headers])
    return f"NATS/1.0\r\n{lines}\r\n".encode()


def _result_of(answer: Answer) -> AttemptResult:
    """Return what a stream says about a message, or the server where no stream has its subject."""
    if answer.headers.startswith(b"NATS/1.0 503"):
        return refused("target_missing", "no_stream")
    try:
        said = json.loads(answer.body)
        if error := said.get("error"):
            code = int(error["err_code"])
            return refused(_CODES.get(code, "unavailable"), code)
        return stored({"stream": shown(said["stream"]), "sequence": int(said["seq"])})
    except (ValueError, TypeError, LookupError, AttributeError):
        return refused("invalid_response", "acknowledgement")


class NATS(Broker):
    """Publishes many messages in one go, on a connection for each thread that is at it."""

    kind = "nats"
    ports = {"nats+tls": 4222, "nats": 4222}
    plain = ("nats",)

    def __init__(self) -> None:
        self._connections = Connections[Client]()

    def check(self, path: str, options: Mapping[str, str]) -> None:
        """Refuse a URL without a subject to publish to."""
        if not _SUBJECT(path):
            raise Fault("url", say("must name a subject without wildcards: …/orders.$type"))

    def send(
        self, place: Place, records: Sequence[Record], results: dict[int, AttemptResult], budget: Budget
    ) -> None:
        """Publish all records, and wait until each is acknowledged."""

        def open_one() -> Client:
            stream = connect(place.target, budget, is_encrypted=False)  # a server begins in plain text
            return Client(stream, place, budget, is_encrypted=self.is_encrypted(place))

        client = self._connections.take(place, open_one)
        client.stream.budget, budget.peer = budget, client.stream.peer
        try:
            _publish(client, place, records, results)
        except BaseException:
            client.close()  # late acknowledgements would settle the next batch
            raise
        self._connections.give_back(place, client)

    def failure(self, error: Exception) -> Failure | None:
        """Return what made a connection useless."""
        return error.failure if isinstance(error, NATSError) else None


def _publish(
    client: Client, place: Place, records: Sequence[Record], results: dict[int, AttemptResult]
) -> None:
    commands, waiting, subjects = list[bytes](), dict[str, int](), dict[str, str]()
    for position, record in enumerate(records):
        subject, head = _subject_of(place.path, record), _headers(place, record)
        size = len(head) + len(record.body)
        if not _SUBJECT(subject):
            results[position] = refused("refused", "subject")
        elif size > client.max_payload:
            results[position] = refused("payload_too_large", "max_payload")
        else:
            waiting[token := str(next(client.numbers))] = position
            subjects[token] = subject
            line = f"HPUB {subject} {client.inbox}.{token} {len(head)} {size}\r\n"
            commands += [line.encode(), head, record.body, b"\r\n"]
    client.send(b"".join(commands))
    while waiting:
        try:
            answer = client.answer()
        except PublishDenied as error:
            # The server reports each denied message separately and still acknowledges the others.
            denied = [key for key in waiting if subjects[key] == error.subject]
            if not denied:
                raise
            results[waiting.pop(denied[0])] = refused(*error.failure)
            continue
        if answer.token in waiting:
            results[waiting.pop(answer.token)] = _result_of(answer)
