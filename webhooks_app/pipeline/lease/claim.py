"""Step 2 of the path: claim what is due, in one short transaction that locks the endpoints' state rows.

In this order: lock the states, read the gates (a later statement, so that it sees what was committed before
the locks were had), select candidates, update them by id, set the next alarms. Do not merge the statements:
the gates would be read before the locks are held, and every limit exceeded.
"""

import time
from collections import Counter
from collections.abc import Collection, Mapping, Sequence
from datetime import datetime, timedelta
from typing import NamedTuple
from uuid import UUID

from ...conf import node_name
from ...core import stored
from ...core.breaker import begin_probe
from ...core.retry import with_span
from ...db.transactions import Tx, run_transaction
from ...destinations.kinds import batches_of
from ...destinations.policy import resolve
from ...ids import new_token
from ...models import EndpointState
from ...tenancy import UNKNOWN_RETENTION_DAYS, days_of, has_left, is_suspended
from ..admission import BATCH_IN_ALL, Gate, Owner, Room
from ..backoff import Backoff
from ..limits import Buckets, read_buckets, resolve_rate, save_buckets, shared_limits
from ..operational_events import write_audit
from ..scheduling import REST, live_claims, next_look
from ..states import EPOCH, States, lock_ringing, lock_states
from ..work import ClaimedDelivery, HealthChange, Lease, Unit
from .candidates import Candidates, find_candidates
from .choice import Choice, choose, depths
from .objects import AT_ONCE, beyond, fix_members, is_gathering

MARGIN = timedelta(seconds=15)
LOST_AT = 3
PARTNER_CHANGED = EndpointState.DisabledReason.PARTNER_CHANGED.value

_ENDPOINTS = """SELECT e.id, e.public_id, e.tenant_id, e.partner_id, t.partner_id, e.chosen_by_partner,
e.deleted_at IS NOT NULL, t.suspended_at IS NOT NULL OR p.suspended_at IS NOT NULL, e.ordering,
e.max_in_flight, e.revision, e.policy, e.policy_overrides, t.retention_days, e.rate_limit, e.url,
e.receipts IS TRUE FROM
webhooks_app_endpoint e LEFT JOIN webhooks_app_tenant t ON t.id = e.tenant_id
LEFT JOIN webhooks_app_partner p ON p.id = COALESCE(e.partner_id, t.partner_id) WHERE {ids}"""


class _EndpointRow(NamedTuple):
    id: int
    public_id: str
    tenant_id: str | None
    partner_id: str | None
    tenants_partner: str | None
    chosen_by: str | None
    deleted: bool
    suspended: bool
    ordering: str
    max_in_flight: int
    revision: int
    policy: str
    overrides: str
    retention_days: int | None
    rate: str | None
    url: str
    receipts: bool


class _Tenancy(NamedTuple):
    """What the TENANCY class, or else the Tenant table, reports about the owner of endpoints."""

    suspended: bool
    retention_days: int
    # Endpoints whose URL was chosen by a partner that the tenant has left.
    partner_changed: Collection[int]


_UNAVAILABLE = _Tenancy(suspended=True, retention_days=UNKNOWN_RETENTION_DAYS, partner_changed=())
_tenancy_lookups = Backoff[Owner]("the claiming of deliveries")


def read_gates(states: States, *, hold_on_error: bool = False) -> list[Gate]:
    """Return the gates of endpoints whose state rows are locked, in the order of the rows.

    Exceptions of the TENANCY class propagate, unless `hold_on_error` is set. The owner is then treated as
    suspended, so its deliveries wait without using attempts or their retry window.
    """
    if not states.rows:
        return []
    condition, values = states.tx.dialect.among("e.id", list(states.rows))
    states.tx.execute(_ENDPOINTS.format(ids=condition), values)
    by_owner: dict[Owner, list[_EndpointRow]] = {}
    for row in map(_EndpointRow._make, states.tx.rows()):
        by_owner.setdefault((row.tenant_id, row.partner_id), []).append(row)

    def look_up(owner: Owner) -> _Tenancy:
        rows = by_owner[owner]
        left = [row.id for row in rows if has_left(row.tenant_id, row.chosen_by, row.tenants_partner)]
        return _Tenancy(is_suspended(*owner), days_of(rows[0].tenant_id, rows[0].retention_days), left)

    if hold_on_error:
        tenancies = _tenancy_lookups.look_up(states.tx.alias, by_owner, look_up)
    else:
        tenancies = {owner: look_up(owner) for owner in by_owner}
    gates = {
        row.id: _gate(states.rows[row.id], row, tenancies.get(owner, _UNAVAILABLE), states.now)
        for owner, rows in by_owner.items()
        for row in rows
    }
    return [gates[key] for key in states.rows if key in gates]


