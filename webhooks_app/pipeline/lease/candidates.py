"""Find the deliveries that a lease can claim, and finish those that can no longer be sent.

A candidate is a send group that is due and could be claimed. The query returns each endpoint's earliest
deliveries even if they are not due yet, so it also provides the next poll time.

A descheduled delivery has no due time, because it waits for an earlier delivery in its ordering group. See
`pipeline.deliveries.ordering`, and `pipeline.work` for the other terms.
"""

from collections import Counter
from collections.abc import Collection, Iterator, Mapping, Sequence
from collections.abc import Set as AbstractSet
from dataclasses import dataclass, field, replace
from datetime import UTC, datetime, timedelta
from functools import cache
from itertools import chain
from math import ceil
from typing import NamedTuple
from uuid import UUID

from ...core.matching.narrowing import may_predate_narrowing
from ...core.retries.decide import check_deadlines
from ...core.states import DEAD_LETTERED, EXHAUSTED, PENDING
from ...db.transactions import Tx
from ...models import Delivery
from ...models.delivery import DELAYED, ORDERED
from ..delays.release import release_due
from ..deliveries.ending import finish_without_request
from ..deliveries.ordering import FIFO_LANE, MAX_GROUP_SIZE, Lane, OrderedRow, deschedule_blocked, read_heads
from ..deliveries.unsubscribed import cancel_unsubscribed
from ..scheduling.admission import EndpointSnapshot
from ..scheduling.scheduler_state import get_scheduler_state
from ..scheduling.states import EPOCH
from ..work import SECONDS_PER_DAY, ClaimedDelivery, FailedDelivery, SendGroup
from .rows import DeliveryRow, build_delivery, get_columns_sql

MAX_FINISHED_PER_LEASE = 500

_UNCLAIMED = "(lease_until IS NULL OR lease_until < %(now)s)"

# Delayed deliveries are never candidates, so only the first due time is needed.
_READ_EARLIEST = f"""
    SELECT {{columns}}
    FROM webhooks_app_delivery
    WHERE endpoint_id = %(endpoint)s
        AND priority = %(priority)s
        AND state = 'pending'
        AND {_UNCLAIMED}
        AND due_at >= %(since)s
    ORDER BY due_at, id
    LIMIT CASE WHEN %(priority)s = {DELAYED} THEN 1 ELSE %(size)s END
"""
_READ_TYPES = {"endpoint": "bigint", "since": "timestamptz", "size": "int"}
_PRIORITIES = ({"priority": "int"}, [(priority,) for priority in Delivery.Priority.values])

_READ_ROUND_ROBIN = f"""
    SELECT {{columns}}, turn
    FROM webhooks_app_delivery
    WHERE endpoint_id = %(endpoint)s
        AND priority = %(priority)s
        AND state = 'pending'
        AND {_UNCLAIMED}
        AND turn > %(after)s
        AND due_at BETWEEN %(since)s AND %(now)s
    ORDER BY turn, due_at, id
    LIMIT %(limit)s
"""

_READ_BATCH_MEMBERS = """
    SELECT
        {columns},
        COALESCE(due_at > %(now)s OR lease_until >= %(now)s, FALSE) AS must_wait
    FROM webhooks_app_delivery
    WHERE endpoint_id = %(endpoint)s
        AND batch = %(batch)s
        AND state = 'pending'
    ORDER BY position, id
"""


# A delivery that can no longer be attempted, with its final state and error.
_Unsendable = tuple[ClaimedDelivery, tuple[str, str]]


class LeasedRow(NamedTuple):
    """A pending delivery with its lease, which may be missing or expired. Times are Unix timestamps."""

    delivery: ClaimedDelivery
    token: UUID | None
    until: float | None
    offered_at: float | None


