"""Step 1 of the path: one transaction turns outbox entries into Event rows and Deliveries.

One at a time per outbox database. A batch ends at 500 events or 5,000 deliveries; an event that does not fit
is cut by endpoint key and goes on with the next batch.
"""

import math
import time
from collections import Counter
from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass, field, replace
from datetime import datetime
from functools import partial
from itertools import chain

from ...conf import current
from ...db import transactions
from ...db.locks import fan_out_lock, try_lock
from ...db.transactions import Tx, is_passing, reading, run_transaction
from .. import listeners, tracing
from ..backoff import look_up_partners
from ..deduplication import rename_collisions
from ..quotas import ROW, charge_deliveries, key_of, read_left
from ..scheduling import ring
from ..states import States, lock_states
from ..work import Lease
from .entries import MAX_EVENTS, Entry, Turn, mark_dispatched, read_entry, read_turn, remove, set_aside
from .faults import blame, partner_lookups, passes, postponed_tenants, sift
from .match import MAX_DELIVERIES, Item, Plan, Planned, Subscribers, in_turn, plan, read_subscribers
from .subjects import number_subjects
from .write import Known, read_known, read_unfanned, write_deliveries, write_events

OWN_EVENTS = "own events"
# A batch with at most this many new deliveries claims them in the same transaction, which saves a commit.
CLAIMED_AT_ONCE = 20


# By outbox database, the tenant after which the next batch starts. Only a hint for fairness.
_after: dict[str, str | None] = {}

# Claims deliveries of endpoints whose state rows are locked.
Claim = Callable[[States], Lease]


@dataclass(slots=True)
class FanOutResult:
    """What one transaction of fan-out did. `locked` is False when somebody else is at it.

    `postponed` are the tenants whose partner could not be looked up. `after` is where
    the next batch of this outbox starts, see `Turn`. `repeated` are entries whose event had been there and
    has lost its payload since. `lease`: what was claimed with it. `unrung`: endpoints
    that got deliveries while somebody kept their state rows locked; their alarms are still to be set.
    `planned`: the events, with their endpoints.
    """

    locked: bool = True
    events: int = 0
    postponed: set[str | None] = field(default_factory=set)
    endpoint_ids: set[int] = field(default_factory=set)
    more: bool = False
    after: str | None = None
    dispatched: list[int] = field(default_factory=list)
    repeated: list[int] = field(default_factory=list)
    aside: list[Entry] = field(default_factory=list)
    now: datetime | None = None
    lease: Lease | None = None
    unrung: set[int] = field(default_factory=set)
    planned: Sequence[Planned] = ()

    def add(self, other: "FanOutResult") -> None:
        """Count what another transaction did."""
        self.events += other.events
        self.endpoint_ids |= other.endpoint_ids
        self.postponed |= other.postponed
        self.unrung |= other.unrung
        self.locked = self.locked and other.locked
        self.now = other.now or self.now


def fan_out_batch(alias: str, outbox_alias: str, claim: Claim | None = None) -> FanOutResult:
    """Fan out the next batch of one outbox database into the delivery database `alias`.

    An entry that raises is tried alone, counted, and set aside after three failures; the others go on. With
    `claim` the deliveries of a small batch are claimed in the same transaction.
    """
    try:
        batch = _batch(alias, outbox_alias, claim=claim)
    except Exception as error:  # whatever one entry raises must not stop the others
        batch = _one_by_one(alias, outbox_alias, error)
    if batch.locked:
        _after[outbox_alias] = batch.after
    return batch


def fan_out_own(alias: str) -> FanOutResult:
    """Fan out the next batch of events that the sender made itself; who gets them pays for the deliveries."""
    counts: Counter[int] = Counter()
    batch = run_transaction(alias, lambda tx: _fan_out_own(tx, counts), durable=False, skip_locked=True)
    if counts and batch.now:
        # After the commit: whoever has a quota locked is not to hold up the state rows of others.
        now = batch.now
        run_transaction(alias, lambda tx: charge_deliveries(tx, counts, now), durable=False, skip_locked=True)
    return batch


def _fan_out_own(tx: Tx, counts: Counter[int]) -> FanOutResult:
    counts.clear()
    now = try_lock(tx, fan_out_lock(OWN_EVENTS))
    if now is None:
        return FanOutResult(locked=False)
    # Nobody has paid for them. There may be one for each failed delivery, so these need room in the quotas of
    # their receivers; the others are few, go first and cost nothing.
    if few := read_unfanned(tx, MAX_EVENTS, given_up=False):
        _, batch = _write(tx, "", few, now)
        batch.more = True
        return batch
    items = read_unfanned(tx, MAX_EVENTS, given_up=True)
    if not items:
        return FanOutResult()
    planned, batch = _write(tx, "", items, now, needs_room=True)
    counts.update(chain.from_iterable(each.endpoint_ids for each in planned.events))
    return batch