def _gate(state: EndpointState, row: _EndpointRow, tenancy: _Tenancy, now: datetime) -> Gate:
    claims, live = state.claims or {}, live_claims(state, now)
    together, gathers = batches_of(row.url)
    return Gate(
        state=state,
        public_id=row.public_id,
        tenant_id=row.tenant_id,
        partner_id=row.partner_id,
        tenants_partner=row.tenants_partner,
        chosen_by_partner=row.chosen_by,
        deleted=bool(row.deleted),
        partner_changed=state.enabled and row.id in tenancy.partner_changed,
        suspended=bool(row.suspended) or tenancy.suspended,
        ordering=row.ordering,
        max_in_flight=row.max_in_flight,
        revision=row.revision,
        policy=resolve(row.policy, row.overrides),
        retention_days=tenancy.retention_days,
        in_flight=sum(count for _, count in live.values()),
        has_lapsed=len(live) < len(claims),
        wants_receipts=bool(row.receipts),
        together=together,
        gathers=gathers,
        rate=None if row.rate is None else resolve_rate(row.rate),
        shared=shared_limits(row.tenant_id, row.partner_id, row.url, unproven=state.is_unproven),
    )


def claim_deliveries(
    alias: str,
    room: Room,
    now: datetime,
    endpoint_ids: Collection[int] | None = None,
    *,
    since: datetime = EPOCH,
    most: int = BATCH_IN_ALL,
) -> Lease:
    """Claim due deliveries of endpoints whose alarm rings by `now`, at most so many endpoints.

    Args:
        alias: the delivery database.
        room: free senders of this process.
        endpoint_ids: look at these instead, whatever their rows say.
        since: no alarm is older.
    """

    def work(tx: Tx) -> Lease:
        if endpoint_ids is not None:
            states = lock_states(tx, endpoint_ids)
            for state in states.rows.values():
                state.due_at = state.next_at = EPOCH
            return claim_due(states, room, objects=len(endpoint_ids))
        return claim_due(lock_ringing(tx, since, now, most), room)

    return run_transaction(alias, work, durable=False)


def claim_due(states: States, room: Room, *, objects: int = AT_ONCE) -> Lease:
    """Claim due deliveries of endpoints whose state rows are locked, and set their next alarms.

    Only so many of those that make `objects` are looked at; the others go on ringing.
    """
    tx, now = states.tx, states.now
    # Pairs database time with the local monotonic clock, from which later times of the lease are computed.
    lease = Lease(token=new_token(), claimed_at=now, until=now, mark=time.monotonic())
    gates = read_gates(states, hold_on_error=True)
    if not gates:
        return lease
    lease.gates = {gate.endpoint_id: gate for gate in gates}
    for gate in gates:
        _note_hold(gate, now)
    lease.changes = _disable_left(tx, gates, now)
    turn = lease.token.int % 1000 / 1000  # random in [0, 1)
    sizes = depths(gates, now, room)
    later = beyond(objects, [lease.gates[key] for key in sizes], turn)
    for key in later:
        del sizes[key]
    found = find_candidates(tx, sizes, lease.gates, now)
    found.moved.update(later)
    buckets = read_buckets(tx, *_wanted(gates, found, sizes), now)
    choice = choose(found, [lease.gates[key] for key in sizes], buckets, room=room, now=now, turn=turn)
    save_buckets(tx, buckets.shared)
    lease.limits = frozenset(buckets.shared)
    lease.ended = tuple(found.ended)
    _write_claims(tx, lease, choice.units, now)
    _set_alarms(lease, sizes, found, choice, buckets=buckets)
    states.save()
    return lease


def _note_hold(gate: Gate, now: datetime) -> None:
    """Note since when a pause or suspension holds something back, and its span once it is over.

    So whoever begins or ends one notes nothing, and no delivery is touched.
    """
    state = gate.state
    if gate.held:
        state.held_from = state.held_from or now
    elif state.held_from is not None:
        state.held_spans = with_span(stored.spans(state.held_spans), state.held_from, now)
        state.held_from = None