@dataclass(slots=True)
class Candidates:
    """The deliveries that a lease can choose from.

    Attributes:
        by_endpoint: the candidate send groups, by endpoint and priority. Endpoints are served in this order.
        failed: the deliveries that were finished because they can no longer be sent.
        waiting: the IDs of endpoints with an ordering group that another lease is sending.
        poll_again: the IDs of endpoints to poll again immediately. For example, if the rows that were read
            have been finished or descheduled, more due rows may follow them.
        due_times: the due time of each unclaimed delivery that was read, by endpoint.
        bounds: for each endpoint, a lower bound for the due times of deliveries that were not read.
        delayed: the due time of each endpoint's first delayed delivery.
    """

    by_endpoint: dict[int, list[list[SendGroup]]] = field(default_factory=dict)
    failed: list[FailedDelivery] = field(default_factory=list)
    waiting: set[int] = field(default_factory=set)
    poll_again: set[int] = field(default_factory=set)
    due_times: dict[int, dict[int, float]] = field(default_factory=dict)
    bounds: dict[int, float] = field(default_factory=dict)
    delayed: dict[int, float] = field(default_factory=dict)

    def add(self, group: SendGroup, priority: int) -> None:
        """Add a candidate."""
        queues = self.by_endpoint.setdefault(group[0].endpoint_id, [[], [], [], []])
        queues[priority].append(group)

    def count(self, endpoint_id: int) -> int:
        """Return how many deliveries of an endpoint are candidates."""
        return sum(len(group) for groups in self.by_endpoint.get(endpoint_id, ()) for group in groups)

    def list_deliveries(self, endpoint_id: int) -> list[ClaimedDelivery]:
        """Return the deliveries of an endpoint's candidates."""
        groups = chain.from_iterable(self.by_endpoint.get(endpoint_id, ()))
        return list(chain.from_iterable(groups))

    def remove(self, endpoint_id: int, delivery_ids: AbstractSet[int]) -> None:
        """Remove finished deliveries from an endpoint's candidates."""
        self.discard(delivery_ids)
        for priority, groups in enumerate(self.by_endpoint.pop(endpoint_id, ())):
            for group in groups:
                if kept := tuple(delivery for delivery in group if delivery.id not in delivery_ids):
                    self.add(kept, priority)

    def add_bound(self, endpoint_id: int, timestamp: float) -> None:
        """Record that the endpoint may have more deliveries due at this Unix timestamp."""
        self.bounds[endpoint_id] = min(timestamp, self.bounds.get(endpoint_id, timestamp))

    def discard(self, delivery_ids: AbstractSet[int]) -> None:
        """Remove the due times of deliveries that were finished or descheduled."""
        for due_times in self.due_times.values():
            for delivery_id in delivery_ids & due_times.keys():
                del due_times[delivery_id]

    def has_queued(self, endpoint_id: int) -> bool:
        """Return whether the endpoint may have unclaimed deliveries other than delayed ones."""
        return bool(self.due_times.get(endpoint_id)) or endpoint_id in self.bounds

    def next_due(self, endpoint_id: int, claimed_ids: AbstractSet[int]) -> datetime | None:
        """Return a lower bound for the endpoint's next due time, ignoring the deliveries claimed now."""
        remaining = [at for key, at in self.due_times.get(endpoint_id, {}).items() if key not in claimed_ids]
        remaining += [times[endpoint_id] for times in (self.bounds, self.delayed) if endpoint_id in times]
        first = min(remaining, default=None)
        # Subtract a microsecond to allow for floating-point rounding.
        return None if first is None else datetime.fromtimestamp(first, UTC) - timedelta(microseconds=1)


