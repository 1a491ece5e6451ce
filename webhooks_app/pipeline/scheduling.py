"""Alarms: `next_at` of a state row is the next moment at which a lease at its endpoint is worth while.

An alarm may be early, which costs a look in vain. It must never be late: workers look only where one has
rung, and a missing alarm has to wait for the tick. The row says all that it follows from. `due_at`: no
delivery that is free is due before that. `claims`: what is in flight, and until when, should its worker die.
"""

from collections.abc import Collection
from datetime import UTC, datetime, timedelta
from uuid import UUID

from ..db.transactions import Tx
from ..models import EndpointState
from .admission import Gate

# Lifting a suspension sets no alarm, so suspended endpoints are looked at this often.
SUSPENDED = timedelta(seconds=5)
# Until the next look where deliveries are due but none could be claimed.
REST = timedelta(seconds=0.1)

# By a claim's token: until when it holds, in seconds since 1970, and how many requests are in flight.
Claims = dict[str, tuple[float, int]]


def live_claims(state: EndpointState, now: datetime) -> Claims:
    """Return the claims that have not lapsed; the others stay until a lease has looked for what they held."""
    seconds = now.timestamp()
    return {token: claim for token, claim in (state.claims or {}).items() if claim[0] >= seconds}


def end_claim(state: EndpointState, token: UUID, count: int) -> None:
    """Note that so many requests of a claim have ended."""
    claims = dict(state.claims or {})
    until, open_ = claims.pop(token.hex, (0.0, 0))
    state.claims = {**claims, token.hex: (until, open_ - count)} if open_ > count else claims


def next_look(gate: Gate, now: datetime) -> datetime | None:
    """Return when a lease is worth while, by what the locked row says; None: not before a change."""
    state = gate.state
    claims = (state.claims or {}).values()
    lapse = min((datetime.fromtimestamp(until, UTC) for until, _ in claims), default=None)
    due_at = None if state.due_at is None else max(state.due_at, now)
    first = min((each for each in (due_at, lapse) if each is not None), default=None)
    if not gate.enabled:
        return first
    if state.paused_at is not None:
        return None
    if gate.suspended:
        return first and now + SUSPENDED
    opens = gate.opens_at(now)
    if state.breaker != EndpointState.Breaker.CLOSED and gate.admission(now) != "all":
        return opens  # though nothing may be due: then it is pinged
    if due_at is None or sum(count for _, count in claims) >= gate.places:
        return lapse  # a record that frees a place comes before that, and sets the alarm anew
    at = max(due_at, opens)
    return at if lapse is None else min(at, lapse)


_RING = """WITH held AS MATERIALIZED (SELECT endpoint_id, due_at IS NULL OR due_at > %s AS idle
FROM webhooks_app_endpointstate WHERE {ids} ORDER BY endpoint_id {lock}),
rung AS (UPDATE webhooks_app_endpointstate s SET due_at = %s, next_at = %s FROM held
WHERE held.idle AND s.endpoint_id = held.endpoint_id) SELECT endpoint_id FROM held"""


def ring(tx: Tx, endpoint_ids: Collection[int], now: datetime) -> set[int]:
    """Set the alarms of these endpoints to `now`; call it before writing the deliveries that become due.

    An endpoint that had something due already keeps its alarm. The rows stay locked until the commit, so that
    a lease at the same time cannot write "nothing is due" afterwards. With `tx.skip` locked rows are left.

    Returns:
        The endpoints whose row somebody else has locked: try them again.
    """
    if not endpoint_ids:
        return set()
    moment = tx.dialect.time(now)
    condition, ids = tx.dialect.among("endpoint_id", sorted(endpoint_ids))
    if tx.dialect.at_once:
        tx.execute(_RING.format(ids=condition, lock=tx.lock), [moment, *ids, moment, moment])
        return set(endpoint_ids) - {row[0] for row in tx.rows()} if tx.skip else set()
    tx.execute(
        f"""UPDATE webhooks_app_endpointstate SET due_at = %s, next_at = %s
        WHERE {condition} AND (due_at IS NULL OR due_at > %s)""",
        [moment, moment, *ids, moment],
    )
    return set()
