"""The deliveries that a lease may claim: found by their endpoints; what can no longer be sent ends.

What is read tells the next alarm as well: the first few by their moments, whether these have come or not.
"""

from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from collections.abc import Set as AbstractSet
from dataclasses import dataclass, field, replace
from datetime import UTC, datetime, timedelta
from itertools import chain
from math import ceil
from typing import Any
from uuid import UUID

from ...core.decide import end_before_attempt
from ...core.states import DEAD_LETTERED, EXHAUSTED, EXPIRED
from ...db.dialect import Dialect, literal
from ...db.transactions import Tx
from ..admission import Gate
from ..ending import end_unsent
from ..ordering import CHAIN, STRICT, Lane, Row, park, read_heads
from ..states import EPOCH
from ..work import ClaimedDelivery, Ended, Unit

ENDS_AT_ONCE = 500
DAY = 86_400.0
ORDERED = 3

_COLUMNS = """id, endpoint_id, event_id, attempts, step, deferrals, lapses, {occurred}, {created}, {started},
{expires}, lease_token IS NOT NULL, lane, priority, {due_at}, dead_letter, batch"""
_FREE = "state = 'pending' AND (lease_until IS NULL OR lease_until < %s)"

_LATERAL = """SELECT d.* FROM unnest(%s::bigint[], %s::timestamptz[], %s::int[]) AS q(endpoint, since, n)
CROSS JOIN (VALUES (0), (1), (2), (3)) AS p(priority) CROSS JOIN LATERAL (
SELECT {columns} FROM webhooks_app_delivery
WHERE endpoint_id = q.endpoint AND priority = p.priority AND due_at >= q.since AND {free}
ORDER BY due_at, id LIMIT q.n) d"""

_ONE = """SELECT {columns} FROM webhooks_app_delivery
WHERE endpoint_id = %s AND priority = %s AND due_at >= %s AND {free} ORDER BY due_at, id LIMIT %s"""

_MEMBERS = """SELECT {columns}, COALESCE(due_at > %s OR lease_until >= %s, FALSE) FROM webhooks_app_delivery
WHERE endpoint_id = %s AND batch = %s AND state = 'pending' ORDER BY position, id"""

_IN_TURN = """SELECT {columns}, turn FROM webhooks_app_delivery WHERE endpoint_id = %s AND priority = %s
AND turn > %s AND due_at <= %s AND {free} ORDER BY turn, due_at, id LIMIT %s"""
# Whose turn it was last, by endpoint and priority; any value is right.
_turns: dict[tuple[int, int], int] = {}


# A delivery that is too late for another attempt, and the state and error with which it ends.
_Late = tuple[ClaimedDelivery, tuple[str, str]]


@dataclass(slots=True)
class Candidates:
    """Candidates per endpoint and priority, and the deliveries that were too late and are ended now.

    `moments` are those that free deliveries wait for, due or not; what else an endpoint may have is due no
    earlier than its `bounds`. `waiting` are endpoints whose lane is being sent by somebody; `moved` are those
    to look at again at once, as where something was ended or parked, so that others may come to light.
    """

    by_endpoint: dict[int, list[list[Unit]]] = field(default_factory=dict)
    ended: list[Ended] = field(default_factory=list)
    waiting: set[int] = field(default_factory=set)
    moved: set[int] = field(default_factory=set)
    moments: dict[int, dict[int, float]] = field(default_factory=dict)
    bounds: dict[int, float] = field(default_factory=dict)

    def add(self, unit: Unit, priority: int) -> None:
        """Note a candidate."""
        queues = self.by_endpoint.setdefault(unit[0].endpoint_id, [[], [], [], []])
        queues[priority].append(unit)

    def count(self, endpoint_id: int) -> int:
        """Return how many deliveries of an endpoint are candidates."""
        return sum(len(unit) for units in self.by_endpoint.get(endpoint_id, ()) for unit in units)

    def bound(self, endpoint_id: int, seconds: float) -> None:
        """Note that an endpoint may have more that is due at a moment."""
        self.bounds[endpoint_id] = min(seconds, self.bounds.get(endpoint_id, seconds))

    def forget(self, keys: AbstractSet[int]) -> None:
        """Note that these deliveries wait for no moment any more."""
        for moments in self.moments.values():
            for key in keys & moments.keys():
                del moments[key]

    def next_due(self, endpoint_id: int, taken: AbstractSet[int]) -> datetime | None:
        """Return a moment before which nothing else is due, given the keys of what is taken now."""
        left = [at for key, at in self.moments.get(endpoint_id, {}).items() if key not in taken]
        first = min(
            chain(left, [self.bounds[endpoint_id]] if endpoint_id in self.bounds else ()), default=None
        )
        # Seconds as floating point are exact to less than a microsecond.
        return None if first is None else datetime.fromtimestamp(first, UTC) - timedelta(microseconds=1)