def find_candidates(
    tx: Tx, read_limits: Mapping[int, int], endpoints: Mapping[int, EndpointSnapshot], now: datetime
) -> Candidates:
    """Read at most `read_limits[endpoint]` deliveries of each priority, oldest first.

    Deliveries that can no longer be sent are finished. That includes all due deliveries of disabled and
    deleted endpoints.
    """
    candidates = Candidates()
    unsendable: list[_Unsendable] = []
    lanes: dict[Lane, None] = {}
    now_timestamp = now.timestamp()
    read_counts: dict[tuple[int, int], int] = {}
    rows = _read_queued(tx, candidates, read_limits, endpoints, now=now)
    for row in chain(_read_multi_tenant(tx, rows, read_limits, endpoints, now=now), rows):
        delivery = build_delivery(row, endpoints[row.endpoint_id])
        queue_key = (row.endpoint_id, row.priority)
        if delivery.id in candidates.due_times.get(delivery.endpoint_id, ()):
            continue
        read_counts[queue_key] = read_counts.get(queue_key, 0) + 1
        if read_counts[queue_key] > read_limits[delivery.endpoint_id]:
            candidates.add_bound(delivery.endpoint_id, row.due)
            continue
        candidates.due_times.setdefault(delivery.endpoint_id, {})[delivery.id] = row.due
        if row.due > now_timestamp:
            continue
        if row.priority == ORDERED and endpoints[delivery.endpoint_id].enabled:
            lanes[delivery.endpoint_id, delivery.lane or FIFO_LANE] = None
        elif final_state := _get_final_state(delivery, endpoints[delivery.endpoint_id], now_timestamp):
            unsendable.append((delivery, final_state))
        else:
            candidates.add((delivery,), row.priority)
    if lanes:
        _add_ordered_groups(tx, candidates, list(lanes), endpoints, now=now, unsendable=unsendable)
    for endpoint_id in [
        endpoint_id for endpoint_id in candidates.by_endpoint if endpoints[endpoint_id].stores_batches
    ]:
        _restore_batch(tx, candidates, endpoints[endpoint_id], now)
    _drop_unsubscribed(tx, candidates, unsendable, endpoints, now=now)
    if unsendable:
        _finish_unsendable(tx, candidates, unsendable, now)
    # The first endpoints get the last request slots, and the order of the rows depends on the query plan.
    found = candidates.by_endpoint
    candidates.by_endpoint = {key: found[key] for key in read_limits if key in found}
    return candidates


def _drop_unsubscribed(
    tx: Tx,
    candidates: Candidates,
    unsendable: Sequence[_Unsendable],
    endpoints: Mapping[int, EndpointSnapshot],
    *,
    now: datetime,
) -> None:
    """Cancel the due deliveries that their endpoint no longer subscribes to, before they are sent or fail."""
    for endpoint_id, endpoint in endpoints.items():
        narrowed_at = endpoint.state.narrowed_at
        if narrowed_at is None:
            continue
        deliveries = candidates.list_deliveries(endpoint_id)
        deliveries += [delivery for delivery, _ in unsendable if delivery.endpoint_id == endpoint_id]
        ids = [delivery.id for delivery in deliveries if may_predate_narrowing(delivery.created, narrowed_at)]
        if cancelled_ids := cancel_unsubscribed(tx, {endpoint_id: ids}, now):
            candidates.remove(endpoint_id, cancelled_ids)
            candidates.add_bound(endpoint_id, now.timestamp())
            candidates.poll_again.add(endpoint_id)


def _restore_batch(tx: Tx, candidates: Candidates, endpoint: EndpointSnapshot, now: datetime) -> None:
    """If a due delivery belongs to an earlier batch, make that whole batch the endpoint's only candidate.

    The destination may have stored the earlier batch even though its response was lost. If the events were
    then sent in a different batch, the destination would store them twice.
    """
    heads = [
        group[0]
        for groups in candidates.by_endpoint[endpoint.endpoint_id]
        for group in groups
        if group[0].batch
    ]
    if not heads:
        return
    oldest = min(heads, key=lambda head: (head.due or 0.0, head.id))
    tx.execute(
        _READ_BATCH_MEMBERS.format(columns=get_columns_sql(tx.dialect)),
        {"now": now, "endpoint": endpoint.endpoint_id, "batch": oldest.batch},
    )
    members: list[ClaimedDelivery] = []
    blocked: set[str | None] = set()
    for *columns, must_wait in tx.fetchall():
        delivery = build_delivery(DeliveryRow._make(columns), endpoint)
        if must_wait and delivery.lane is not None:
            blocked.add(delivery.lane)
        elif not (
            must_wait or delivery.lane in blocked or _get_final_state(delivery, endpoint, now.timestamp())
        ):
            members.append(delivery)
    del candidates.by_endpoint[endpoint.endpoint_id]
    if members:
        candidates.add(tuple(members), oldest.priority)
    candidates.add_bound(endpoint.endpoint_id, now.timestamp())


