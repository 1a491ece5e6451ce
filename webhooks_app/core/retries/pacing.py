"""The adaptive concurrency limit: pace an endpoint by what it has shown that it can complete.

A receiver may work on all requests concurrently, or queue them for a few workers. A response does not say
which, so the limit is the number of requests that a queue would complete in a third of the timeout. A
receiver with spare capacity then completes more, which raises the limit again.

Some receivers with spare capacity look like a queue. `min_in_flight` states that capacity.

A receiver that is slow even without a queue gets more time: one and a half times its usual response time, up
to three quarters of the timeout.

The limit changes as follows:

- If a request succeeds, the limit grows by one, but is capped at the number of requests that the receiver can
  complete in a third of the timeout. That cap can also lower it. One quick response does not prove room for
  100 requests.
- If the receiver returns only errors, the limit does not grow beyond 7. A proxy's quick error says nothing
  about the server behind it.
- If even a request that is sent alone takes more than half of the timeout, the limit grows to at least 7. The
  receiver is slow without a queue, so fewer requests would not make it faster.
- If a quick receiver hangs on some requests, the cap rises by their number, because they must not delay other
  events.
- If a receiver that takes more than a second times out, or fails three times in a row, the limit is halved,
  but not below 7. The receiver may have reached its capacity. For ten minutes after any failure, the limit
  grows slowly, or not at all after status 429.
- If requests time out while none succeeds, or time out while connecting, the limit is halved, down to 1,
  because hanging requests occupy the worker.
- If the receiver responds with status 429, or with a rate limiter's 503, the limit is halved, because the
  backlog would keep overloading it. See docs/reference/policies.md#rate-limiters-that-respond-with-503.
"""

import math
from dataclasses import dataclass
from datetime import timedelta

from ..matching.subscriptions import FIFO
from .health import SLOW_MS, Responsiveness

SLOW_SECONDS = SLOW_MS / 1000
INITIAL_CONCURRENCY = 4
# A receiver that is very slow without a queue may not be able to prove any limit, and gets this one.
SLOW_CONCURRENCY = 7
# The maximum number of concurrent batches for an endpoint. Each batch keeps its bodies in memory, and a batch
# for a message broker also uses a thread.
MAX_BATCHES_IN_FLIGHT = 8
# The share of the timeout that a receiver's queue may take.
QUEUE_SHARE = 1 / 3
# With a long timeout, a longer queue than this could exceed the timeout of the receiver's own proxy.
MAX_QUEUE_SECONDS = 5.0
# The largest share, for the first few requests and for a receiver that is slow without a queue.
SHORT_QUEUE_SHARE = 3 / 4
# Responses are becoming quicker if they take less than this share of the average.
QUICKER_SHARE = 0.9
# Fewer failures in a row than this often happen by chance.
OVERLOAD_FAILURES = 3
# A slow receiver's limit grows cautiously for this long after a failure.
RECENT_FAILURE_PERIOD = timedelta(minutes=10)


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
        claimed_limit: The concurrency limit when they were claimed.
        consecutive_failures: If they all failed, the endpoint's failures in a row. Otherwise 0.
        has_failed_recently: Whether an earlier request failed within RECENT_FAILURE_PERIOD.
        was_held_recently: Whether the receiver asked for a pause in that period, as a rate limiter does.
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
    claimed_limit: int
    consecutive_failures: int
    has_failed_recently: bool
    was_held_recently: bool
    average_seconds: float
    idle_seconds: float

    @property
    def is_quick_when_idle(self) -> bool:
        """Whether the receiver responds within a second if it has no queue."""
        return self.idle_seconds <= SLOW_SECONDS

    @property
    def was_overtaken(self) -> bool:
        """Whether later requests have succeeded first, so the time was not spent in a queue."""
        return self.success_count > self.open_count

    @property
    def per_second(self) -> float:
        """The rate at which the endpoint completed requests."""
        return max(self.finished_count, self.success_count) / max(self.seconds, 0.001)


def get_concurrency_limit(
    adaptive_limit: int, *, max_in_flight: int, ordering: str, max_batch_size: int
) -> int:
    """Return how many requests an endpoint may have in flight.

    ``adaptive_limit`` is the stored result of the other rules here, which also apply ``min_in_flight``.
    """
    if ordering == FIFO:
        return 1
    limit = min(adaptive_limit, max_in_flight)
    return min(limit, MAX_BATCHES_IN_FLIGHT) if max_batch_size > 1 else limit


def apply_min_in_flight(min_in_flight: int | None, limit: int = INITIAL_CONCURRENCY) -> int:
    """Return the adaptive limit for a new endpoint, or for one whose ``min_in_flight`` was just set."""
    return max(limit, min_in_flight or 0)


def revoke_min_in_flight(min_in_flight: int | None, limit: int) -> int:
    """Return the adaptive limit without what ``min_in_flight`` may have granted. A higher one is proven."""
    return limit if limit > (min_in_flight or 0) else min(limit, INITIAL_CONCURRENCY)


def has_queue(response_time: float, idle_response_time: float) -> bool:
    """Return whether requests seem to wait at the receiver. The two times have the same unit."""
    return response_time > 2 * idle_response_time