def _disable_left(tx: Tx, gates: Sequence[Gate], now: datetime) -> tuple[HealthChange, ...]:
    """Disable the endpoints that have `left`: nobody may have told us that their tenants moved."""
    left = [gate.state for gate in gates if gate.partner_changed]
    for state in left:
        state.enabled, state.disabled_reason, state.disabled_at = False, PARTNER_CHANGED, now
        state.generation += 1
    changes = tuple(HealthChange("webhook.disabled", state.endpoint_id, PARTNER_CHANGED) for state in left)
    if changes:
        write_audit(tx, changes, now)
    return changes


def _wanted(
    gates: Sequence[Gate], found: Candidates, sizes: Mapping[int, int]
) -> tuple[list[Gate], dict[int, int]]:
    """Return the gates whose rate limits matter, and for how many requests each has deliveries."""
    open_ = [gate for gate in gates if gate.enabled and gate.endpoint_id in sizes]
    counts = {gate.endpoint_id: found.count(gate.endpoint_id) for gate in open_ if gate.gathers is None}
    return open_, {gate.endpoint_id: counts.get(gate.endpoint_id) or 1 for gate in open_}


def _write_claims(tx: Tx, lease: Lease, units: Sequence[Unit], now: datetime) -> None:
    """Write the claim of the chosen units into their rows, and fill in the lease."""
    units = [
        unit if lease.gates[unit[0].endpoint_id].gathers is None else fix_members(tx, unit, lease.token)
        for unit in units
    ]
    longest = max((lease.gates[unit[0].endpoint_id].policy.total_timeout for unit in units), default=0.0)
    lease.until = now + MARGIN + timedelta(seconds=longest)
    _mark(
        tx,
        [delivery for unit in units for delivery in unit if not delivery.is_ping],
        token=lease.token,
        until=lease.until,
        now=now,
    )
    lease.lost = tuple(each for unit in units if unit[0].lapses >= LOST_AT for each in unit)
    for delivery in lease.lost:
        delivery.trigger = "schedule"  # nothing is sent, so it probes nobody; and it must not go on for ever
    lease.units = tuple(unit for unit in units if unit[0].lapses < LOST_AT)
    for unit in lease.units:
        state, rule = lease.gates[unit[0].endpoint_id].state, lease.gates[unit[0].endpoint_id].policy.breaker
        if unit[0].trigger == "probe" and rule is not None and state.probe_token != lease.token:
            # Only the outcome that holds the token moves the breaker; one that never reports lapses.
            state.circuit = begin_probe(rule, state.circuit, now)
            state.probe_token, state.probe_until = lease.token, lease.until
        if any(delivery.lane is not None for delivery in unit):
            state.owner, state.owner_until = node_name(), lease.until


def _mark(
    tx: Tx, deliveries: Sequence[ClaimedDelivery], *, token: UUID, until: datetime, now: datetime
) -> None:
    """Claim the deliveries: nobody else may until `until`."""
    if not deliveries:
        return
    condition, ids = tx.dialect.among("id", sorted(delivery.id for delivery in deliveries))
    tx.execute(
        f"""UPDATE webhooks_app_delivery SET
        lapses = lapses + CASE WHEN lease_token IS NULL THEN 0 ELSE 1 END,
        lease_token = %s, lease_until = %s, due_at = COALESCE(due_at, %s) WHERE {condition}""",
        [tx.dialect.uuid(token), tx.dialect.time(until), tx.dialect.time(now), *ids],
    )


def _set_alarms(
    lease: Lease, sizes: Mapping[int, int], found: Candidates, choice: Choice, *, buckets: Buckets
) -> None:
    """Note in the state rows what was taken and what is left, and when to look again."""
    now, taken = lease.claimed_at, {delivery.id for delivery in (*lease.deliveries, *lease.lost)}
    counts = Counter(unit[0].endpoint_id for unit in choice.units)
    for key, gate in lease.gates.items():
        state = gate.state
        if key in sizes:
            state.due_at = found.next_due(key, taken)
            live = live_claims(state, now)
            if counts[key]:
                live[lease.token.hex] = (lease.until.timestamp(), counts[key])
            state.claims = live
        elif is_gathering(gate, now):
            continue
        if key in buckets.own and buckets.own[key].taken:
            state.tokens, state.tokens_at = (
                buckets.own[key].tokens - buckets.own[key].taken,
                buckets.own[key].at,
            )
        state.next_at = next_look(gate, now)
        if state.next_at is not None and state.next_at <= now:
            if key in choice.waits:  # for a token, or beside live work
                state.next_at = now + timedelta(seconds=choice.waits[key])
            elif not counts[key] and key not in found.moved:  # or this worker would look again and again
                state.next_at = now + REST
            else:
                lease.more = True
