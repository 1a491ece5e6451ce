"""Maintain each endpoint's next poll time, the `next_at` column of its state row.

A poll time may be early, which only wastes a query. It must never be late, because workers poll only
endpoints that are due. An endpoint with a late poll time waits until the periodic sweep repairs the time.

The poll time is computed mainly from two other columns of the state row. `due_at` is a time before which none
of the endpoint's unclaimed deliveries is due. `claims` stores, for each lease, when the lease expires and how
many of its requests are in flight.
"""

from collections.abc import Collection
from datetime import UTC, datetime, timedelta
from uuid import UUID

from ..db.transactions import Tx
from ..models import EndpointState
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
Claims = dict[str, tuple[float, int]]


def get_active_claims(state: EndpointState, now: datetime) -> Claims:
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
    allowed_at = endpoint.get_next_allowed_time(now)
    if state.breaker != EndpointState.Breaker.CLOSED and endpoint.get_allowed_requests(now) != "all":
        return allowed_at  # If no delivery is due then, the endpoint is pinged.
    if due_at is None or sum(count for _, count in claims) >= endpoint.concurrency_limit:
        return first_expiry  # Recording a result normally frees a slot earlier, and sets a new poll time.
    send_at = max(due_at, allowed_at)
    return send_at if first_expiry is None else min(send_at, first_expiry)


_MARK_DUE_SQL = """WITH locked AS MATERIALIZED (SELECT endpoint_id, due_at IS NULL OR due_at > %s AS idle
FROM webhooks_app_endpointstate WHERE {ids} ORDER BY endpoint_id {lock}),
marked AS (UPDATE webhooks_app_endpointstate s SET due_at = %s, next_at = %s FROM locked
WHERE locked.idle AND s.endpoint_id = locked.endpoint_id) SELECT endpoint_id FROM locked"""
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
    timestamp = tx.dialect.adapt_datetime(now)
    condition, ids = tx.dialect.in_condition("endpoint_id", sorted(endpoint_ids))
    if not tx.dialect.supports_batch_queries:
        tx.execute(
            f"""UPDATE webhooks_app_endpointstate SET due_at = %s, next_at = %s
            WHERE {condition} AND (due_at IS NULL OR due_at > %s)""",
            [timestamp, timestamp, *ids, timestamp],
        )
        return set()
    tx.execute(
        _MARK_DUE_SQL.format(ids=condition, lock=tx.lock_clause), [timestamp, *ids, timestamp, timestamp]
    )
    skipped_ids = set(endpoint_ids) - {key for (key,) in tx.fetchall()} if tx.skip_locked else set()
    if skipped_ids:
        rows = [(endpoint_id, timestamp) for endpoint_id in sorted(skipped_ids)]
        tx.insert("webhooks_app_deferredpoll", _DEFERRED_POLL_TYPES, rows)
    return skipped_ids
