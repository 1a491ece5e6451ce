"""Send several events to an HTTP endpoint in one signed request. `core.batches` has the rules."""

import hashlib
from collections.abc import Sequence
from dataclasses import replace

from ..core.batches import Membership, compute_batch_id, count_fitting, join_contents
from ..core.ids import format_id
from . import https
from .base import Message, SentRequest, Steps
from .config import EndpointConfig


def exchange(config: EndpointConfig, messages: Sequence[Message]) -> Steps[list[SentRequest | None]]:
    """Send as many messages as fit into one request. The result of each remaining message is None."""
    members = messages[: config.batch.max_events if config.batch else 1]
    members = members[: count_fitting([member.content for member in members])]
    batch_id = compute_batch_id(config.public_id, [member.event_id for member in members])
    request = replace(
        members[0],
        event_id=format_id("bat", batch_id.int),
        content=join_contents([member.content for member in members]),
        is_array=True,
    )
    sent = yield from https.exchange(config, request)
    results: list[SentRequest | None] = [
        SentRequest(
            sent.result,
            sent.signature,
            # Evidence commits to the member's own bytes, so it does not depend on the other members.
            sent.body_sha256 and hashlib.sha256(member.content.body).digest(),
            sent.summary,
            membership=Membership(batch_id, len(members), position),
        )
        for position, member in enumerate(members)
    ]
    return results + [None] * (len(messages) - len(members))