def find_candidates(tx: Tx, sizes: Mapping[int, int], gates: Mapping[int, Gate], now: datetime) -> Candidates:
    """Read deliveries, at most `sizes[endpoint]` of each priority, oldest first; end those that are too late.

    That is all that is due at disabled and deleted endpoints.
    """
    found, late, lanes = Candidates(), list[_Late](), dict[Lane, None]()
    seconds = now.timestamp()
    read: dict[tuple[int, int], int] = {}
    rows = list(_rows(tx, sizes, gates, now)) if sizes else []
    for row in chain(_shared(tx, rows, sizes, gates, now=now), rows):
        delivery, place = _job(row, gates[row[1]]), (row[1], row[13])
        if delivery.id in found.moments.get(delivery.endpoint_id, ()):
            continue
        read[place] = read.get(place, 0) + 1
        if read[place] > sizes[delivery.endpoint_id]:
            found.bound(delivery.endpoint_id, row[14])
            continue
        found.moments.setdefault(delivery.endpoint_id, {})[delivery.id] = row[14]
        if row[14] > seconds:
            continue
        if row[13] == ORDERED and gates[delivery.endpoint_id].enabled:
            lanes[delivery.endpoint_id, delivery.lane or STRICT] = None
        elif end := _end_of(delivery, gates[delivery.endpoint_id], seconds):
            late.append((delivery, end))
        else:
            found.add((delivery,), row[13])
    if lanes:
        _add_chains(tx, found, list(lanes), gates, now=now, late=late)
    for key in [key for key in found.by_endpoint if gates[key].gathers is not None]:
        _repeat_together(tx, found, gates[key], now)
    if late:
        _end(tx, found, late, now)
    return found


def _repeat_together(tx: Tx, found: Candidates, gate: Gate, now: datetime) -> None:
    """Where something is due that was in an object before, let nothing else be a candidate than all of that.

    Its answer may have been lost: written with others, the events would be in two objects.
    """
    heads = [unit[0] for units in found.by_endpoint[gate.endpoint_id] for unit in units if unit[0].batch]
    if not heads:
        return
    oldest, moment = min(heads, key=lambda each: (each.due or 0.0, each.id)), tx.dialect.time(now)
    tx.execute(
        _MEMBERS.format(columns=_columns(tx.dialect)), [moment, moment, gate.endpoint_id, oldest.batch]
    )
    members, blocked = list[ClaimedDelivery](), set[str | None]()
    for row in tx.rows():
        delivery, must_wait = _job(row, gate), row[-1]
        if must_wait and delivery.lane is not None:
            blocked.add(delivery.lane)
        elif not (must_wait or delivery.lane in blocked or _end_of(delivery, gate, now.timestamp())):
            members.append(delivery)
    del found.by_endpoint[gate.endpoint_id]
    if members:
        found.add(tuple(members), oldest.priority)
    found.bound(gate.endpoint_id, now.timestamp())


def _end_of(delivery: ClaimedDelivery, gate: Gate, now: float) -> tuple[str, str] | None:
    """Return the state and error with which a due delivery ends when no attempt can be made; else None."""
    if not gate.enabled:
        return DEAD_LETTERED, "endpoint_deleted" if gate.deleted else "endpoint_disabled"
    if gate.wants_receipts and delivery.step > len(gate.policy.waits):
        return EXHAUSTED, ""  # the last attempt has waited for its receipt in vain
    state = end_before_attempt(
        gate.policy,
        started=delivery.started,
        held=delivery.held,
        expires=delivery.expires,
        replay_until=delivery.occurred + gate.retention_days * DAY,
        now=now,
    )
    # An empty error keeps the delivery's last one.
    return None if state is None else (state, "event_unavailable" if state == EXPIRED else "")


