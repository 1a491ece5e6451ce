"""Rules for pull endpoints, whose consumers fetch and acknowledge events instead of receiving requests.

An offer is a delivery that a consumer has pulled. It is leased until it is acknowledged or times out.
"""

from collections.abc import Iterable
from dataclasses import replace
from typing import Final

from .retries.policies import Policy

# The `kind` of a pull endpoint.
PULL: Final = "pull"
DEFAULT_LIMIT: Final = 100
MAX_LIMIT: Final = 250
# The maximum total size of the bodies in one response. A single larger body is returned alone.
MAX_RESPONSE_BYTES: Final = 4_194_304
# The health warning of an endpoint that no consumer polls.
NOT_POLLED: Final = "not_polled"
# The detail of the `timeout` attempt that records an offer without an acknowledgment.
NOT_ACKNOWLEDGED: Final = "not_acknowledged"
# The detail of a test attempt, which only queues its event.
QUEUED: Final = "queued"


def adapt_policy(policy: Policy) -> Policy:
    """Return the policy without the rules that protect workers from a failing receiver."""
    return replace(policy, breaker=None, auto_disable=None)


def get_batch_size(policy: Policy, steps: Iterable[int], limit: int) -> int:
    """Return how many of the next deliveries to offer together. `steps` are their failed attempts.

    One event may crash the consumer before it acknowledges the others. Each failure therefore halves the
    largest batch that a delivery can be part of, and its last attempt is made alone.
    """
    size = 0
    for step in steps:
        if step:
            limit = min(limit, 1 if step >= len(policy.waits) else max(1, MAX_LIMIT >> step))
        if size >= limit:
            break
        size += 1
    return size