def _one_by_one(alias: str, outbox_alias: str, error: Exception) -> FanOutResult:
    is_passing(outbox_alias, error)  # dials anew if that connection is what was lost
    with reading(outbox_alias) as outbox:
        turn = read_turn(outbox, MAX_EVENTS, _after.get(outbox_alias), skip=postponed_tenants())
    if not turn.entries:
        raise error
    # Whatever comes of it, the next batch starts elsewhere.
    _after[outbox_alias] = turn.after
    done = FanOutResult(more=turn.more, after=turn.after)
    faults = sift(turn.entries, lambda entry: _alone(alias, outbox_alias, entry, done))
    blame(outbox_alias, faults, lambda entry: _passes(alias, outbox_alias, entry))
    return done


def _alone(alias: str, outbox_alias: str, entry: Entry, done: FanOutResult) -> bool:
    """Fan out one entry to its end, before its owner's next; return whether nobody else is at it."""
    if entry.tenant_id in done.postponed:  # It must not overtake the tenant's earlier entries.
        return True
    while True:
        single = _batch(alias, outbox_alias, only=entry.id)
        done.add(single)
        if not single.more:
            return single.locked


def _passes(alias: str, outbox_alias: str, entry: Entry) -> bool:
    def attempt(tx: Tx, bare: Entry) -> None:
        items, _, _ = _items(tx, outbox_alias, [bare], _partners(tx, outbox_alias, [bare]))
        _write(tx, outbox_alias, items, transactions.db_now(alias))

    return passes(alias, entry, attempt)


def _batch(
    alias: str, outbox_alias: str, *, only: int | None = None, claim: Claim | None = None
) -> FanOutResult:
    same, began = alias == outbox_alias, time.time_ns()
    # The commit may lag only where entries and deliveries share it: across databases it must be on disk
    # before the other one says `dispatched`.
    batch = run_transaction(
        alias, lambda tx: _fan_out(tx, outbox_alias, only, claim), durable=not same, skip_locked=True
    )
    if batch.dispatched and batch.now and not same:
        now, ids = batch.now, batch.dispatched
        run_transaction(outbox_alias, lambda tx: mark_dispatched(tx, ids, now))
    if batch.repeated:
        run_transaction(outbox_alias, lambda tx: remove(tx, batch.repeated))
    listeners.tell(outbox_alias, batch.planned)
    if current().TRACING:
        _trace(batch.planned, began)
    # After the commit: whoever listens is not to hold up the fan-out, nor hear of what is undone.
    for entry in batch.aside:
        set_aside(outbox_alias, entry, transactions.db_now(outbox_alias))
    return batch


def _trace(events: Sequence[Planned], began: int) -> None:
    for each in events:
        if each.item.entry is not None:
            tracing.fanned_out(each.item.entry, deliveries=len(each.endpoint_ids), began=began)


def _fan_out(tx: Tx, outbox_alias: str, only: int | None, claim: Claim | None) -> FanOutResult:
    now = try_lock(tx, fan_out_lock(outbox_alias))
    if now is None:
        return FanOutResult(locked=False)
    turn = _read(tx, outbox_alias, only)
    if not turn.entries:
        return FanOutResult()
    partners = _partners(tx, outbox_alias, turn.entries)
    items, finished, aside = _items(tx, outbox_alias, turn.entries, partners)
    repeated = [entry.id for entry, known in aside if not known.has_payload]
    if tx.alias == outbox_alias:
        mark_dispatched(tx, finished, now)
    planned, batch = Plan(), FanOutResult()
    if items:
        planned, batch = _write(tx, outbox_alias, in_turn(items, turn.tenants), now, claim=claim)
    batch.more = planned.cut or turn.more
    batch.after, batch.now, batch.repeated = _next(turn, items, planned), now, repeated
    batch.aside = [entry for entry, known in aside if known.has_payload]
    batch.dispatched += finished
    batch.postponed = set(turn.tenants) - partners.keys()
    return batch


def _read(tx: Tx, outbox_alias: str, only: int | None) -> Turn:
    if tx.alias == outbox_alias:
        return _entries(tx, only, partners=True)
    with reading(outbox_alias) as outbox:
        return _entries(outbox, only)


def _entries(outbox: Tx, only: int | None, *, partners: bool = False) -> Turn:
    if only is None:
        return read_turn(
            outbox, MAX_EVENTS, _after.get(outbox.alias), partners=partners, skip=postponed_tenants()
        )
    entries = read_entry(outbox, only, partners=partners)
    return Turn(entries, [entry.tenant_id for entry in entries])


