"""Pipeline step 2: claim due deliveries in one short transaction that locks the endpoints' state rows.

The transaction locks the state rows, reads the endpoints, selects candidates, claims them by ID and sets the
next poll times.

Two workers cannot claim the same delivery. During the transaction, the lock on its endpoint's state row keeps
the other one out; see `scheduling.states`. Afterward, `candidates` skips the delivery until the lease ends.
If the worker dies, its endpoint is polled at that time. SQLite has one writer instead of row locks.

Do not merge these statements. The statement that reads the endpoints must start after the locks are acquired,
so that it sees everything that was committed during the wait. Otherwise, limits could be exceeded. The lock
and the read can still share a round trip, because each statement of a batch has its own snapshot.
"""

from collections import Counter
from collections.abc import Collection, Mapping, Sequence
from datetime import datetime, timedelta
from json import loads
from typing import NamedTuple

from ...conf import node_name
from ...core.batches import read_batch_options
from ...core.json import stored_json
from ...core.pull import PULL, adapt_policy
from ...core.retries.breaker import begin_probe
from ...core.retries.rate import Rate, clamp_rate
from ...core.retries.retry import add_hold_span
from ...db.marks import decode_mark
from ...db.sending_pause import PAUSE_MARK
from ...db.tenancy import (
    UNKNOWN_RETENTION_DAYS,
    has_left_partner,
    is_suspended,
    resolve_retention_days,
    resolve_tenant_rate,
)
from ...db.transactions import Tx, run_transaction
from ...destinations.kinds import get_batch_limits
from ...destinations.policy import resolve_policy
from ...models import EndpointState
from ...runtime.ids import new_lease_token
from ..events.payloads import prefetch_payloads
from ..pull.visits import visit_endpoints
from ..reporting.operational_events import write_audit
from ..scheduling.admission import MAX_LEASE_SIZE, Capacity, EndpointOwner, EndpointSnapshot
from ..scheduling.limits import Buckets, get_shared_limits, read_buckets, resolve_rate, save_buckets
from ..scheduling.poll_times import (
    BLOCKED_POLL_INTERVAL,
    MAX_LIMIT_WAIT,
    get_active_claims,
    get_next_poll_time,
)
from ..scheduling.scheduler_state import get_scheduler_state
from ..scheduling.states import (
    EPOCH,
    StateLock,
    States,
    mark_disabled,
    request_due_states,
    request_states,
    wait_for_states,
)
from ..work import HealthChange, Lease, SendGroup
from .buffering import assign_batch, find_excess_buffers, is_buffering
from .candidates import Candidates, find_candidates
from .choice import Choice, choose_groups, get_read_limits

# A lease lasts this much longer than the longest request timeout of its endpoints.
LEASE_MARGIN = timedelta(seconds=15)
# After this many consecutive leases expired, a delivery may be crashing its workers. Its next attempt is then
# recorded as `worker_lost` without a request, and it is retried like any other failure.
MAX_EXPIRED_LEASES = 3
PARTNER_CHANGED = EndpointState.DisabledReason.PARTNER_CHANGED.value

# `Dialect.bind()` replaces `LOOKUP(value)` with a form of the value that keeps the join on its index.
_READ_ENDPOINTS = f"""
    SELECT
        e.id,
        e.public_id,
        e.tenant_id,
        e.partner_id,
        t.partner_id AS tenant_partner_id,
        e.chosen_by_partner AS chosen_by,
        e.deleted_at IS NOT NULL AS deleted,
        t.suspended_at IS NOT NULL OR p.suspended_at IS NOT NULL AS suspended,
        e.ordering,
        e.max_in_flight,
        e.min_in_flight,
        e.revision,
        e.updated_at,
        e.policy,
        e.policy_overrides AS overrides,
        t.retention_days,
        e.rate_limit AS rate,
        e.url,
        e.kind,
        e.receipts IS TRUE AS receipts,
        e.batch,
        t.rate_per_second AS tenant_per_second,
        t.rate_burst AS tenant_burst,
        (SELECT value FROM webhooks_app_pipelinelock WHERE name = '{PAUSE_MARK}') AS pause_mark
    FROM webhooks_app_endpoint e
    LEFT JOIN webhooks_app_tenant t ON t.id = LOOKUP(e.tenant_id)
    LEFT JOIN webhooks_app_partner p ON p.id = LOOKUP(COALESCE(e.partner_id, t.partner_id))
    WHERE %(is_selected)s
"""
# The IDs need no further condition. They were selected under the locks on their endpoints' state rows, which
# every other claim needs too. A delivery that still has a token belongs to an expired lease.
_CLAIM_DELIVERIES = """
    UPDATE webhooks_app_delivery
    SET lease_token = %(token)s,
        lease_until = %(until)s,
        lapses = lapses + CASE WHEN lease_token IS NULL THEN 0 ELSE 1 END,
        due_at = COALESCE(due_at, %(now)s)
    WHERE id IN %(ids)s
"""


