"""The NATS JetStream destination. An event is delivered once a stream has acknowledged it.

The URL's path is the subject, as in `nats+tls://host:4222/orders.$type`.
"""

import re
from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import Final

from ..core.formats.cloudevents import encode_header_value
from ..core.states import AttemptResult
from ..core.text.texts import translatable
from ..core.validation import InvalidValue
from ..net.responses import Failure
from ..net.sockets import Budget
from .broker import MAX_SEED_HOSTS, Broker, Connections, Place, Record, refused
from .failover import Node, get_cluster, get_pool_key
from .nats_connection import Connection, classify_error
from .nats_publishing import Publication, Publisher

# A subject token cannot contain whitespace, control characters, wildcards or dots.
_RESERVED_CHARACTERS: Final = r"\s\x00-\x1f\x7f.*>"
_RESERVED_CHARACTER: Final = re.compile(f"[{_RESERVED_CHARACTERS}]")
# A subject is limited to 900 characters, because the server disconnects if a command exceeds 4,096 bytes.
_is_valid_subject: Final = re.compile(
    rf"(?!.{{901}})[^{_RESERVED_CHARACTERS}]+(?:\.[^{_RESERVED_CHARACTERS}]+)*"
).fullmatch
# The maximum size of the responses to one batch, including its retries during a leader election.
MAX_RESPONSE_BYTES: Final = 2_000_000


def _get_subject(pattern: str, record: Record) -> str:
    """Return an event's subject. Special characters in the key become `_`, so the key stays one token."""
    if "$key" not in pattern:
        return record.named(pattern)
    return replace(record, key=_RESERVED_CHARACTER.sub("_", record.key)).named(pattern)


def _build_headers(place: Place, record: Record) -> dict[str, str]:
    """Return the webhook headers and the headers of the CloudEvents NATS binding.

    Streams deduplicate by `Nats-Msg-Id`. That ID includes the endpoint's ID, because endpoints can share a
    stream.
    """
    # `Nats-Msg-Id` must be the first header. The server finds it by searching the raw headers for that name,
    # and could otherwise match the same text inside an earlier header.
    message_id = {"Nats-Msg-Id": f"{place.name}/{record.unique}"}
    return {
        **message_id,
        **{name: value for name, value in record.headers if name not in message_id},
        **{f"ce-{name}": encode_header_value(value) for name, value in record.attributes.items()},
        "ce-datacontenttype" if record.attributes else "Content-Type": record.media_type,
    }


def check_options(options: Mapping[str, str]) -> None:
    """Validate the query parameters of a NATS URL. Raises InvalidValue."""
    if options.get("tls_first", "true") not in ("true", "false"):
        raise InvalidValue("url", translatable("has the option tls_first, which must be true or false"))
    if not _is_valid_subject(options.get("inbox_prefix", "_INBOX")):
        raise InvalidValue(
            "url", translatable("has the option inbox_prefix, which must be a subject without wildcards")
        )


class NATS(Broker):
    """Publish pipelined batches of messages, using one connection per active thread."""

    kind = "nats"
    ports = {"nats+tls": 4222, "nats": 4222}
    plain = ("nats",)
    max_hosts = MAX_SEED_HOSTS
    options = ("inbox_prefix", "tls_first")

    def __init__(self) -> None:
        self._connections = Connections[Connection]()

    def check(self, path: str, options: Mapping[str, str]) -> None:
        """Validate the subject and the options. Raises InvalidValue."""
        if not _is_valid_subject(path):
            raise InvalidValue("url", translatable("must name a subject without wildcards: …/orders.$type"))
        check_options(options)

    def send(
        self, place: Place, records: Sequence[Record], results: dict[int, AttemptResult], budget: Budget
    ) -> None:
        """Publish all records, and wait until each is acknowledged."""
        budget.bytes_left = MAX_RESPONSE_BYTES
        cluster, messages = get_cluster(place), list[Publication]()
        for index, record in enumerate(records):
            subject = _get_subject(place.path, record)
            if _is_valid_subject(subject):
                messages.append(Publication(index, subject, _build_headers(place, record), record.body))
            else:
                results[index] = refused("refused", "subject")

        def publish(node: Node) -> None:
            pool_key = get_pool_key(place, node)
            connection = self._connections.take(
                pool_key, lambda: Connection(place, node, budget, is_encrypted=self.is_encrypted(place))
            )
            try:
                connection.run(Publisher(connection, results, budget).publish(messages, cluster), budget)
            except BaseException:
                connection.close()
                raise
            self._connections.give_back(pool_key, connection)

        cluster.run(self, budget, publish)

    def failure(self, error: Exception) -> Failure | None:
        """Classify a nats-py error."""
        return classify_error(error)
