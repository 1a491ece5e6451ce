"""Decide how soon the results of a lease must be recorded. No database access.

Until its result is recorded, a request counts toward its endpoint's concurrency limit, and the endpoint's
health does not reflect it.
"""

from collections import Counter

from ...core.retries.health import classify_responsiveness
from ..work import Lease, SendResult
from .outcomes import is_plain_success

# Results are recorded immediately if an endpoint uses this share of its concurrency limit.
AWAITED_SHARE = 0.5
# Successes wait longer only below this share, so they occupy no more of the limit unless it is lowered.
BUSY_SHARE = 0.25


def find_busy_endpoints(lease: Lease, share: float = BUSY_SHARE) -> set[int]:
    """Return the IDs of the lease's endpoints that now use at least `share` of their concurrency limit."""
    requests = Counter(group[0].endpoint_id for group in lease.groups)
    return {
        key
        for key, count in requests.items()
        if lease.endpoints[key].in_flight + count >= share * lease.endpoints[key].concurrency_limit
    }


def is_awaited(lease: Lease) -> bool:
    """Return whether other deliveries may have to wait until the lease's results are recorded.

    They may if they follow it in an ordering group, or if an endpoint uses half of its concurrency limit.
    """
    return any(
        delivery.lane is not None or delivery.trigger == "probe" for delivery in lease.deliveries
    ) or bool(find_busy_endpoints(lease, AWAITED_SHARE))


def can_results_wait(lease: Lease) -> bool:
    """Return whether no other delivery depends on the lease's results, as long as they are routine."""
    # A debounced delivery holds the next one with its key.
    if lease.lost or any(delivery.delayed_until is not None for delivery in lease.deliveries):
        return False
    return not (is_awaited(lease) or find_busy_endpoints(lease))


def is_routine(lease: Lease, send_result: SendResult) -> bool:
    """Return whether a result is a quick success that finishes its delivery at a healthy endpoint."""
    if send_result.sent is None:
        return False
    endpoint = lease.endpoints[send_result.delivery.endpoint_id]
    return (
        is_plain_success(endpoint, send_result)
        and not endpoint.state.consecutive_failures
        and classify_responsiveness(send_result.sent.result) == "quick"
    )