class _EndpointRow(NamedTuple):
    id: int
    public_id: str
    tenant_id: str | None
    partner_id: str | None
    tenant_partner_id: str | None
    chosen_by: str | None
    deleted: bool
    suspended: bool
    ordering: str
    max_in_flight: int
    min_in_flight: int | None
    revision: int
    updated_at: datetime
    policy: str
    overrides: str
    retention_days: int | None
    rate: str | None
    url: str
    kind: str
    receipts: bool
    batch: str | None
    tenant_per_second: float | None
    tenant_burst: int | None
    pause_mark: int | None


class _Tenancy(NamedTuple):
    """What the TENANCY class, or else the Tenant table, reports about the owner of endpoints."""

    suspended: bool
    retention_days: int
    # The IDs of endpoints whose URL was configured by a partner that the tenant has left.
    partner_changed: Collection[int]
    rate: Rate | None = None


class _Selection(NamedTuple):
    """What a lease has read, and what it has chosen to send.

    `read_limits` has an entry for each endpoint whose deliveries were read.
    """

    read_limits: dict[int, int]
    candidates: Candidates
    buckets: Buckets
    choice: Choice


# Used for an owner whose lookup failed. Its deliveries wait, as they would during a suspension.
_UNAVAILABLE = _Tenancy(suspended=True, retention_days=UNKNOWN_RETENTION_DAYS, partner_changed=())


def lock_endpoints(lock: StateLock) -> tuple[States, list[EndpointSnapshot]]:
    """Wait for the state rows, and read their endpoints in the same round trip."""
    rows = lock.tx.query(_READ_ENDPOINTS, {"is_selected": lock.endpoints})
    states = lock.wait()
    # The subquery can select other endpoints than the lock did, if a transaction committed in between.
    locked = [row for row in map(_EndpointRow._make, rows) if row.id in states.rows]
    if len(locked) < len(states.rows):
        return states, read_endpoints(states, hold_on_error=True)
    return states, _build_snapshots(states, locked, hold_on_error=True)


def read_endpoints(states: States, *, hold_on_error: bool = False) -> list[EndpointSnapshot]:
    """Return a snapshot of each endpoint whose state row is locked, in the order of the rows.

    Exceptions of the TENANCY class propagate, unless `hold_on_error` is set. The owner is then treated as
    suspended, so its deliveries wait without using attempts or their retry window.
    """
    if not states.rows:
        return []
    is_selected = states.tx.dialect.in_condition("e.id", states.rows)
    rows = states.tx.query(_READ_ENDPOINTS, {"is_selected": is_selected})
    return _build_snapshots(states, list(map(_EndpointRow._make, rows)), hold_on_error=hold_on_error)