def _add_chains(
    tx: Tx,
    found: Candidates,
    lanes: Sequence[Lane],
    gates: Mapping[int, Gate],
    *,
    now: datetime,
    late: list[_Late],
) -> None:
    blocked: dict[Lane, Row] = {}
    for lane, rows in _heads(tx, lanes, gates, now):
        chain, blocker = _chain(rows, gates[lane[0]], now.timestamp(), late=late)
        if chain:
            found.add(chain, ORDERED)
        elif blocker is not None:
            blocked[lane] = blocker
            if blocker.is_leased:
                found.waiting.add(lane[0])
    parked, more = park(tx, blocked, now)
    found.forget(parked)
    for endpoint_id in more:
        found.bound(endpoint_id, now.timestamp())
    found.moved |= {endpoint_id for endpoint_id, _ in blocked} if parked else set()


def _heads(
    tx: Tx, lanes: Sequence[Lane], gates: Mapping[int, Gate], now: datetime
) -> Iterator[tuple[Lane, list[Row]]]:
    """Yield the oldest rows of each lane: a chain of them, or enough for its lanes to fill an object."""
    counts, by_depth = Counter(key for key, _ in lanes), dict[int, list[Lane]]()
    for lane in lanes:
        gate = gates[lane[0]]
        depth = CHAIN if gate.gathers is None else max(CHAIN, ceil(gate.together / counts[lane[0]]))
        by_depth.setdefault(depth, []).append(lane)
    for depth, some in by_depth.items():
        yield from read_heads(tx, some, _columns(tx.dialect), now, most=depth).items()


def _chain(rows: Sequence[Row], gate: Gate, now: float, *, late: list[_Late]) -> tuple[Unit, Row | None]:
    """Return what may go of a lane now, one after another, and the row that the rest waits for."""
    chain: list[ClaimedDelivery] = []
    for row in rows:
        if row.is_later or row.is_leased:
            return tuple(chain), row
        delivery = _job(row.columns, gate)
        if end := _end_of(delivery, gate, now):
            late.append((delivery, end))
        else:
            chain.append(delivery)
            if gate.wants_receipts:  # the next one waits until the receiver has signed for this one
                break
    return tuple(chain), None


def _columns(dialect: Dialect) -> str:
    return _COLUMNS.format(
        occurred=dialect.epoch("occurred_at"),
        created=dialect.epoch("created_at"),
        started=dialect.epoch("COALESCE(started_at, created_at)"),
        expires=dialect.epoch("expires_at"),
        due_at=dialect.epoch("due_at"),
    )


def _rows(
    tx: Tx, sizes: Mapping[int, int], gates: Mapping[int, Gate], now: datetime
) -> Iterator[tuple[Any, ...]]:
    """Yield the first free deliveries of each priority, due or not, and one more."""
    columns, time = _columns(tx.dialect), tx.dialect.time
    # What a worker that died had claimed is due since earlier than anything else.
    since = {key: EPOCH if gates[key].has_lapsed else gates[key].state.due_at or now for key in sizes}
    if tx.dialect.at_once:
        asked = (
            literal("bigint", sizes),
            literal("timestamptz", since.values()),
            literal("int", [size + 1 for size in sizes.values()]),
        )
        tx.execute(_LATERAL.format(columns=columns, free=_FREE), [*asked, now])
        yield from tx.rows()
        return
    for key, size in sizes.items():
        for priority in (0, 1, 2, ORDERED):
            values = [key, priority, time(since[key]), time(now), size + 1]
            tx.execute(_ONE.format(columns=columns, free=_FREE), values)
            yield from tx.rows()


