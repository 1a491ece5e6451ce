"""Rules for pull endpoints, whose consumers fetch and acknowledge events instead of receiving requests.

An offer is the deliveries that one pull returns. Each is leased until the consumer acknowledges it, reports
that it failed, or lets it time out.

A timeout does not show which event, if any, crashed the consumer. Deliveries that time out together are
therefore offered again in halves, and only one that times out alone advances in its retry schedule.

A consumer that was broken leaves a backlog whose offers have all shrunk. One half of an offer that contains a
bad event always fails, so acknowledging more than one half shows that the consumer works again. The
endpoint's credit counts these deliveries, and lets the offers grow. Each timeout resets it.
"""

import re
from collections.abc import Sequence
from dataclasses import replace
from datetime import datetime, timedelta
from math import ceil
from typing import Final, Protocol
from uuid import UUID

from .ids import parse_delivery_id
from .retries.policies import Policy

# The `kind` of a pull endpoint.
PULL: Final = "pull"
DEFAULT_LIMIT: Final = 100
MAX_LIMIT: Final = 250
# The maximum total size of the bodies in one response. A single larger body is returned alone.
MAX_RESPONSE_BYTES: Final = 4_194_304
# An offer cannot be extended past this time after its pull. Erasures and withdrawals wait for it that long.
MAX_HOLD_SECONDS: Final = 3_600
# The maximum length of the reason that a consumer gives for a failure.
MAX_REASON_LENGTH: Final = 1_000
# With this factor, a recovering consumer gets 1, 1, 4, 20, 100 and then 250 events.
GROWTH_FACTOR: Final = 4
# The health warning of an endpoint that no consumer polls.
NOT_POLLED: Final = "not_polled"
# The detail of the `timeout` attempt that records an offer without an acknowledgment.
NOT_ACKNOWLEDGED: Final = "not_acknowledged"
# The error of an attempt that the consumer has reported as failed.
FAILED_BY_CONSUMER: Final = "failed_by_consumer"
# The detail of a test attempt, which only queues its event.
QUEUED: Final = "queued"

_LEASE_ID: Final = re.compile(r"(\w+)\.[0-9a-f]{32}")


class Candidate(Protocol):
    """A delivery that is ready to be offered."""

    @property
    def lane(self) -> str | None: ...
    @property
    def size(self) -> int: ...
    @property
    def max_offer_size(self) -> int | None: ...


def adapt_policy(policy: Policy) -> Policy:
    """Return the policy without the rules that protect workers from a failing receiver."""
    return replace(policy, breaker=None, auto_disable=None)


def choose_offer[T: Candidate](
    oldest: Sequence[T], *, limit: int, credit: int, timed_out: Sequence[Candidate]
) -> list[T]:
    """Return the deliveries to offer together: the first one, and those with the same `max_offer_size`.

    If a halved offer has just `timed_out`, new events come first. Events that are being isolated therefore
    cannot take every pull of a consumer that pulls rarely.
    """
    if not oldest:
        return []
    if _count_halved(timed_out) and (offer := _fill_offer(oldest, max_size=None, limit=limit)):
        return offer
    max_size = oldest[0].max_offer_size
    if max_size is not None:
        limit = min(limit, max(max_size, GROWTH_FACTOR * (credit - max_size)))
    return _fill_offer(oldest, max_size=max_size, limit=limit)


def _fill_offer[T: Candidate](oldest: Sequence[T], *, max_size: int | None, limit: int) -> list[T]:
    offer: list[T] = []
    skipped_lanes = set()
    total_bytes = 0
    for delivery in oldest:
        if delivery.max_offer_size != max_size or delivery.lane in skipped_lanes:
            if delivery.lane is not None:
                skipped_lanes.add(delivery.lane)
            continue
        total_bytes += delivery.size
        if offer and (len(offer) >= limit or total_bytes > MAX_RESPONSE_BYTES):
            break
        offer.append(delivery)
    return offer


def halve_offer(size: int) -> int:
    """Return the `max_offer_size` of deliveries after this many have timed out together."""
    return ceil(size / 2)


def spend_credit(credit: int, offered: Sequence[Candidate]) -> int:
    """Return the credit after a pull. If the consumer crashes, its next offer is small again."""
    count = _count_halved(offered)
    return max(credit, 0) - count if count else credit


def earn_credit(credit: int, acknowledged: Sequence[Candidate]) -> int:
    """Return the credit after an acknowledgment, which also returns what the pull has spent."""
    return min(credit + 2 * _count_halved(acknowledged), 2 * MAX_LIMIT)


def _count_halved(deliveries: Sequence[Candidate]) -> int:
    return sum(delivery.max_offer_size is not None for delivery in deliveries)


def extend_deadline(deadline: datetime, *, requested: datetime, offered_at: datetime) -> datetime:
    """Return an offer's new deadline, which is never earlier than its current one."""
    return max(deadline, min(requested, offered_at + timedelta(seconds=MAX_HOLD_SECONDS)))


def is_extended(deadline: datetime, seconds: int, now: datetime) -> bool:
    """Return whether a deadline grants a request. One for the maximum asks for all the time that is left."""
    return deadline > now if seconds == MAX_HOLD_SECONDS else deadline >= now + timedelta(seconds=seconds)


def format_lease_id(delivery_id: str, token: UUID) -> str:
    """Return the ID of a delivery's lease in the offer with this token."""
    return f"{delivery_id}.{token.hex}"


def parse_lease_id(lease_id: str) -> int | None:
    """Return the primary key of a lease's delivery, or None if the text is not a lease ID."""
    match = _LEASE_ID.fullmatch(lease_id)
    return parse_delivery_id(match[1]) if match else None