def _build_snapshots(
    states: States, endpoint_rows: Sequence[_EndpointRow], *, hold_on_error: bool
) -> list[EndpointSnapshot]:
    by_owner: dict[EndpointOwner, list[_EndpointRow]] = {}
    for row in endpoint_rows:
        by_owner.setdefault((row.tenant_id, row.partner_id), []).append(row)

    def look_up(owner: EndpointOwner) -> _Tenancy:
        rows = by_owner[owner]
        partner_changed = [
            row.id for row in rows if has_left_partner(row.tenant_id, row.chosen_by, row.tenant_partner_id)
        ]
        return _Tenancy(
            is_suspended(*owner),
            resolve_retention_days(rows[0].tenant_id, rows[0].retention_days),
            partner_changed,
            resolve_tenant_rate(
                rows[0].tenant_id, clamp_rate(rows[0].tenant_per_second, rows[0].tenant_burst)
            ),
        )

    if hold_on_error:
        tenancies = get_scheduler_state().backoffs.claims.look_up(states.tx.alias, by_owner, look_up)
    else:
        tenancies = {owner: look_up(owner) for owner in by_owner}
    endpoints = {
        row.id: _build_snapshot(states.rows[row.id], row, tenancies.get(owner, _UNAVAILABLE), states.now)
        for owner, rows in by_owner.items()
        for row in rows
    }
    return [endpoints[key] for key in states.rows if key in endpoints]


def _build_snapshot(
    state: EndpointState, row: _EndpointRow, tenancy: _Tenancy, now: datetime
) -> EndpointSnapshot:
    claims = state.claims or {}
    active_claims = get_active_claims(state, now)
    batching = get_batch_limits(row.url, read_batch_options(loads(row.batch)) if row.batch else None)
    policy = resolve_policy(row.policy, row.overrides)
    is_pull = row.kind == PULL
    return EndpointSnapshot(
        state=state,
        public_id=row.public_id,
        tenant_id=row.tenant_id,
        partner_id=row.partner_id,
        tenant_partner_id=row.tenant_partner_id,
        chosen_by_partner=row.chosen_by,
        deleted=bool(row.deleted),
        partner_changed=state.enabled and row.id in tenancy.partner_changed,
        suspended=bool(row.suspended) or tenancy.suspended,
        lookup_failed=tenancy is _UNAVAILABLE,
        sending_paused_at=None if row.pause_mark is None else decode_mark(row.pause_mark),
        ordering=row.ordering,
        max_in_flight=row.max_in_flight,
        min_in_flight=row.min_in_flight,
        revision=row.revision,
        updated_at=row.updated_at,
        policy=adapt_policy(policy) if is_pull else policy,
        retention_days=tenancy.retention_days,
        in_flight=sum(count for _, count in active_claims.values()),
        has_expired_claim=len(active_claims) < len(claims),
        wants_receipts=bool(row.receipts),
        is_pull=is_pull,
        max_batch_size=batching.max_size,
        buffer_seconds=batching.buffer_seconds,
        atomic_batches=batching.is_atomic,
        sends_arrays=batching.is_array,
        rate=None if row.rate is None else resolve_rate(row.rate),
        shared_limits=get_shared_limits(
            row.tenant_id, row.partner_id, row.url, unproven=state.is_unproven, tenant_rate=tenancy.rate
        ),
    )


def claim_deliveries(
    delivery_alias: str,
    capacity: Capacity,
    now: datetime,
    endpoint_ids: Collection[int] | None = None,
    *,
    since: datetime = EPOCH,
    max_endpoints: int = MAX_LEASE_SIZE,
    wait_for: Collection[int] = (),
) -> Lease:
    """Claim the due deliveries of at most `max_endpoints` endpoints whose poll time has come.

    Args:
        delivery_alias: the delivery database.
        capacity: the free request slots of this process.
        endpoint_ids: poll these endpoints instead, regardless of their poll times.
        since: a lower bound for the poll times.
        wait_for: endpoints whose state rows are waited for briefly, instead of being skipped if locked.
            Skipping a row that another process holds could leave this one with nothing to send.
    """

    def work(tx: Tx) -> Lease:
        if wait_for:
            wait_for_states(tx, wait_for)
        if endpoint_ids is None:
            return claim_due(request_due_states(tx, since, now, max_endpoints), capacity)
        return claim_due(request_states(tx, endpoint_ids), capacity, poll_all=True)

    # If a database crash loses the claim, the deliveries are only sent again. `skip_locked` limits the wait
    # for the rows in `wait_for`: they are skipped after a short lock timeout.
    return run_transaction(delivery_alias, work, durable=False, skip_locked=bool(wait_for), batched=True)


