"""Release the deliveries of delayed and debounced events when their wait ends. See `waiting`.

A due delivery gets its ordinary priority and joins the end of its ordering group. Debouncing is decided only
then, so that fan-out never has to change existing deliveries. The caller holds the state row locks.
"""

from collections.abc import Collection, Sequence
from dataclasses import dataclass, field
from datetime import datetime, timedelta
from typing import Any, Final, NamedTuple

from ...core.matching.debounce import Decision, Member, decide_members, get_debounce_key, infer_row_key
from ...core.states import FINAL_STATES, PENDING, SUPERSEDED, WITHDRAWAL_REASONS
from ...db.transactions import Tx
from ...event_types.connections import list_model_event_types
from ...models import Delivery
from ...models.delivery import DELAYED
from ..deliveries.ending import withdraw
from ..deliveries.ordering import FIFO_LANE, get_lane, reserve_positions
from ..deliveries.requeue import QueueItem, ensure_deliveries
from .waiting import WITHDRAWAL_REASON_SQL, DelaySettings, read_delay_settings

# One call examines about this many due deliveries, and ten times as many with the same debounce keys.
MAX_RELEASED: Final = 500
MIN_ROWS_PER_QUERY: Final = 20
# To find out whether late events are obsolete, it examines about this many finished deliveries in each state.
MAX_HISTORY: Final = 50_000
MIN_HISTORY_PER_KEY: Final = 100
# A debounced delivery waits this long for the result of a request that it would supersede.
IN_FLIGHT_DELAY: Final = timedelta(seconds=1)
# The members of a key that would be unordered get an ordering group of their own.
_OWN_LANE_PREFIX: Final = "debounce:"

_EVENT_COLUMNS: Final = f"""
    e.id AS event_id,
    e.occurred_at,
    e.recorded_at,
    e.type,
    e.tenant_id,
    e.owner_kind,
    e.owner_id,
    e.sequence,
    e.subject,
    e.row_key,
    e.actor_key,
    e.environment,
    COALESCE(e.replay_of, e.id) AS event_number,
    {WITHDRAWAL_REASON_SQL} AS withdrawal_reason
"""
# The fields of `_Row`, for the delivery `d` and its event `e`.
_COLUMNS: Final = f"""
    d.id,
    d.endpoint_id,
    d.debounce_key,
    d.state,
    d.priority,
    d.lane,
    d.attempts = 0 AND d.lease_token IS NULL AS is_untried,
    d.batch IS NOT NULL AS is_in_batch,
    d.first_delivered_at IS NOT NULL AS was_delivered,
    COALESCE(d.lease_until >= %(now)s, FALSE) AS is_leased,
    COALESCE(d.started_at, d.created_at) AS started_at,
    d.due_at,
    d.delayed_until,
    {_EVENT_COLUMNS}
"""
# The rows that events would have if they were queued now, without their keys. Their IDs are negative.
_PREVIEW_REQUESTED_ROWS: Final = f"""
    SELECT
        -e.id AS id,
        %(endpoint)s AS endpoint_id,
        NULL AS debounce_key,
        'pending' AS state,
        {DELAYED} AS priority,
        NULL AS lane,
        TRUE AS is_untried,
        FALSE AS is_in_batch,
        FALSE AS was_delivered,
        FALSE AS is_leased,
        %(now)s AS started_at,
        %(now)s AS due_at,
        NULL AS delayed_until,
        {_EVENT_COLUMNS}
    FROM webhooks_app_event e
    LEFT JOIN webhooks_app_delivery d ON d.endpoint_id = %(endpoint)s AND d.event_id = e.id
    WHERE e.id IN %(ids)s
        AND e.deliver_at IS NULL
        AND d.dead_letter IS NULL
"""
_READ_DUE_ROWS: Final = f"""
    SELECT {_COLUMNS}
    FROM (
        SELECT *
        FROM webhooks_app_delivery
        WHERE endpoint_id = %(endpoint)s
            AND state = 'pending'
            AND priority = {DELAYED}
            AND due_at <= %(now)s
            AND (lease_until IS NULL OR lease_until < %(now)s)
        ORDER BY due_at, id
        LIMIT %(limit)s
    ) d
    JOIN webhooks_app_event e ON e.id = LOOKUP(d.event_id)
"""
# The conditions and the order match the partial index `webhooks_delivery_debounce`.
_READ_PENDING_MEMBERS: Final = f"""
    SELECT {_COLUMNS}
    FROM (
        SELECT *
        FROM webhooks_app_delivery
        WHERE endpoint_id = %(endpoint)s
            AND debounce_key IS NOT NULL
            AND debounce_key = %(key)s
            AND state = 'pending'
        ORDER BY finished_at, id
        LIMIT %(limit)s
    ) d
    JOIN webhooks_app_event e ON e.id = LOOKUP(d.event_id)
"""
# The newest delivered event of each type, sequence owner and row. A replay may have changed its state.
_READ_DELIVERED_MEMBERS: Final = f"""
    SELECT *
    FROM (
        SELECT
            {_COLUMNS},
            ROW_NUMBER() OVER (
                PARTITION BY e.type, e.owner_kind, e.owner_id, e.row_key
                ORDER BY
                    CASE WHEN e.owner_id IS NOT NULL THEN e.sequence END DESC,
                    e.occurred_at DESC,
                    COALESCE(e.replay_of, e.id) DESC
            ) AS recency
        FROM (
            SELECT *
            FROM webhooks_app_delivery
            WHERE endpoint_id = %(endpoint)s
                AND debounce_key IS NOT NULL
                AND debounce_key = %(key)s
                AND state = %(state)s
                AND finished_at >= %(since)s
            ORDER BY finished_at DESC, id DESC
            LIMIT %(limit)s
        ) d
        JOIN webhooks_app_event e ON e.id = LOOKUP(d.event_id)
        WHERE d.first_delivered_at IS NOT NULL
    ) AS delivered
    WHERE recency = 1
"""
_KEY_TYPES: Final = {"endpoint": "bigint", "key": "text"}
_HISTORY_TYPES: Final = {**_KEY_TYPES, "since": "timestamptz"}
_FINAL_STATES: Final = ({"state": "text"}, [(state.value,) for state in sorted(FINAL_STATES)])

