"""Find out whether an endpoint's concurrency limit holds its deliveries back, and what would help."""

from datetime import datetime, timedelta
from typing import Final, NamedTuple

from ...core.batches import read_batch_options
from ...core.retries.pacing import get_concurrency_limit, has_queue
from ...core.states import PENDING
from ...core.text.texts import translatable
from ...db.transactions import open_cursor
from ...destinations.kinds import get_batch_limits
from ...models import Endpoint
from ...models.delivery import QUEUED_PRIORITIES
from ...pipeline.scheduling.poll_times import get_active_claims
from ...pipeline.scheduling.states import EPOCH
from .counts import HIDDEN_LIMIT_SQL, MAX_COUNTED

# A limit is in use if this share of it is claimed, because finished requests are not replaced instantly.
MIN_USED_SHARE: Final = 0.75
# If the limit allows more requests per second than this, the workers are slower than the receiver.
MAX_REQUESTS_PER_SECOND: Final = 1_000
# A dead worker's claims remain until they expire. A live one records a result within two response times and
# this margin.
PROGRESS_MARGIN: Final = timedelta(seconds=5)

# What would help, by the reason for which the limit is not higher.
FIXES: Final = {
    "max_in_flight": translatable(
        "The limit is at the endpoint's maximum. Support can raise it if the server can handle more."
    ),
    "receiver_queue": translatable(
        "The server slows down under load, so it needs more workers or faster responses."
    ),
    "response_time": translatable("Faster responses would help: respond first, and do slow work afterward."),
}
MIN_IN_FLIGHT_FIX: Final = translatable(
    "If the server can handle more concurrent requests, support can raise the endpoint's minimum "
    "(min_in_flight)."
)
# A due delivery that is neither in flight nor behind an earlier one of its ordering group.
_FIND_SENDABLE: Final = f"""
    SELECT 1
    FROM (
        SELECT lane, position
        FROM webhooks_app_delivery
        WHERE endpoint_id = %(endpoint)s
            AND state = '{PENDING}'
            AND priority = %(priority)s
            AND due_at < %(due_before)s
            AND (lease_until IS NULL OR lease_until < %(now)s)
        ORDER BY due_at, id
        {HIDDEN_LIMIT_SQL}
    ) AS due
    WHERE lane IS NULL
        OR position = (
            SELECT min(position)
            FROM webhooks_app_delivery d
            WHERE d.endpoint_id = %(endpoint)s
                AND d.lane = due.lane
                AND d.state = '{PENDING}'
        )
    LIMIT 1
"""


class ConcurrencyHold(NamedTuple):
    """A concurrency limit that holds deliveries back. `reason` is a key of FIXES."""

    limit: int
    latency_ms: int
    reason: str
    would_minimum_help: bool = False

    @property
    def fixes(self) -> list[str]:
        """What would help, as messages that can be translated."""
        return [FIXES[self.reason], MIN_IN_FLIGHT_FIX] if self.would_minimum_help else [FIXES[self.reason]]

    @property
    def fix(self) -> str:
        """What would help, in English."""
        return " ".join(self.fixes)


def get_endpoint_concurrency(endpoint: Endpoint, adaptive_limit: int) -> int:
    """Return how many requests the endpoint may have in flight with this adaptive limit."""
    return get_concurrency_limit(
        adaptive_limit,
        max_in_flight=endpoint.max_in_flight,
        ordering=endpoint.ordering,
        max_batch_size=get_batch_limits(endpoint.url, read_batch_options(endpoint.batch)).max_size,
    )


def find_concurrency_hold(
    endpoint: Endpoint, now: datetime, *, due_before: datetime
) -> ConcurrencyHold | None:
    """Return the limit if a live worker uses it up while a delivery from `due_before` could be sent."""
    state = endpoint.state
    latency_ms = state.latency_ms
    if latency_ms is None or endpoint.ordering == Endpoint.Ordering.FIFO:
        return None
    limit = get_endpoint_concurrency(endpoint, state.window)
    in_flight = sum(count for _, count in get_active_claims(state, now).values())
    if in_flight < MIN_USED_SHARE * limit or limit > MAX_REQUESTS_PER_SECOND * latency_ms / 1000:
        return None
    if now - (state.progress_at or EPOCH) > 2 * timedelta(milliseconds=latency_ms) + PROGRESS_MARGIN:
        return None
    params = {"endpoint": endpoint.pk, "now": now, "due_before": due_before, "limit": MAX_COUNTED}
    priorities = [(priority,) for priority in QUEUED_PRIORITIES]
    with open_cursor() as tx:
        if not tx.query_union(_FIND_SENDABLE, params, ({"priority": "int"}, priorities)):
            return None
    if limit == endpoint.max_in_flight:
        return ConcurrencyHold(limit, latency_ms, "max_in_flight")
    reason = (
        "receiver_queue" if has_queue(latency_ms, state.idle_latency_ms or latency_ms) else "response_time"
    )
    can_be_higher = get_endpoint_concurrency(endpoint, limit + 1) > limit
    # A limit below `min_in_flight` follows an overload, which a higher minimum would not prevent.
    would_minimum_help = can_be_higher and limit >= (endpoint.min_in_flight or 0)
    return ConcurrencyHold(limit, latency_ms, reason, would_minimum_help)
