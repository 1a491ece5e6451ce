"""Publish a batch to JetStream, and match the acknowledgments to its events.

The messages are pipelined with nats-py's core `publish()`. The library's JetStream methods are not used
because they cannot attribute a permission error to a message, so one denied subject would make the whole
batch time out.
"""

import asyncio
import json
import math
from collections.abc import Mapping
from time import monotonic
from typing import Final, NamedTuple
from uuid import uuid4
from weakref import WeakKeyDictionary

from nats.aio.msg import Msg
from nats.js.api import StatusCode

from ..core.errors.services.nats import ERRORS
from ..core.states import AttemptResult
from ..core.text.untrusted import sanitize_name
from ..net.sockets import Budget
from .broker import refused, stored
from .failover import Cluster
from .nats_connection import PERMISSION_DENIED, Connection, get_status

# How long to keep publishing to a stream that appears to be missing. A stream that is electing a leader
# cannot be distinguished from a missing stream, and an election starts 4 to 9 seconds after the leader fails.
ELECTION_SECONDS: Final = 10.0
_RETRY_INTERVAL_SECONDS: Final = 0.5
# If the stream is still missing after that wait, it probably does not exist. For this many seconds, later
# batches then fail immediately instead of waiting for an election.
_NO_RETRY_SECONDS: Final = 60.0
# A message that was routed to a failing leader gets no reply, so it is published again after this time.
_REPLY_TIMEOUT_SECONDS: Final = 2.0
# The bytes that the header block and each header add to a message. The server counts headers as part of the
# payload, but nats-py's size check does not.
_HEADER_BLOCK_OVERHEAD_BYTES, _HEADER_OVERHEAD_BYTES = 12, 4

_NO_STREAM: Final = refused("target_missing", "no_stream")
# The results that are retried within a batch. They mean that the stream has no leader, or that the stream is
# still storing an earlier copy of the message.
_TRANSIENT_RESULTS: Final = (_NO_STREAM, refused("unavailable", 10008), refused("unavailable", 10158))

_no_retries_until: WeakKeyDictionary[Cluster, float] = WeakKeyDictionary()


class Publication(NamedTuple):
    """A message to publish. `position` is the event's index in the batch."""

    position: int
    subject: str
    headers: dict[str, str]
    body: bytes

    @property
    def size(self) -> int:
        """The size in bytes that the server compares with its `max_payload`."""
        text = "".join([*self.headers, *self.headers.values()]).encode()
        return (
            _HEADER_BLOCK_OVERHEAD_BYTES
            + _HEADER_OVERHEAD_BYTES * len(self.headers)
            + len(text)
            + len(self.body)
        )


class Publisher:
    """Publish one batch on one connection. Republishing is safe, because streams discard duplicates."""

    def __init__(self, connection: Connection, results: dict[int, AttemptResult], budget: Budget) -> None:
        self._client, self._inbox = connection.client, connection.inbox
        self._results, self._budget = results, budget

    async def publish(self, messages: list[Publication], cluster: Cluster) -> None:
        """Publish each message that has no result yet, and store its result.

        In a cluster, a message whose stream seems to be missing is retried, in case a leader is being
        elected.
        """
        # The unique prefix prevents a late reply from being mistaken for a reply to the next batch.
        prefix, pending = f"{self._inbox.subject}.{uuid4().hex[:12]}", dict[str, Publication]()
        for message in messages:
            if message.position in self._results:
                continue
            if message.size > self._client.payload_limit:
                self._results[message.position] = refused("payload_too_large", "max_payload")
            else:
                pending[f"{prefix}{message.position}"] = message
        can_retry = self._client.is_clustered and monotonic() >= _no_retries_until.get(cluster, 0)
        retry_seconds = min(ELECTION_SECONDS, self._budget.seconds_left() * 0.75) if can_retry else 0
        retry_until = monotonic() + retry_seconds
        while pending:
            transient = await self._publish_once(pending)
            if transient and monotonic() + _RETRY_INTERVAL_SECONDS < retry_until:
                await asyncio.sleep(_RETRY_INTERVAL_SECONDS)
            elif transient:
                self._results.update(transient)
                if can_retry:
                    _no_retries_until[cluster] = monotonic() + _NO_RETRY_SECONDS
            pending = {reply: each for reply, each in pending.items() if each.position not in self._results}

    async def _publish_once(self, messages: Mapping[str, Publication]) -> dict[int, AttemptResult]:
        """Publish messages (keyed by reply subject). Store final results and return transient ones."""
        inbox, waiting, transient = self._inbox, dict(messages), dict[int, AttemptResult]()
        inbox.denied_count = 0
        for reply_subject, message in messages.items():
            await self._client.publish(message.subject, message.body, reply_subject, message.headers)
        while len(waiting) > inbox.denied_count:
            if not await self._wait_for_replies():
                return transient
            for reply in inbox.pop_all():
                if published := waiting.pop(reply.subject, None):
                    result = _parse_ack(reply)
                    is_transient = result.error and result in _TRANSIENT_RESULTS
                    (transient if is_transient else self._results)[published.position] = result
        # Each message gets either a reply or a permission error, so the messages without a reply were denied.
        self._results.update({message.position: refused(*PERMISSION_DENIED) for message in waiting.values()})
        return transient

    async def _wait_for_replies(self) -> bool:
        """Wait for replies, and return whether any arrived.

        False means that the node responds but the cluster has lost the messages. If the node itself does not
        respond, a timeout error is raised.
        """
        if await self._inbox.wait(_REPLY_TIMEOUT_SECONDS if self._client.is_clustered else None):
            return True
        await self._client.flush(math.ceil(self._budget.seconds_left() / 2))
        return await self._inbox.wait(_RETRY_INTERVAL_SECONDS)


def _parse_ack(reply: Msg) -> AttemptResult:
    """Convert a stream's acknowledgment into a result."""
    status, description = get_status(reply)
    if status == StatusCode.SERVICE_UNAVAILABLE:  # Nothing subscribes to the subject.
        return _NO_STREAM
    if status and not reply.data:
        return refused(*ERRORS.classify(status, description))
    try:
        ack = json.loads(reply.data)
        if error := ack.get("error"):
            return refused(*ERRORS.classify(int(error.get("err_code") or error["code"])))
        return stored({"stream": sanitize_name(ack["stream"]), "sequence": int(ack["seq"])})
    except ValueError, TypeError, LookupError, AttributeError:
        return refused("invalid_response", "acknowledgement")