def _get_final_state(
    delivery: ClaimedDelivery, endpoint: EndpointSnapshot, now: float
) -> tuple[str, str] | None:
    """Return the final state and error of a due delivery that cannot be attempted, or None if it can."""
    if not endpoint.enabled:
        return DEAD_LETTERED, "endpoint_deleted" if endpoint.deleted else "endpoint_disabled"
    if endpoint.wants_receipts and delivery.step > len(endpoint.policy.waits):
        return EXHAUSTED, ""  # No receipt arrived for the last attempt.
    retention_end = delivery.occurred + endpoint.retention_days * SECONDS_PER_DAY
    state = check_deadlines(
        endpoint.policy,
        started=delivery.started,
        held=delivery.held,
        expires=delivery.expires,
        replay_until=retention_end,
        now=now,
    )
    # With an empty error, the delivery keeps its last error.
    return None if state is None else (state, "event_unavailable" if now >= retention_end else "")


def _add_ordered_groups(
    tx: Tx,
    candidates: Candidates,
    lanes: Sequence[Lane],
    endpoints: Mapping[int, EndpointSnapshot],
    *,
    now: datetime,
    unsendable: list[_Unsendable],
) -> None:
    blocked: dict[Lane, OrderedRow] = {}
    for lane, rows in _read_group_heads(tx, lanes, endpoints, now):
        endpoint_id, _ = lane
        group, blocker = _take_sendable(rows, endpoints[endpoint_id], now.timestamp(), unsendable=unsendable)
        if group:
            candidates.add(group, ORDERED)
        elif blocker is not None:
            blocked[lane] = blocker
            if blocker.is_leased:
                candidates.waiting.add(endpoint_id)
    descheduled, ids_with_more_rows = deschedule_blocked(tx, blocked, now)
    candidates.discard(descheduled)
    for endpoint_id in ids_with_more_rows:
        candidates.add_bound(endpoint_id, now.timestamp())
    candidates.poll_again |= {endpoint_id for endpoint_id, _ in blocked} if descheduled else set()


def _read_group_heads(
    tx: Tx, lanes: Sequence[Lane], endpoints: Mapping[int, EndpointSnapshot], now: datetime
) -> Iterator[tuple[Lane, list[OrderedRow]]]:
    """Yield the oldest rows of each ordering group: enough for a send group, an atomic batch or a pull."""
    counts = Counter(key for key, _ in lanes)
    by_depth: dict[int, list[Lane]] = {}
    for lane in lanes:
        endpoint_id, _ = lane
        endpoint = endpoints[endpoint_id]
        share = ceil(endpoint.max_batch_size / counts[endpoint_id])
        if endpoint.is_pull:  # Longer groups make up for those that have less than their share.
            depth = min(2 * share, endpoint.max_batch_size)
        else:
            depth = max(MAX_GROUP_SIZE, share) if endpoint.atomic_batches else MAX_GROUP_SIZE
        by_depth.setdefault(depth, []).append(lane)
    for depth, same_depth in by_depth.items():
        yield from read_heads(tx, same_depth, get_columns_sql(tx.dialect), now, limit=depth).items()


def _take_sendable(
    rows: Sequence[OrderedRow], endpoint: EndpointSnapshot, now: float, *, unsendable: list[_Unsendable]
) -> tuple[SendGroup, OrderedRow | None]:
    """Return the deliveries of an ordering group that can be sent now, and the row that blocks the rest."""
    sendable: list[ClaimedDelivery] = []
    for row in rows:
        if row.is_due_later or row.is_leased:
            return tuple(sendable), row
        delivery = build_delivery(DeliveryRow._make(row.columns), endpoint)
        if final_state := _get_final_state(delivery, endpoint, now):
            unsendable.append((delivery, final_state))
        else:
            sendable.append(delivery)
            if endpoint.wants_receipts:  # The next delivery waits for this one's receipt.
                break
    return tuple(sendable), None