_CHANGE_TYPES: Final = {
    "delivery": "bigint",
    "new_priority": "int",
    "new_lane": "text",
    "due": "timestamptz",
    "started": "timestamptz",
    "wait_end": "timestamptz",
    "new_position": "bigint",
}
# The condition repeats the IDs, so that PostgreSQL uses the primary key even with outdated statistics.
_APPLY_CHANGES: Final = """
    UPDATE webhooks_app_delivery
    SET priority = v.new_priority,
        lane = v.new_lane,
        due_at = v.due,
        started_at = v.started,
        delayed_until = v.wait_end,
        position = v.new_position
    FROM %(rows)s
    WHERE id = v.delivery
        AND id IN %(ids)s
"""
_ROWS_PER_STATEMENT: Final = 3_000


class _Row(NamedTuple):
    id: int
    endpoint_id: int
    debounce_key: str | None
    state: str
    priority: int
    lane: str | None
    is_untried: bool
    is_in_batch: bool
    was_delivered: bool
    is_leased: bool
    started_at: datetime
    due_at: datetime | None
    delayed_until: datetime | None
    event_id: int
    occurred_at: datetime
    recorded_at: datetime
    type: str
    tenant_id: str | None
    owner_kind: str | None
    owner_id: str | None
    sequence: int | None
    subject: str | None
    row_key: str | None
    actor_key: str | None
    environment: str
    event_number: int
    withdrawal_reason: str | None

    def shares_lane(self) -> bool:
        """Return whether the ordering group is that of the endpoint, or of an owner with several subjects."""
        if self.lane in (FIFO_LANE, f"{_OWN_LANE_PREFIX}{self.debounce_key}"):
            return self.lane == FIFO_LANE
        return self.owner_id is not None and self.subject not in (None, f"{self.owner_kind}/{self.owner_id}")

    def was_requeued_since(self, time: datetime) -> bool:
        """Return whether a replay or a job has started the retry schedule at or after `time`."""
        is_requeued = self.delayed_until is None or self.started_at > self.delayed_until
        return is_requeued and self.recorded_at < time <= self.started_at

    def to_member(self, *, has_other_rows: bool) -> Member:
        is_queued = self.state == PENDING and self.lane is not None
        return Member(
            id=self.id,
            type=self.type,
            row_key=self.row_key,
            actor_key=self.actor_key,
            owner=None if self.owner_id is None else (self.owner_kind or "", self.owner_id),
            sequence=self.sequence,
            occurred_at=self.occurred_at,
            event_number=self.event_number,
            started_at=self.started_at,
            due_at=self.due_at,
            is_waiting=self.state == PENDING and not is_queued,
            is_queued=is_queued,
            was_delivered=self.was_delivered,
            is_in_backlog=self.is_untried and (has_other_rows or self.shares_lane()),
            is_in_batch=self.is_in_batch,
        )


# The members of each debounce key, by endpoint ID and key.
type _Members = dict[tuple[int, str | None], list[_Row]]
_TIME_INDEXES: Final = [index for index, name in enumerate(_Row._fields) if name.endswith(("_at", "_until"))]


class _Change(NamedTuple):
    id: int
    priority: int
    lane: str | None
    due_at: datetime
    started_at: datetime
    delayed_until: datetime | None


