"""Maintain each endpoint's next poll time, the `next_at` column of its state row.

A poll time may be early, which only wastes a query. It must never be late, because workers poll only
endpoints that are due. An endpoint with a late poll time waits until the periodic sweep repairs the time.

The poll time is computed mainly from two other columns of the state row. `due_at` is a time before which none
of the endpoint's unclaimed deliveries is due. `claims` stores, for each lease, when the lease expires and how
many of its requests are in flight. A plain counter of requests would stay too high after a crash, and block
the endpoint permanently.
"""

from collections.abc import Collection
from datetime import UTC, datetime, timedelta
from uuid import UUID

from ...db.transactions import Tx
from ...models import EndpointState
from .admission import EndpointSnapshot

# Lifting a suspension does not mark endpoints as due, so suspended endpoints are polled at this interval.
SUSPENDED_POLL_INTERVAL = timedelta(seconds=5)
# The delay until the next poll if deliveries are due but none could be claimed.
BLOCKED_POLL_INTERVAL = timedelta(seconds=0.1)
# The periodic sweep repairs a poll time that is further ahead than this if a delivery is already due.
LATE_POLL_THRESHOLD = timedelta(minutes=1)
# An endpoint that waits for a rate limit is polled at least this often, so that its poll time is never
# mistaken for a late one, and a changed limit takes effect.
MAX_LIMIT_WAIT = LATE_POLL_THRESHOLD / 2

# By lease token: the expiry as a Unix timestamp, and the number of requests in flight.
ClaimsByLease = dict[str, tuple[float, int]]


def get_active_claims(state: EndpointState, now: datetime) -> ClaimsByLease:
    """Return the unexpired claims.

    An expired claim stays in the state row until a later lease has searched for the claim's deliveries.
    """
    seconds = now.timestamp()
    return {
        token: (until, count) for token, (until, count) in (state.claims or {}).items() if until >= seconds
    }


def release_claim(state: EndpointState, token: UUID, count: int) -> None:
    """Record that `count` requests of a claim have finished."""
    claims = dict(state.claims or {})
    until, in_flight = claims.pop(token.hex, (0.0, 0))
    state.claims = {**claims, token.hex: (until, in_flight - count)} if in_flight > count else claims


def get_next_poll_time(endpoint: EndpointSnapshot, now: datetime) -> datetime | None:
    """Return when to poll the endpoint next, or None if there is nothing to do until its state changes."""
    state = endpoint.state
    if endpoint.is_pull:
        return state.next_at  # Only `pull.visits` changes it.
    claims = (state.claims or {}).values()
    first_expiry = min((datetime.fromtimestamp(until, UTC) for until, _ in claims), default=None)
    due_at = None if state.due_at is None else max(state.due_at, now)
    earliest_work_at = min((each for each in (due_at, first_expiry) if each is not None), default=None)
    if not endpoint.enabled:
        return earliest_work_at
    if state.paused_at is not None:
        return None
    if endpoint.suspended:
        # The result is None if the endpoint has no pending work.
        return earliest_work_at and now + SUSPENDED_POLL_INTERVAL
    if endpoint.sending_paused_at is not None:
        # Resuming marks the endpoint as due. These polls cover one that is created meanwhile, and a rollback.
        return earliest_work_at and now + MAX_LIMIT_WAIT
    allowed_at = endpoint.get_next_allowed_time(now)
    if state.breaker != EndpointState.Breaker.CLOSED and endpoint.get_allowed_requests(now) != "all":
        return allowed_at  # If no delivery is due then, the endpoint is pinged.
    if due_at is None or sum(count for _, count in claims) >= endpoint.concurrency_limit:
        return first_expiry  # Recording a result normally frees a slot earlier, and sets a new poll time.
    send_at = max(due_at, allowed_at)
    return send_at if first_expiry is None else min(send_at, first_expiry)


_DEFERRED_POLL_TYPES = {"endpoint_id": "bigint", "due_at": "timestamptz"}


def mark_endpoints_due(tx: Tx, endpoint_ids: Collection[int], now: datetime) -> set[int]:
    """Set `due_at` and `next_at` to `now` on endpoints that have no delivery due yet.

    Call this in the transaction that makes deliveries due at `now`. The state rows stay locked until it
    commits, so a concurrent lease cannot mark the endpoints as idle.

    If `tx.skip_locked` is set, a `DeferredPoll` is stored for each endpoint whose row is locked. Return the
    IDs of those endpoints.
    """
    if not endpoint_ids:
        return set()
    statement = tx.dialect.lock_and_update_sql(
        "webhooks_app_endpointstate",
        "endpoint_id",
        "due_at = %(now)s, next_at = %(now)s",
        rows="endpoint_id IN %(ids)s",
        only_if="due_at IS NULL OR due_at > %(now)s",
        lock_clause=tx.lock_clause,
    )
    tx.execute(statement, {"now": now, "ids": endpoint_ids})
    if not (tx.skip_locked and tx.dialect.row_lock_sql):
        return set()
    if skipped_ids := set(endpoint_ids) - {endpoint_id for (endpoint_id,) in tx.fetchall()}:
        rows = [(endpoint_id, now) for endpoint_id in sorted(skipped_ids)]
        tx.insert("webhooks_app_deferredpoll", _DEFERRED_POLL_TYPES, rows)
    return skipped_ids