def _items(
    tx: Tx, outbox_alias: str, entries: Sequence[Entry], partners: Mapping[str | None, str | None]
) -> tuple[list[Item], list[int], list[tuple[Entry, Known]]]:
    """Return what is to be fanned out, the entries that had been before, and those whose id is taken."""
    known = read_known(tx, [entry.event_id for entry in entries])
    holders = {event_id: (row.outbox_alias, row.outbox_id) for event_id, row in known.items()}
    taken = [each.id for each in entries if holders.get(each.event_id) not in (None, (outbox_alias, each.id))]
    if taken and (renamed := rename_collisions(tx, outbox_alias, taken)):
        entries = [replace(each, event_id=renamed.get(each.id, each.event_id)) for each in entries]
        return _items(tx, outbox_alias, entries, partners)
    items, finished = [], []
    aside: list[tuple[Entry, Known]] = []
    for entry in entries:
        row = known.get(entry.event_id)
        if row is not None and (row.outbox_alias, row.outbox_id) != (outbox_alias, entry.id):
            aside.append((entry, row))
        elif row is not None and row.finished:
            finished.append(entry.id)
        elif entry.tenant_id in partners:
            partner = partners[entry.tenant_id]
            items.append(Item.of(entry, partner, row.key if row else None, row.after if row else 0))
    return items, finished, aside


def _partners(tx: Tx, outbox_alias: str, entries: Sequence[Entry]) -> dict[str | None, str | None]:
    """Return the partner, or None, of each tenant. A tenant is omitted if its lookup fails."""
    if tx.alias == outbox_alias and current().TENANCY is None:
        return {entry.tenant_id: entry.partner_id for entry in entries}
    tenants = {entry.tenant_id for entry in entries if entry.tenant_id is not None}
    return dict([(None, None), *look_up_partners(tx, tenants, partner_lookups).items()])


def _write(
    tx: Tx,
    outbox_alias: str,
    items: Sequence[Item],
    now: datetime,
    *,
    claim: Claim | None = None,
    needs_room: bool = False,
) -> tuple[Plan, FanOutResult]:
    """Match these items, which come in their turn, and write what they make in the order of the outbox."""
    subscribers = _subscribers(tx, outbox_alias, items, now, needs_room=needs_room)
    planned = plan(items, subscribers)
    events = sorted(planned.events, key=lambda each: each.item.entry.id if each.item.entry else 0)
    events = number_subjects(tx, outbox_alias, events)
    keys = write_events(tx, outbox_alias, events, now)
    done = FanOutResult(events=len(events), planned=events, now=now)
    done.dispatched = [each.item.entry.id for each in events if each.finished and each.item.entry]
    if tx.alias == outbox_alias:
        mark_dispatched(tx, done.dispatched, now)
    # Those whose tenant has left the partner that chose their place get nothing: the lease disables them.
    left = subscribers.left(item.facts for item in items)
    done.endpoint_ids = {*chain.from_iterable(each.endpoint_ids for each in events), *left}
    write = partial(write_deliveries, tx, events, keys, subscribers, now=now)
    if claim and not tx.skip and not left and 0 < planned.deliveries <= CLAIMED_AT_ONCE:
        states = lock_states(tx, done.endpoint_ids)
        write()
        for state in states.rows.values():
            state.due_at = now if state.due_at is None else min(state.due_at, now)
        done.lease = claim(states)
    else:
        # The locks come last, for everybody who sends there wants them. Only the counter of positions, which
        # ordered deliveries need, comes later: a replay has the lock of a state row when it asks for that.
        is_ordered = not subscribers.orderings.keys().isdisjoint(done.endpoint_ids)
        if planned.deliveries and not is_ordered:
            write()
        done.unrung = ring(tx, done.endpoint_ids, now)
        if planned.deliveries and is_ordered:
            write()
    return planned, done


def _subscribers(
    tx: Tx, outbox_alias: str, items: Sequence[Item], now: datetime, *, needs_room: bool
) -> Subscribers:
    """Read the endpoints that may want any of these items; `needs_room`: in their owners' storage quotas."""
    tenants = {item.facts.tenant_id for item in items if item.facts.tenant_id is not None}
    partners = {item.facts.partner_id for item in items if item.facts.partner_id is not None}
    if needs_room:
        tenants, partners = _with_room(tx, "tenant", tenants, now), _with_room(tx, "partner", partners, now)
    oldest = min(item.recorded_at for item in items)
    identities = {item.facts.identity_id for item in items if item.facts.identity_id is not None}
    return read_subscribers(
        tx, tenants, partners, identities=identities, outbox_alias=outbox_alias, oldest=oldest
    )


def _with_room(tx: Tx, scope: str, ids: Collection[str], now: datetime) -> set[str]:
    """Return those tenants or partners whose storage quota has room for a whole batch."""
    keys = {each: key_of(f"webhooks:{scope}", each) for each in ids}
    left = read_left(tx, keys.values(), now)
    return {each for each, key in keys.items() if left.get(key, math.inf) >= MAX_DELIVERIES * ROW}


def _next(turn: Turn, items: Sequence[Item], planned: Plan) -> str | None:
    """Return where the next batch starts: behind the last tenant that had its turn, if not all had."""
    served = {each.item.facts.tenant_id for each in planned.events}
    if planned.cut and len(served) < len({item.facts.tenant_id for item in items}):
        return planned.events[-1].item.facts.tenant_id or ""
    return turn.after