def _shared(
    tx: Tx, rows: Sequence[Any], sizes: Mapping[int, int], gates: Mapping[int, Gate], *, now: datetime
) -> Iterator[tuple[Any, ...]]:
    """Yield rows to look at before these, at endpoints that tenants share and where more is due than can go.

    Else a flood of one tenant would delay all others'.
    """
    shared, seconds = {key for key in sizes if gates[key].is_shared}, now.timestamp()
    due = Counter((row[1], row[13]) for row in rows if row[1] in shared and row[14] <= seconds)
    for place, count in due.items():
        # Of those that only a probe may leave for, one is wanted.
        size = 1 if gates[place[0]].admission(now) == "probe" else sizes[place[0]]
        if count > size:
            yield from _in_turn(tx, place, size, now)


def _in_turn(tx: Tx, place: tuple[int, int], size: int, now: datetime) -> list[tuple[Any, ...]]:
    """Read due deliveries of the tenants whose turn it is; after each round the oldest go first once."""
    if place not in _turns:
        _turns[place] = -1
        return []
    moment = tx.dialect.time(now)
    statement = _IN_TURN.format(columns=_columns(tx.dialect), free=_FREE)
    tx.execute(statement, [*place, _turns.pop(place), moment, moment, size])
    rows = tx.rows()
    if len(rows) == size:
        _turns[place] = rows[-1][-1]
    return rows


def _job(row: tuple[Any, ...], gate: Gate) -> ClaimedDelivery:
    return ClaimedDelivery(
        id=row[0],
        endpoint_id=row[1],
        event_id=row[2],
        attempts=row[3],
        step=row[4],
        deferrals=row[5],
        # A token that is still there belongs to a worker that never came back.
        lapses=row[6] + bool(row[11]),
        occurred=row[7],
        created=row[8],
        started=row[9],
        expires=row[10],
        generation=gate.state.generation,
        priority=row[13],
        lane=row[12],
        held=gate.held_since(row[9]),
        due=row[14],
        dead_letter=row[15],
        batch=row[16],
    )


def _end(tx: Tx, found: Candidates, late: Sequence[_Late], now: datetime) -> None:
    """End deliveries without a request. What waited behind them in their lanes is due now."""
    groups: dict[tuple[str, str], list[int]] = {}
    lanes = set()
    for delivery, end in late:
        groups.setdefault(end, []).append(delivery.id)
        if delivery.lane is not None:
            lanes.add((delivery.endpoint_id, delivery.lane))
            found.bound(delivery.endpoint_id, now.timestamp())
    if waited := [key for (state, _), ids in groups.items() if state == EXHAUSTED for key in ids]:
        condition, values = tx.dialect.among("delivery_id", waited)
        tx.execute(
            f"""UPDATE webhooks_app_attempt SET status = 'dead'
            WHERE {condition} AND status = 'awaiting_receipt'""",
            values,
        )
    for (state, error), ids in groups.items():
        most = ENDS_AT_ONCE // max(1, len(lanes)) if state == DEAD_LETTERED else 1
        ended, letters_for = end_unsent(tx, ids, now, state=state, error=error, at_once=most)
        found.ended += ended
        found.moved |= letters_for
        for key in letters_for:
            found.bound(key, now.timestamp())
    found.forget({delivery.id for delivery, _ in late})
    found.moved |= {delivery.endpoint_id for delivery, _ in late}


def claim_one(
    tx: Tx, delivery_id: int, gate: Gate, *, token: UUID, until: datetime, now: datetime
) -> ClaimedDelivery | None:
    """Claim one delivery, open or ended, for an attempt beside its schedule; None while it is being sent.

    Only an open one comes due: its claim could lapse.
    """
    time = tx.dialect.time
    tx.execute(
        f"""SELECT {_columns(tx.dialect)}, state FROM webhooks_app_delivery
        WHERE id = %s AND endpoint_id = %s AND (lease_until IS NULL OR lease_until < %s)""",
        [delivery_id, gate.endpoint_id, time(now)],
    )
    row = tx.row()
    if row is None:
        return None
    tx.execute(
        """UPDATE webhooks_app_delivery SET lease_token = %s, lease_until = %s,
        due_at = CASE WHEN state = 'pending' THEN COALESCE(due_at, %s) END WHERE id = %s""",
        [tx.dialect.uuid(token), time(until), time(now), delivery_id],
    )
    return replace(_job(row, gate), trigger="manual", state=row[17])