def halve_concurrency(limit: int, cap: int) -> int:
    """Return the limit for an overloaded receiver. ``cap`` is the endpoint's ``max_in_flight``."""
    return max(1, min(limit // 2, cap))


def adjust_concurrency(limit: int, sample: Sample, *, timeout: float, cap: int, floor: int = 0) -> int:
    """Return the endpoint's concurrency limit after a sample, between 1 and ``cap``.

    ``floor`` is the endpoint's ``min_in_flight``. It counts as proven, so only an overload goes below it.
    """
    if sample.responsiveness == "unknown":
        new_limit = limit
    elif sample.responsiveness == "responded":
        target = max(
            _get_minimum(limit, sample, timeout),
            _get_proven_limit(limit, sample, timeout),
            _get_stated_limit(limit, sample, floor),
        )
        new_limit = min(target, _get_next_step(limit, sample, timeout, floor))
    elif sample.responsiveness == "hung" and sample.success_count > 0:
        # Only some requests hang. If a queue is too long, its slow successes lower the limit instead.
        new_limit = limit
    else:
        return halve_concurrency(limit, cap)
    if _is_overloaded(sample):
        new_limit = min(new_limit, max(SLOW_CONCURRENCY, limit // 2))
    return max(1, min(new_limit, cap))


def _get_stated_limit(limit: int, sample: Sample, floor: int) -> int:
    """Return how much of ``floor`` applies. Only successes restore it, and repeated failures suspend it."""
    if sample.consecutive_failures >= OVERLOAD_FAILURES:
        return 0
    return floor if sample.has_success else min(limit, floor)


def _get_proven_limit(limit: int, sample: Sample, timeout: float) -> int:
    queue_seconds = _get_queue_seconds(sample, timeout)
    is_in_time = sample.seconds <= queue_seconds
    if sample.is_quick_when_idle:
        # Overtaken requests may hang, and must not take the place of others.
        proven = sample.overtaken_count + math.ceil(sample.per_second * queue_seconds)
    elif is_in_time:
        proven = math.ceil(sample.per_second * queue_seconds)
    else:
        # Each of a receiver's servers can have its own queue, which the others' successes do not shorten.
        proven = math.ceil(sample.finished_count / sample.seconds * queue_seconds)
    if is_in_time:
        # The first responses to a burst show a low rate, but no harm.
        proven = max(proven, min(limit, sample.open_count))
    if not sample.has_success:
        # The time that an error took can be a proxy's timeout, whatever the server completes.
        proven = max(proven, SLOW_CONCURRENCY)
    return proven if _shows_spare_capacity(sample) else min(proven, limit)


def _get_queue_seconds(sample: Sample, timeout: float) -> float:
    """Return how long responses may take. The limit can grow only while they are quicker."""
    usual = min(QUEUE_SHARE * timeout, max(MAX_QUEUE_SECONDS, 2 * sample.idle_seconds))
    # A receiver that needs more than that share without a queue must be able to prove a higher limit too.
    return max(usual, min(1.5 * sample.idle_seconds, SHORT_QUEUE_SHARE * timeout))


def _get_next_step(limit: int, sample: Sample, timeout: float, floor: int) -> int:
    """Return how far the limit may grow. One more for each response doubles it once per response time."""
    if limit < SLOW_CONCURRENCY and _is_inherently_slow(sample, timeout):
        return 2 * limit
    if limit >= SLOW_CONCURRENCY and sample.has_failed_recently and sample.seconds > SLOW_SECONDS:
        # The failure may have shown the receiver's capacity. Add only one request per response time, and only
        # until a queue forms or the receiver asks for a pause.
        is_full = has_queue(sample.seconds, sample.idle_seconds) or sample.was_held_recently
        may_grow = sample.claimed_limit == limit and (limit < floor or not is_full)
        return limit + 1 if may_grow else limit
    return limit + sample.size


def _is_overloaded(sample: Sample) -> bool:
    """Return whether a slow receiver fails as it would with too many requests."""
    if sample.responsiveness == "hung":
        return not sample.is_quick_when_idle
    is_slow = max(sample.idle_seconds, sample.seconds) > SLOW_SECONDS
    return is_slow and sample.consecutive_failures >= OVERLOAD_FAILURES


def _shows_spare_capacity(sample: Sample) -> bool:
    """Return whether a high rate may raise the limit."""
    if not sample.has_success:
        return False  # A proxy's quick errors prove nothing about the server behind it.
    if not sample.is_quick_when_idle and 2 * sample.overtaken_count >= sample.open_count:
        return False  # Most requests wait for a slower server, or for a lock.
    # A slow queue may only have reached a series of quick requests. Two workers can overtake one request.
    was_slow = sample.average_seconds > SLOW_SECONDS
    is_quicker = sample.seconds < QUICKER_SHARE * sample.average_seconds
    return not (was_slow and is_quicker and sample.overtaken_count <= 1)


def _get_minimum(limit: int, sample: Sample, timeout: float) -> int:
    """Return SLOW_CONCURRENCY, or less if that many requests could time out at a single worker."""
    has_several_workers = sample.overtaken_count > 0 or sample.was_overtaken
    if has_several_workers or _is_inherently_slow(sample, timeout):
        return SLOW_CONCURRENCY
    # A receiver that has become slow looks like a queue, so it could not regain a limit that it has lost.
    kept = max(INITIAL_CONCURRENCY, min(limit, SLOW_CONCURRENCY))
    return min(kept, int(sample.per_second * SHORT_QUEUE_SHARE * timeout))


def _is_inherently_slow(sample: Sample, timeout: float) -> bool:
    """Return whether a single worker could not even complete two requests in time."""
    return sample.idle_seconds * 2 > timeout