@dataclass(slots=True)
class _Plan:
    now: datetime
    changes: list[_Change] = field(default_factory=list)
    superseded: list[int] = field(default_factory=list)

    def release(self, row: _Row, lane: str | None, due_at: datetime) -> None:
        """Queue a delivery. Its retry window starts when its wait ends."""
        until = row.delayed_until and min(row.delayed_until, self.now)
        priority = Delivery.Priority.LIVE if lane is None else Delivery.Priority.ORDERED
        started_at = max(row.started_at, until or row.started_at)
        self.changes.append(_Change(row.id, int(priority), lane, due_at, started_at, until))

    def keep_waiting(self, row: _Row, started_at: datetime, due_at: datetime) -> None:
        until = row.delayed_until and min(row.delayed_until, due_at)
        self.changes.append(_Change(row.id, row.priority, None, due_at, started_at, until))


def release_due(tx: Tx, endpoint_ids: Collection[int], now: datetime) -> int:
    """Queue, cancel or postpone a batch of these endpoints' due DELAYED deliveries, and return its size."""
    limit = max(MIN_ROWS_PER_QUERY, MAX_RELEASED // len(endpoint_ids))
    keys = ({"endpoint": "bigint"}, [(endpoint_id,) for endpoint_id in endpoint_ids])
    due = _parse_rows(tx, tx.query_for_each(_READ_DUE_ROWS, {"now": now, "limit": limit}, keys))
    due.sort(key=lambda row: (row.due_at, row.id))
    settings = read_delay_settings(tx, endpoint_ids)
    members, member_limit = _read_members(tx, due, now)
    plan = _Plan(now)
    for row in due:
        if row.withdrawal_reason:
            continue
        if row.debounce_key is None:
            plan.release(row, get_lane(settings[row.endpoint_id].ordering, row), row.due_at or now)
        elif rows := members.pop((row.endpoint_id, row.debounce_key), None):
            is_complete = sum(member.state == PENDING for member in rows) < member_limit
            _plan_key(plan, rows, settings[row.endpoint_id], is_complete=is_complete)
    for reason in WITHDRAWAL_REASONS:
        withdraw(tx, [row.id for row in due if row.withdrawal_reason == reason], now, reason=reason)
    withdraw(tx, plan.superseded, now, reason=SUPERSEDED)
    _write_changes(tx, plan.changes)
    return len(due)


class Superseded(NamedTuple):
    """What debouncing discards if some events are queued again.

    Attributes:
        event_ids: The primary keys of those of the events that would not be sent.
        replaced_ids: The IDs of the deliveries that the same job queued earlier, and that the events replace.
    """

    event_ids: set[int]
    replaced_ids: list[int]


def find_superseded(
    tx: Tx, endpoint_id: int, event_ids: Collection[int], now: datetime, *, job_start: datetime | None = None
) -> Superseded:
    """Return what `release_due()` would discard if these events were queued now. Nothing is changed."""
    superseded = Superseded(set(), [])
    max_seconds = read_delay_settings(tx, [endpoint_id])[endpoint_id].max_seconds
    if not max_seconds:
        return superseded
    requested = []
    found = tx.query(_PREVIEW_REQUESTED_ROWS, {"endpoint": endpoint_id, "ids": event_ids, "now": now})
    for row in _parse_rows(tx, list(found)):
        if key := get_debounce_key(row.tenant_id, row.subject, row.owner_kind, row.owner_id):
            requested.append(row._replace(debounce_key=key))
    requested_ids = {row.event_id for row in requested}
    members, _ = _read_members(tx, requested, now)
    for rows in members.values():
        superseded_ids = set(_decide(rows, max_seconds, now).superseded)
        for row in rows:
            if row.id not in superseded_ids or row.is_leased:
                continue
            if row.event_id in requested_ids:
                superseded.event_ids.add(row.event_id)
            elif job_start is not None and row.was_requeued_since(job_start):
                superseded.replaced_ids.append(row.id)
    return superseded


def withdraw_superseded(tx: Tx, endpoint_id: int, items: Sequence[QueueItem], now: datetime) -> None:
    """Record that debouncing has discarded these events, so that they are no longer pending or missed."""
    withdraw(tx, ensure_deliveries(tx, endpoint_id, items, now), now, reason=SUPERSEDED)


def _decide(rows: Sequence[_Row], max_seconds: int, now: datetime) -> Decision:
    has_other_rows = len({row.row_key for row in rows if row.state == PENDING}) > 1
    # An erased event will not be sent, so it cannot replace another one.
    members = [
        row.to_member(has_other_rows=has_other_rows)
        for row in rows
        if row.state != PENDING or not row.withdrawal_reason
    ]
    return decide_members(members, max_seconds, now)


def _parse_rows(tx: Tx, raw_rows: Sequence[Any]) -> list[_Row]:
    rows = []
    model_event_types = list_model_event_types()
    for values in map(list, raw_rows):
        for index in _TIME_INDEXES:
            values[index] = tx.dialect.parse_datetime(values[index])
        row = _Row._make(values)
        rows.append(row._replace(row_key=infer_row_key(row.row_key, row.type, model_event_types)))
    return rows


def _read_members(tx: Tx, due: Sequence[_Row], now: datetime) -> tuple[_Members, int]:
    """Return the members of each debounce key in `due`, and the maximum number of pending ones per key."""
    keys = sorted({(row.endpoint_id, row.debounce_key) for row in due if row.debounce_key is not None})
    limit = max(MIN_ROWS_PER_QUERY, 10 * MAX_RELEASED // max(10, len(keys)))
    members: _Members = {}
    pending = tx.query_for_each(_READ_PENDING_MEMBERS, {"now": now, "limit": limit}, (_KEY_TYPES, keys))
    for row in _parse_rows(tx, pending):
        members.setdefault((row.endpoint_id, row.debounce_key), []).append(row)
    # A key can have more pending members than the limit, which must not hide the due ones.
    known = {(row.endpoint_id, row.event_id) for rows in members.values() for row in rows}
    for row in due:
        if row.debounce_key is not None and (row.endpoint_id, row.event_id) not in known:
            members.setdefault((row.endpoint_id, row.debounce_key), []).append(row)
    for row in _read_delivered(tx, members, now):
        members[row.endpoint_id, row.debounce_key].append(row)
    return members, limit


def _read_delivered(tx: Tx, pending: _Members, now: datetime) -> list[_Row]:
    """Return the delivered members that could be newer than a waiting one."""
    keys = []
    for key, rows in pending.items():
        waiting_since = (min(row.occurred_at, row.recorded_at) for row in rows if row.lane is None)
        keys.append((*key, min(waiting_since, default=now)))
    params = {"now": now, "limit": max(MIN_HISTORY_PER_KEY, MAX_HISTORY // max(1, len(keys)))}
    found = tx.query_for_each(_READ_DELIVERED_MEMBERS, params, (_HISTORY_TYPES, keys), _FINAL_STATES)
    return _parse_rows(tx, [columns for *columns, _recency in found])


def _plan_key(plan: _Plan, rows: Sequence[_Row], settings: DelaySettings, *, is_complete: bool) -> None:
    """Add the decision for one debounce key to the plan. `is_complete` is False if more members exist."""
    by_id = {row.id: row for row in rows}
    decision = _decide(rows, settings.max_seconds, plan.now)
    if any(by_id[key].is_leased for key in (*decision.superseded, *decision.released, *decision.waiting)):
        for row in rows:
            is_due = row.priority == DELAYED and row.due_at and row.due_at <= plan.now
            if is_due and not row.is_leased and not row.withdrawal_reason:
                plan.keep_waiting(row, row.started_at, plan.now + IN_FLIGHT_DELAY)
        return
    if decision.superseded and not is_complete:
        # A newer event may follow, so the next call decides again.
        still_due = {key: (by_id[key].started_at, plan.now) for key in decision.released}
        decision = Decision(decision.superseded, {}, decision.waiting | still_due)
    plan.superseded += decision.superseded
    for key, (started_at, due_at) in decision.waiting.items():
        plan.keep_waiting(by_id[key], started_at, due_at)
    # All members share one ordering group, even if the endpoint is unordered.
    superseded_ids = set(decision.superseded)
    lanes = [row.lane for row in rows if row.state == PENDING and row.id not in superseded_ids]
    lanes += [get_lane(settings.ordering, by_id[key]) for key in decision.released]
    lane = next((lane for lane in lanes if lane is not None), f"{_OWN_LANE_PREFIX}{rows[0].debounce_key}")
    for key, due_at in decision.released.items():
        plan.release(by_id[key], lane, due_at)


def _write_changes(tx: Tx, changes: Sequence[_Change]) -> None:
    is_ordered = any(change.lane is not None for change in changes)
    first_position = reserve_positions(tx, len(changes)) if is_ordered else 0
    rows = sorted(
        (*change, 0 if change.lane is None else position)
        for position, change in enumerate(changes, first_position)
    )
    for start in range(0, len(rows), _ROWS_PER_STATEMENT):
        part = rows[start : start + _ROWS_PER_STATEMENT]
        values = tx.dialect.values_table(_CHANGE_TYPES, part)
        tx.execute(_APPLY_CHANGES, {"rows": values, "ids": [delivery_id for delivery_id, *_ in part]})
