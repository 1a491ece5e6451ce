"""The adaptive concurrency limit: pace an endpoint by what it has shown that it can complete.

A receiver may work on all requests concurrently, or queue them for a few workers. A response does not say
which, so the limit is the number of requests that a queue would complete in a third of the timeout. A
receiver with spare capacity then completes more, which raises the limit again.
"""

import math
from dataclasses import dataclass

from .health import SLOW_MS, Responsiveness

INITIAL_CONCURRENCY = 4
# A receiver that is slow without a queue cannot prove any limit, and gets this one.
SLOW_CONCURRENCY = 7
# The share of the timeout that a receiver's queue may take.
QUEUE_SHARE = 1 / 3
# The same for the first INITIAL_CONCURRENCY requests, so that light traffic to a slow receiver rarely waits.
SHORT_QUEUE_SHARE = 3 / 4
# Responses are becoming quicker if they take less than this share of the average.
QUICKER_SHARE = 0.9


@dataclass(frozen=True, slots=True, kw_only=True)
class Sample:
    """What an endpoint did while some requests were open. All counts are of requests, not events.

    The sampled requests are those of one lease whose results are recorded together.

    Attributes:
        responsiveness: The worst classification of the sampled requests.
        size: The number of sampled requests.
        has_success: Whether the receiver accepted any of them.
        seconds: How long the slowest of them took.
        open_count: The requests that were open when they were claimed, including themselves.
        finished_count: How many of those have finished, with any result.
        overtaken_count: How many of those were claimed earlier, and are still open.
        success_count: The endpoint's successes since the claim, including those of later requests.
        average_seconds: The endpoint's average response time.
        idle_seconds: Its average response time without a queue.
    """

    responsiveness: Responsiveness
    size: int
    has_success: bool
    seconds: float
    open_count: int
    finished_count: int
    overtaken_count: int
    success_count: float
    average_seconds: float
    idle_seconds: float

    @property
    def was_overtaken(self) -> bool:
        """Whether later requests have succeeded first, so the time was not spent in a queue."""
        return self.success_count > self.open_count

    @property
    def per_second(self) -> float:
        """The rate at which the endpoint completed requests."""
        return max(self.finished_count, self.success_count) / max(self.seconds, 0.001)


def halve_concurrency(limit: int, cap: int) -> int:
    """Return the limit for an overloaded receiver. ``cap`` is the endpoint's ``max_in_flight``."""
    return max(1, min(limit // 2, cap))


def adjust_concurrency(limit: int, sample: Sample, *, timeout: float, cap: int) -> int:
    """Return the endpoint's concurrency limit after a sample, between 1 and ``cap``.

    The limit grows by one for each response, so it doubles once per response time. That would take too long
    for a slow receiver that returns to SLOW_CONCURRENCY.
    """
    if sample.responsiveness == "unknown":
        new_limit = limit
    elif sample.responsiveness == "responded":
        target = max(_get_minimum(sample, timeout), _get_proven_limit(limit, sample, timeout))
        is_recovering = limit < SLOW_CONCURRENCY and _is_slow_when_idle(sample, timeout)
        new_limit = min(target, 2 * limit if is_recovering else limit + sample.size)
    elif sample.responsiveness == "hung" and _is_responding_to_others(sample, timeout):
        new_limit = limit
    else:
        return halve_concurrency(limit, cap)
    return max(1, min(new_limit, cap))


def _get_proven_limit(limit: int, sample: Sample, timeout: float) -> int:
    queue_seconds = QUEUE_SHARE * timeout
    # Overtaken requests are not in the queue, and may hang. They must not take the place of others.
    proven = sample.overtaken_count + math.ceil(sample.per_second * queue_seconds)
    if sample.seconds <= queue_seconds or sample.was_overtaken:
        # The first responses to a burst show a low rate, but no harm.
        proven = max(proven, min(limit, sample.open_count))
    # A proxy's quick errors prove nothing about the server behind it.
    may_grow = sample.has_success and not _is_draining_queue(sample)
    return proven if may_grow else min(proven, limit)


def _is_draining_queue(sample: Sample) -> bool:
    """Return whether a slow queue may only have reached a series of quick requests.

    Two workers can overtake one request, so only a larger number shows spare capacity.
    """
    was_slow = sample.average_seconds > SLOW_MS / 1000
    is_quicker = sample.seconds < QUICKER_SHARE * sample.average_seconds
    return was_slow and is_quicker and sample.overtaken_count <= 1


def _get_minimum(sample: Sample, timeout: float) -> int:
    """Return SLOW_CONCURRENCY, or less if that many requests could time out at a single worker."""
    if sample.overtaken_count or sample.was_overtaken or _is_slow_when_idle(sample, timeout):
        return SLOW_CONCURRENCY
    return min(INITIAL_CONCURRENCY, int(sample.per_second * SHORT_QUEUE_SHARE * timeout))


def _is_responding_to_others(sample: Sample, timeout: float) -> bool:
    """Return whether a timeout says nothing about the limit.

    If a quick receiver's queue is too long, its slow successes lower the limit instead.
    """
    return sample.was_overtaken or (sample.success_count > 0 and not _is_slow_when_idle(sample, timeout))


def _is_slow_when_idle(sample: Sample, timeout: float) -> bool:
    """Return whether a single worker could not even complete a new endpoint's first requests in time."""
    return sample.idle_seconds * INITIAL_CONCURRENCY > timeout