def _read_queued(
    tx: Tx,
    candidates: Candidates,
    read_limits: Mapping[int, int],
    endpoints: Mapping[int, EndpointSnapshot],
    *,
    now: datetime,
) -> list[DeliveryRow]:
    """Release the delayed deliveries that are due, and return the earliest of the other deliveries."""
    rows = _read_earliest(tx, read_limits, endpoints, now)
    now_timestamp = now.timestamp()
    if due_ids := {row.endpoint_id for row in rows if row.priority == DELAYED and row.due <= now_timestamp}:
        release_due(tx, due_ids, now)
        candidates.poll_again |= due_ids
        rows = _read_earliest(tx, read_limits, endpoints, now)
    candidates.delayed = {row.endpoint_id: row.due for row in rows if row.priority == DELAYED}
    return [row for row in rows if row.priority != DELAYED]


def _read_earliest(
    tx: Tx, read_limits: Mapping[int, int], endpoints: Mapping[int, EndpointSnapshot], now: datetime
) -> list[DeliveryRow]:
    """Return the earliest unclaimed deliveries of each priority, due or not.

    The query reads one row more than `read_limits` allows, which shows whether more deliveries exist.
    """
    reads = [(key, _get_first_due_time(endpoints[key], now), limit + 1) for key, limit in read_limits.items()]
    query = _READ_EARLIEST.format(columns=get_columns_sql(tx.dialect))
    return list(
        map(DeliveryRow._make, tx.query_for_each(query, {"now": now}, _PRIORITIES, (_READ_TYPES, reads)))
    )


def _get_first_due_time(endpoint: EndpointSnapshot, now: datetime) -> datetime:
    """Return a lower bound for the due times of unclaimed deliveries, with which a query skips dead rows."""
    # The deliveries of an expired claim can be due earlier than the state row's `due_at`.
    return EPOCH if endpoint.has_expired_claim else endpoint.state.due_at or now


def _read_multi_tenant(
    tx: Tx,
    rows: Sequence[DeliveryRow],
    read_limits: Mapping[int, int],
    endpoints: Mapping[int, EndpointSnapshot],
    *,
    now: datetime,
) -> Iterator[DeliveryRow]:
    """Yield deliveries to send before those in `rows`, for multi-tenant endpoints with a backlog.

    The rows are chosen round-robin by tenant, so that a burst from one tenant does not delay other tenants.
    """
    multi_tenant_ids = {key for key in read_limits if endpoints[key].can_interleave_tenants}
    now_timestamp = now.timestamp()
    due_counts = Counter(
        (row.endpoint_id, row.priority)
        for row in rows
        if row.endpoint_id in multi_tenant_ids and row.due <= now_timestamp
    )
    for (endpoint_id, priority), count in due_counts.items():
        # One row is enough if the circuit breaker allows only a probe.
        size = 1 if endpoints[endpoint_id].get_allowed_requests(now) == "probe" else read_limits[endpoint_id]
        if count > size:
            since = _get_first_due_time(endpoints[endpoint_id], now)
            yield from _read_round_robin(tx, (endpoint_id, priority), size, since=since, now=now)


def _read_round_robin(
    tx: Tx, queue_key: tuple[int, int], size: int, *, since: datetime, now: datetime
) -> list[DeliveryRow]:
    """Read the due deliveries of the tenants that are next in the round-robin order.

    After each full round of tenants, the function returns no rows once. That lease then claims the oldest
    deliveries, regardless of their tenant.
    """
    cursors = get_scheduler_state().tenant_cursors
    if queue_key not in cursors:
        cursors[queue_key] = -1
        return []
    endpoint_id, priority = queue_key
    tx.execute(
        _READ_ROUND_ROBIN.format(columns=get_columns_sql(tx.dialect)),
        {
            "endpoint": endpoint_id,
            "priority": priority,
            "after": cursors.pop(queue_key),
            "since": since,
            "now": now,
            "limit": size,
        },
    )
    rows = tx.fetchall()
    if len(rows) == size:
        *_, last_turn = rows[-1]
        cursors[queue_key] = last_turn
    return [DeliveryRow._make(columns) for *columns, _turn in rows]