def claim_due(
    lock: StateLock, capacity: Capacity, *, due_at: datetime | None = None, poll_all: bool = False
) -> Lease:
    """Claim the due deliveries of endpoints whose state rows are locked, and set their next poll times.

    Args:
        due_at: the due time of deliveries that this transaction has created for the endpoints.
        poll_all: ignore the endpoints' poll times, and the limit on buffering endpoints per lease. The
            payloads are then not prefetched.
    """
    states, endpoints = lock_endpoints(lock)
    tx = states.tx
    now = states.now
    for state in states.rows.values():
        if poll_all:
            state.due_at = state.next_at = EPOCH
        elif due_at is not None:
            state.due_at = min(state.due_at or due_at, due_at)
    # Pairs database time with the local monotonic clock, from which later times of the lease are computed.
    lease = Lease(token=new_lease_token(), claimed_at=now, until=now, monotonic_start=states.monotonic)
    if not endpoints:
        return lease

    for endpoint in endpoints:
        track_pause(endpoint, now)
    lease.changes = _disable_partner_changed(tx, endpoints, now)

    pull_endpoints = [endpoint for endpoint in endpoints if endpoint.is_pull]
    lease.endpoints = {endpoint.endpoint_id: endpoint for endpoint in endpoints if not endpoint.is_pull}
    selection = _select_groups(tx, lease, capacity, pull_endpoints, poll_all=poll_all)
    save_buckets(tx, selection.buckets.shared)
    lease.limits = frozenset(selection.buckets.shared)
    lease.failed = tuple(selection.candidates.failed)
    _write_claims(tx, lease, selection.choice.groups, now)

    _update_states(lease, selection)
    lease.has_more |= any(endpoint.state.next_at == now for endpoint in pull_endpoints)
    if poll_times := [state.next_at for state in states.rows.values() if state.next_at is not None]:
        lease.seconds_until_poll = (min(poll_times) - now).total_seconds()
    states.save()

    if lease.groups and not poll_all:
        lease.payload_rows = prefetch_payloads(tx, lease.event_ids)
    return lease


def _select_groups(
    tx: Tx, lease: Lease, capacity: Capacity, pull_endpoints: Sequence[EndpointSnapshot], *, poll_all: bool
) -> _Selection:
    """Read the due deliveries of the lease's endpoints, and choose those that the limits allow.

    Nothing is chosen for the pull endpoints, because their consumers claim the deliveries. See `pull.visits`.
    """
    now = lease.claimed_at
    endpoints = list(lease.endpoints.values())
    offset = lease.token.int % 1000 / 1000  # A random number in [0, 1).
    read_limits = get_read_limits(endpoints, now, capacity)
    deferred_ids = (
        [] if poll_all else find_excess_buffers([lease.endpoints[key] for key in read_limits], offset)
    )
    for endpoint_id in deferred_ids:
        del read_limits[endpoint_id]

    candidates = find_candidates(tx, read_limits, lease.endpoints, now)
    candidates.poll_again.update(deferred_ids)
    lease.changes += visit_endpoints(tx, pull_endpoints, candidates, now)

    buckets = read_buckets(tx, *_count_demand(endpoints, candidates, read_limits), now)
    choice = choose_groups(
        candidates,
        [lease.endpoints[endpoint_id] for endpoint_id in read_limits],
        buckets,
        capacity=capacity,
        now=now,
        offset=offset,
    )
    candidates.poll_again |= choice.postponed_ids
    return _Selection(read_limits, candidates, buckets, choice)