def _finish_unsendable(
    tx: Tx, candidates: Candidates, unsendable: Sequence[_Unsendable], now: datetime
) -> None:
    """Finish deliveries without a request, and make the next ones in their ordering groups due."""
    ids_by_state: dict[tuple[str, str], list[int]] = {}
    lanes = set()
    for delivery, final_state in unsendable:
        ids_by_state.setdefault(final_state, []).append(delivery.id)
        if delivery.lane is not None:
            lanes.add((delivery.endpoint_id, delivery.lane))
            candidates.add_bound(delivery.endpoint_id, now.timestamp())
    if exhausted_ids := [
        key for (state, _), ids in ids_by_state.items() if state == EXHAUSTED for key in ids
    ]:
        tx.execute(
            """
            UPDATE webhooks_app_attempt
            SET status = 'dead'
            WHERE delivery_id IN %(ids)s
                AND status = 'awaiting_receipt'
            """,
            {"ids": exhausted_ids},
        )
    for (state, error), ids in ids_by_state.items():
        schedule_limit = MAX_FINISHED_PER_LEASE // max(1, len(lanes)) if state == DEAD_LETTERED else 1
        failed, notified_ids = finish_without_request(
            tx, ids, now, state=state, error=error, schedule_limit=schedule_limit
        )
        candidates.failed += failed
        candidates.poll_again |= notified_ids
        for key in notified_ids:
            candidates.add_bound(key, now.timestamp())
    candidates.discard({delivery.id for delivery, _ in unsendable})
    candidates.poll_again |= {delivery.endpoint_id for delivery, _ in unsendable}


def finish_unsendable(
    tx: Tx,
    candidates: Candidates,
    deliveries: Sequence[ClaimedDelivery],
    endpoint: EndpointSnapshot,
    *,
    now: datetime,
) -> bool:
    """Finish those of an endpoint's deliveries that can no longer be sent. Return whether there were any."""
    unsendable = [
        (delivery, final_state)
        for delivery in deliveries
        if (final_state := _get_final_state(delivery, endpoint, now.timestamp()))
    ]
    _finish_unsendable(tx, candidates, unsendable, now)
    return bool(unsendable)


def read_leases(tx: Tx, endpoint: EndpointSnapshot, ids: Collection[int]) -> list[LeasedRow]:
    """Read those of the deliveries that are pending at this endpoint."""
    if not ids:
        return []
    # With more conditions, the database might scan the endpoint's backlog instead of using the primary key.
    rows = tx.query(
        f"""
        SELECT
            {get_columns_sql(tx.dialect)},
            state,
            CAST(lease_token AS text),
            {tx.dialect.epoch_sql("lease_until")},
            {tx.dialect.epoch_sql("offered_at")}
        FROM webhooks_app_delivery
        WHERE id IN %(ids)s
        ORDER BY id
        """,
        {"ids": ids},
    )
    parse_token = cache(UUID)
    return [
        LeasedRow(build_delivery(row, endpoint), token and parse_token(token), until, offered_at)
        for *columns, state, token, until, offered_at in rows
        if state == PENDING and (row := DeliveryRow._make(columns)).endpoint_id == endpoint.endpoint_id
    ]


def claim_one(
    tx: Tx, delivery_id: int, endpoint: EndpointSnapshot, *, token: UUID, until: datetime, now: datetime
) -> ClaimedDelivery | None:
    """Claim a pending or finished delivery for a manual attempt. Return None if it is in flight.

    A pending delivery gets a due time, so that workers find it if this claim expires.
    """
    tx.execute(
        f"""
        SELECT {get_columns_sql(tx.dialect)}, state
        FROM webhooks_app_delivery
        WHERE id = %(id)s
            AND endpoint_id = %(endpoint)s
            AND {_UNCLAIMED}
        """,
        {"id": delivery_id, "endpoint": endpoint.endpoint_id, "now": now},
    )
    row = tx.fetchone()
    if row is None:
        return None
    tx.execute(
        """
        UPDATE webhooks_app_delivery
        SET lease_token = %(token)s,
            lease_until = %(until)s,
            due_at = CASE WHEN state = 'pending' THEN COALESCE(due_at, %(now)s) END
        WHERE id = %(id)s
        """,
        {"token": token, "until": until, "now": now, "id": delivery_id},
    )
    *columns, state = row
    return replace(build_delivery(DeliveryRow._make(columns), endpoint), trigger="manual", state=state)