def track_pause(endpoint: EndpointSnapshot, now: datetime) -> None:
    """Record the periods in which the endpoint is paused or suspended, which extend its retry window.

    Because the lease tracks these times, the code that pauses an endpoint or suspends its owner does not have
    to track them or update deliveries.
    """
    state = endpoint.state
    state.sending_paused_at = None if endpoint.suspended or state.paused else endpoint.sending_paused_at
    if endpoint.is_paused_or_suspended:
        state.held_from = state.held_from or endpoint.sending_paused_at or now
        if endpoint.lookup_failed:  # This holds the deliveries too, but it is a stall.
            state.blocked_at = state.blocked_at or now
        else:
            state.progress_at = now
            state.blocked_at = None
    elif state.held_from is not None:
        state.held_spans = add_hold_span(stored_json.read_spans(state.held_spans), state.held_from, now)
        # A fault that began before the lookups failed, such as an outage of the secret store, may continue.
        if state.blocked_at and state.blocked_at >= state.held_from:
            state.blocked_at = None
        state.held_from = None


def _disable_partner_changed(
    tx: Tx, endpoints: Sequence[EndpointSnapshot], now: datetime
) -> tuple[HealthChange, ...]:
    """Disable endpoints whose tenant has left the partner that configured their URL.

    Each lease checks this, because the project may have changed the tenant's partner without notifying the
    app.
    """
    partner_changed = [endpoint.state for endpoint in endpoints if endpoint.partner_changed]
    for state in partner_changed:
        mark_disabled(state, PARTNER_CHANGED, now)
    changes = tuple(
        HealthChange("webhook.disabled", state.endpoint_id, PARTNER_CHANGED) for state in partner_changed
    )
    if changes:
        write_audit(tx, changes, now)
    return changes


def _count_demand(
    endpoints: Sequence[EndpointSnapshot], candidates: Candidates, read_limits: Mapping[int, int]
) -> tuple[list[EndpointSnapshot], dict[int, int]]:
    """Return the endpoints whose rate limits apply, and the number of requests that each could send."""
    active = [endpoint for endpoint in endpoints if endpoint.enabled and endpoint.endpoint_id in read_limits]
    # An endpoint without candidates counts as one request, because it may send a ping.
    return active, {
        endpoint.endpoint_id: endpoint.count_requests(candidates.count(endpoint.endpoint_id)) or 1
        for endpoint in active
    }


def _write_claims(tx: Tx, lease: Lease, groups: Sequence[SendGroup], now: datetime) -> None:
    """Claim the rows of the chosen send groups, and add the groups to the lease."""
    groups = [
        assign_batch(tx, lease.endpoints[group[0].endpoint_id], group, lease.token)
        if lease.endpoints[group[0].endpoint_id].atomic_batches
        else group
        for group in groups
    ]
    max_timeout = max(
        (lease.endpoints[group[0].endpoint_id].policy.total_timeout for group in groups), default=0.0
    )
    lease.until = now + LEASE_MARGIN + timedelta(seconds=max_timeout)
    if delivery_ids := [delivery.id for group in groups for delivery in group if not delivery.is_ping]:
        params = {"token": lease.token, "until": lease.until, "now": now, "ids": delivery_ids}
        tx.execute(_CLAIM_DELIVERIES, params)
    lease.lost = tuple(
        delivery for group in groups if group[0].lapses >= MAX_EXPIRED_LEASES for delivery in group
    )
    for delivery in lease.lost:
        # No request is sent, so this is not a probe. The failure must count toward the retry limit, or the
        # delivery would be claimed again forever.
        delivery.trigger = "schedule"
    lease.groups = tuple(group for group in groups if group[0].lapses < MAX_EXPIRED_LEASES)
    for group in lease.groups:
        state = lease.endpoints[group[0].endpoint_id].state
        breaker_rule = lease.endpoints[group[0].endpoint_id].policy.breaker
        if group[0].trigger == "probe" and breaker_rule is not None and state.probe_token != lease.token:
            # Only a result with this token changes the circuit breaker. The token expires with the lease.
            state.breaker_snapshot = begin_probe(breaker_rule, state.breaker_snapshot, now)
            state.probe_token = lease.token
            state.probe_until = lease.until
        if any(delivery.lane is not None for delivery in group):
            # Despite its name, `state.owner` is the worker node that sends the ordered deliveries. It is
            # unrelated to the tenant or partner that owns the endpoint.
            state.owner = node_name()
            state.owner_until = lease.until


def _update_states(lease: Lease, selection: _Selection) -> None:
    """Update the due time, claims, rate-limit tokens and next poll time in each state row."""
    now = lease.claimed_at
    candidates = selection.candidates
    claimed_ids = {delivery.id for delivery in (*lease.deliveries, *lease.lost)}
    group_counts = Counter(group[0].endpoint_id for group in selection.choice.groups)
    for endpoint_id, endpoint in lease.endpoints.items():
        state = endpoint.state
        if endpoint_id in selection.read_limits:
            state.due_at = candidates.next_due(endpoint_id, claimed_ids)
            _update_claims(state, lease, group_counts[endpoint_id])
            if not state.claims and not candidates.has_queued(endpoint_id):
                state.blocked_at = None  # The endpoint has nothing left to send.
        else:
            if endpoint_id in candidates.bounds:
                # This lease has created a dead letter for the endpoint, but has not read its deliveries.
                state.due_at = min(state.due_at or now, now)
            if is_buffering(endpoint, now):
                continue
        _spend_tokens(state, selection.buckets)
        _schedule_poll(endpoint, lease, selection, has_claimed=group_counts[endpoint_id] > 0)


def _update_claims(state: EndpointState, lease: Lease, group_count: int) -> None:
    """Drop the endpoint's expired claims, and add this lease's. They count toward its concurrency limit."""
    claims = get_active_claims(state, lease.claimed_at)
    if group_count:
        claims[lease.token.hex] = (lease.until.timestamp(), group_count)
    state.claims = claims


def _spend_tokens(state: EndpointState, buckets: Buckets) -> None:
    """Subtract what the lease has taken from the endpoint's own rate limit."""
    bucket = buckets.by_endpoint.get(state.endpoint_id)
    if bucket is not None and bucket.taken:
        state.tokens = bucket.tokens - bucket.taken
        state.tokens_at = bucket.at


def _schedule_poll(
    endpoint: EndpointSnapshot, lease: Lease, selection: _Selection, *, has_claimed: bool
) -> None:
    """Set the endpoint's next poll time. It stays due only if another lease could claim more."""
    now = lease.claimed_at
    state = endpoint.state
    state.next_at = get_next_poll_time(endpoint, now)
    if state.next_at is None or state.next_at > now:
        return
    wait_seconds = selection.choice.waits.get(endpoint.endpoint_id)
    if wait_seconds is not None:  # The endpoint is rate-limited, throttled or buffering.
        state.next_at = now + min(timedelta(seconds=wait_seconds), MAX_LIMIT_WAIT)
    elif has_claimed or endpoint.endpoint_id in selection.candidates.poll_again:
        lease.has_more = True
    else:  # Avoid a busy loop.
        state.next_at = now + _get_blocked_wait(endpoint, selection.choice, now)


def _get_blocked_wait(endpoint: EndpointSnapshot, choice: Choice, now: datetime) -> timedelta:
    """Return the poll delay of an endpoint for which nothing could be claimed.

    If it lacks memory, the delay grows while its requests hang. Polling hundreds of such endpoints would take
    all of a small worker's CPU time, and others would queue behind them. Recording a result ends the wait.
    """
    expiries = [until for until, _ in get_active_claims(endpoint.state, now).values()]
    if not expiries or endpoint.endpoint_id not in choice.ids_without_memory:
        return BLOCKED_POLL_INTERVAL
    # If another endpoint's timeout has extended the lease, the age is too low, which only wastes a poll.
    lease_duration = LEASE_MARGIN + timedelta(seconds=endpoint.policy.total_timeout)
    newest_age = lease_duration - timedelta(seconds=max(expiries) - now.timestamp())
    remaining = timedelta(seconds=min(expiries) - now.timestamp())
    return max(BLOCKED_POLL_INTERVAL, min(newest_age / 2, remaining, MAX_LIMIT_WAIT))
