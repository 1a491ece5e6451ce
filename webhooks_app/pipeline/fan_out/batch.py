"""Pipeline step 1: turn outbox entries into Event and Delivery rows, one batch per transaction.

Only one worker at a time fans out an outbox database. A batch has at most 500 events and 5,000 deliveries. If
an event has more endpoints than fit, the next batch continues after the last endpoint ID. An outbox entry is
marked as dispatched when all of its deliveries have been created.
"""

import logging
import math
import time
from collections import Counter
from collections.abc import Callable, Collection, Mapping, Sequence
from contextlib import nullcontext
from dataclasses import dataclass, field, replace
from datetime import datetime
from functools import partial
from itertools import chain

from django.db import InterfaceError, OperationalError, connections, transaction

from ...conf import current
from ...db import transactions
from ...db.locks import OPERATIONAL_LOCK_NAME, get_fan_out_lock_name, request_lock, try_lock
from ...db.outbox import delete_by_id
from ...db.tenancy import has_tenancy_backend
from ...db.transactions import Tx, close_if_broken, open_cursor, run_transaction
from .. import publisher
from ..delays.withdrawal import apply_cancellations
from ..emitting import broadcasts
from ..emitting.deduplication import rename_collisions
from ..emitting.quotas import ROW_BYTES, charge_deliveries, get_quota_key, read_remaining
from ..reporting import listeners, tracing
from ..scheduling.admission import MAX_LEASE_SIZE
from ..scheduling.backoff import look_up_partners
from ..scheduling.deferred_polls import apply_deferred_polls
from ..scheduling.poll_times import mark_endpoints_due
from ..scheduling.scheduler_state import get_scheduler_state
from ..scheduling.states import StateLock, States, lock_states, request_states
from ..work import Lease
from .entries import (
    FAN_OUT_BATCH_SIZE,
    Entry,
    Selection,
    delete_duplicates,
    mark_dispatched,
    quarantine_entry,
    read_entries,
    select_entries,
)
from .errors import collect_errors, postponed_tenants, record_errors, try_control_event
from .match import (
    MAX_DELIVERIES,
    Item,
    Plan,
    PlannedEvent,
    Subscribers,
    interleave_tenants,
    plan_batch,
    read_subscribers,
)
from .payload_filters import apply_filters
from .subjects import number_subjects
from .write import (
    ExistingEvent,
    read_existing_events,
    read_operational_events,
    write_deliveries,
    write_events,
)

logger = logging.getLogger("webhooks_app.pipeline")

# A batch with at most this many new deliveries claims them in the same transaction, which saves a commit.
MAX_IMMEDIATE_CLAIMS = 20


# A function that claims deliveries in the fan-out transaction. It receives the queued lock on the endpoints'
# state rows, and the time at which the new deliveries are due.
ClaimFunction = Callable[[StateLock, datetime], Lease]


@dataclass(slots=True)
class FanOutResult:
    """The result of one fan-out transaction.

    Attributes:
        has_lock: this worker acquired the fan-out lock. It is False if another worker holds the lock.
        events: the number of events that were fanned out.
        postponed: tenants whose partner could not be looked up.
        has_more: more entries are pending.
        after: the tenant after which the next batch of this outbox starts.
        dispatched: the IDs of the entries whose fan-out is complete.
        cancelled_ids: the IDs of the entries that were read as canceled.
        duplicate_ids: the IDs of entries that duplicate an event whose payload has been removed.
        broadcast_ids: the IDs of the entries for which a broadcast's job was stored.
        quarantined: entries whose event ID belongs to another event.
        lease: the deliveries claimed in the same transaction.
        planned: the events with their endpoints.
        has_listener_calls: calls of `on_event` listeners were stored.
        outbox_session: the driver's connection on which the entries were read.
    """

    has_lock: bool = True
    events: int = 0
    postponed: set[str | None] = field(default_factory=set)
    endpoint_ids: set[int] = field(default_factory=set)
    has_more: bool = False
    after: str | None = None
    dispatched: list[int] = field(default_factory=list)
    cancelled_ids: Collection[int] = ()
    duplicate_ids: list[int] = field(default_factory=list)
    broadcast_ids: Sequence[int] = ()
    quarantined: list[Entry] = field(default_factory=list)
    now: datetime | None = None
    lease: Lease | None = None
    planned: Sequence[PlannedEvent] = ()
    has_listener_calls: bool = False
    outbox_session: object = None

    @property
    def seconds_until_poll(self) -> float:
        """The time until there can be work that the transaction has left or created, apart from its lease."""
        if not self.has_lock or self.has_more or self.postponed or self.cancelled_ids:
            return 0.0
        if self.lease is None:
            return 0.0 if self.endpoint_ids else math.inf
        return 0.0 if self.lease.failed or self.lease.changes else self.lease.seconds_until_poll

    def add(self, other: FanOutResult) -> None:
        """Add the result of another transaction to this one."""
        self.events += other.events
        self.endpoint_ids |= other.endpoint_ids
        self.postponed |= other.postponed
        self.has_lock = self.has_lock and other.has_lock
        self.has_listener_calls |= other.has_listener_calls
        self.now = other.now or self.now


def fan_out_batch(delivery_alias: str, outbox_alias: str, claim: ClaimFunction | None = None) -> FanOutResult:
    """Fan out the next batch of one outbox database into the delivery database `delivery_alias`.

    If the batch fails, its entries are retried individually. An entry is quarantined after three failures
    that it caused itself, so outages and crashes do not count. If `claim` is passed, the deliveries of a
    small batch are claimed in the same transaction.
    """
    try:
        batch = _run_batch(
            delivery_alias,
            outbox_alias,
            after=get_scheduler_state().outbox_cursors.get(outbox_alias),
            claim=claim,
        )
    except Exception as error:  # An error in one entry must not block the others.
        batch = _fan_out_individually(delivery_alias, outbox_alias, error)
    if batch.has_lock:
        get_scheduler_state().outbox_cursors[outbox_alias] = batch.after
    return batch


def fan_out_operational(delivery_alias: str) -> FanOutResult:
    """Fan out the next batch of operational events, and charge the storage to the receiving owners.

    This also applies the deferred polls, which a poll reports together with operational events.
    """
    counts: Counter[int] = Counter()
    batch = run_transaction(
        delivery_alias,
        lambda tx: _fan_out_operational(tx, counts),
        batched=True,
        durable=False,
        skip_locked=True,
    )
    if counts and batch.now:
        # This is a separate transaction, so that no state rows stay locked while it waits for a quota row.
        now = batch.now
        run_transaction(
            delivery_alias, lambda tx: charge_deliveries(tx, counts, now), durable=False, skip_locked=True
        )
    batch.endpoint_ids |= apply_deferred_polls(delivery_alias)
    return batch


def fan_out_as_bulk(tx: Tx, entry_ids: Collection[int], now: datetime) -> None:
    """Fan out entries that the transaction itself has written.

    No worker can see these entries yet, so the fan-out lock is not needed. An entry stays pending if its
    partner lookup or the batch fails. `fan_out_batch()` then retries it, and reports an error that persists.
    """
    started_ns = time.time_ns()
    entries = read_entries(tx, entry_ids, same_database=True)
    try:
        with transaction.atomic(using=tx.alias):
            items, _, _ = _classify_entries(tx, tx.alias, entries, _look_up_partners(tx, tx.alias, entries))
            if not items:
                return
            for item in items:
                item.is_bulk = True
            _, batch = _match_and_write(replace(tx, skip_locked=True), tx.alias, items, now)
    except OperationalError, InterfaceError:
        raise
    except Exception as error:  # An error in one entry must not block the others.
        logger.warning("A bulk fan-out failed (%s). The workers retry its events.", type(error).__name__)
        return
    transaction.on_commit(lambda: _trace(batch.planned, started_ns), using=tx.alias, robust=True)


def _fan_out_operational(tx: Tx, delivery_counts: Counter[int]) -> FanOutResult:
    delivery_counts.clear()
    now = try_lock(tx, get_fan_out_lock_name(OPERATIONAL_LOCK_NAME))
    if now is None:
        return FanOutResult(has_lock=False)
    # The deliveries of operational events have not been charged to a storage quota in advance. Each failed
    # delivery can create a `webhook.attempt_exhausted` event, so events of that type go only to owners with
    # free quota. Health events, such as `webhook.disabled`, are rare, so they are fanned out first and are
    # not charged.
    if health_events := read_operational_events(tx, FAN_OUT_BATCH_SIZE, exhausted=False):
        _, batch = _match_and_write(tx, "", health_events, now)
        batch.has_more = True
        return batch
    items = read_operational_events(tx, FAN_OUT_BATCH_SIZE, exhausted=True)
    if not items:
        return FanOutResult()
    plan, batch = _match_and_write(tx, "", items, now, check_quota=True)
    delivery_counts.update(chain.from_iterable(each.endpoint_ids for each in plan.events))
    return batch


def _fan_out_individually(delivery_alias: str, outbox_alias: str, error: Exception) -> FanOutResult:
    close_if_broken(outbox_alias, error)  # The error may have come from the outbox connection.
    with open_cursor(outbox_alias) as outbox:
        selection = select_entries(
            outbox,
            FAN_OUT_BATCH_SIZE,
            get_scheduler_state().outbox_cursors.get(outbox_alias),
            skip=postponed_tenants(),
        )
    if not selection.entries:
        raise error
    # The next batch starts with other tenants, even if this one fails.
    get_scheduler_state().outbox_cursors[outbox_alias] = selection.after
    result = FanOutResult(has_more=selection.has_more, after=selection.after)
    errors = collect_errors(
        selection.entries, lambda entry: _fan_out_entry(delivery_alias, outbox_alias, entry, result)
    )
    record_errors(
        outbox_alias, errors, lambda entry: _fan_out_control_event(delivery_alias, outbox_alias, entry)
    )
    return result


def _fan_out_entry(delivery_alias: str, outbox_alias: str, entry: Entry, result: FanOutResult) -> bool:
    """Fan out one entry completely, to preserve the order. Return False if another worker holds the lock."""
    if entry.tenant_id in result.postponed:  # The entry must not overtake the tenant's earlier entries.
        return True
    while True:
        single = _run_batch(delivery_alias, outbox_alias, only_entry_id=entry.id)
        result.add(single)
        if not single.has_more:
            return single.has_lock


def _fan_out_control_event(delivery_alias: str, outbox_alias: str, entry: Entry) -> bool:
    """Return whether a minimal test event of the entry's tenant can be fanned out. See `fan_out.errors`."""

    def attempt(tx: Tx, control: Entry) -> None:
        items, _, _ = _classify_entries(
            tx, outbox_alias, [control], _look_up_partners(tx, outbox_alias, [control])
        )
        _match_and_write(tx, outbox_alias, items, transactions.db_now(delivery_alias))

    return try_control_event(delivery_alias, entry, attempt)


def _run_batch(
    delivery_alias: str,
    outbox_alias: str,
    *,
    only_entry_id: int | None = None,
    claim: ClaimFunction | None = None,
    after: str | None = None,
) -> FanOutResult:
    started_ns = time.time_ns()
    # An asynchronous commit can be lost in a database crash. That is safe only if the outbox is in the
    # delivery database, where the entries then become pending again. With a separate outbox database, the
    # deliveries must be on disk before the outbox marks their entries as dispatched.
    batch = run_transaction(
        delivery_alias,
        lambda tx: _fan_out(tx, outbox_alias, only_entry_id, claim, after=after),
        durable=delivery_alias != outbox_alias,
        skip_locked=True,
        batched=True,
    )
    try:
        _finish_batch(delivery_alias, outbox_alias, batch, started_ns)
    except Exception as error:
        if batch.lease is None:
            raise
        # The caller must get the committed lease, or its deliveries would wait until it expires. The entries
        # stay pending, so the next batch updates the outbox.
        close_if_broken(outbox_alias, error)
        logger.warning("Could not update outbox %s after a fan-out: %s", outbox_alias, type(error).__name__)
    return batch


def _finish_batch(delivery_alias: str, outbox_alias: str, batch: FanOutResult, started_ns: int) -> None:
    """Update the outbox after a batch has committed.

    After a crash at this point, the entries of a separate outbox are read again, and their events are
    recognized.
    """
    if batch.dispatched and batch.now and delivery_alias != outbox_alias:
        now = batch.now
        _update_entries(
            outbox_alias, batch, lambda tx: mark_dispatched(tx, batch.dispatched, now, batch.cancelled_ids)
        )
    if batch.duplicate_ids:
        _update_entries(outbox_alias, batch, lambda tx: delete_duplicates(tx, batch.duplicate_ids))
    if batch.broadcast_ids:
        _update_entries(outbox_alias, batch, lambda tx: delete_by_id(tx, batch.broadcast_ids))
        publisher.wake(publisher.RUN_JOBS)
    _trace(batch.planned, started_ns)
    # This runs after the commit, so that signal receivers cannot delay fan-out or see a rolled-back change.
    for entry in batch.quarantined:
        quarantine_entry(outbox_alias, entry, transactions.db_now(outbox_alias))


def _update_entries(outbox_alias: str, batch: FanOutResult, update: Callable[[Tx], object]) -> None:
    """Update the batch's entries, or leave them to the next batch if the connection has been replaced.

    A new connection can lead to a server that has lost the entries, and has given their IDs to new ones.
    """

    def work(tx: Tx) -> None:
        if connections[outbox_alias].connection is batch.outbox_session:
            update(tx)

    run_transaction(outbox_alias, work, batched=True)


def _trace(events: Sequence[PlannedEvent], started_ns: int) -> None:
    if current().TRACING:
        for event in events:
            if entry := event.item.entry:
                tracing.trace_fan_out(entry, deliveries=len(event.endpoint_ids), started_ns=started_ns)


def _fan_out(
    tx: Tx, outbox_alias: str, only_entry_id: int | None, claim: ClaimFunction | None, *, after: str | None
) -> FanOutResult:
    lock_name = get_fan_out_lock_name(outbox_alias)
    now = None
    if claim and after is None and tx.alias == outbox_alias:
        # Under light load the lock is usually free, so the entries are read in the same round trip.
        get_lock_time = request_lock(tx, lock_name)
        selection = _read_outbox(tx, outbox_alias, only_entry_id, after)
        now = get_lock_time()
    if now is None:
        if (now := try_lock(tx, lock_name)) is None:
            return FanOutResult(has_lock=False)
        selection = _read_outbox(tx, outbox_alias, only_entry_id, after)
    if not selection.entries:
        return FanOutResult()
    outbox_session = connections[outbox_alias].connection
    entries = [entry for entry in selection.entries if entry.type != broadcasts.BROADCAST_TYPE]
    broadcast_ids = [entry.id for entry in selection.entries if entry.type == broadcasts.BROADCAST_TYPE]
    if broadcast_ids:
        broadcasts.store_jobs(outbox_alias, broadcast_ids)
    partners = _look_up_partners(tx, outbox_alias, selection.entries)
    items, finished, quarantined = _classify_entries(tx, outbox_alias, entries, partners)
    duplicate_ids = [entry.id for entry, existing in quarantined if not existing.has_payload]
    cancelled = {entry.id: entry for entry in selection.entries if entry.cancelled_at}
    _cancel_existing_events(tx, outbox_alias, cancelled, now)
    if tx.alias == outbox_alias:
        mark_dispatched(tx, finished, now, cancelled)
    plan, batch = Plan(), FanOutResult()
    if items:
        plan, batch = _match_and_write(
            tx, outbox_alias, interleave_tenants(items, selection.tenants), now, claim=claim
        )
    batch.has_more = plan.truncated or selection.has_more
    batch.after, batch.now, batch.duplicate_ids = _get_next_cursor(selection, items, plan), now, duplicate_ids
    batch.quarantined = [entry for entry, existing in quarantined if existing.has_payload]
    batch.dispatched += finished
    batch.cancelled_ids = cancelled.keys()
    batch.broadcast_ids = broadcast_ids
    batch.outbox_session = outbox_session
    batch.postponed = set(selection.tenants) - partners.keys()
    return batch


def _cancel_existing_events(tx: Tx, outbox_alias: str, entries: Mapping[int, Entry], now: datetime) -> None:
    """Cancel the events that earlier batches created for these canceled entries."""
    existing = read_existing_events(tx, [entry.event_id for entry in entries.values()])
    times = {
        event.key: str(entries[event.outbox_id].cancelled_at)
        for event in existing.values()
        if event.outbox_alias == outbox_alias and event.outbox_id is not None and event.outbox_id in entries
    }
    apply_cancellations(tx, times, now)


def _read_outbox(tx: Tx, outbox_alias: str, only_entry_id: int | None, after: str | None) -> Selection:
    same_database = tx.alias == outbox_alias
    with nullcontext(tx) if same_database else open_cursor(outbox_alias) as outbox:
        if only_entry_id is None:
            return select_entries(
                outbox, FAN_OUT_BATCH_SIZE, after, same_database=same_database, skip=postponed_tenants()
            )
        entries = read_entries(outbox, [only_entry_id], same_database=same_database)
        return Selection(entries, [entry.tenant_id for entry in entries])


def _classify_entries(
    tx: Tx, outbox_alias: str, entries: Sequence[Entry], partners: Mapping[str | None, str | None]
) -> tuple[list[Item], list[int], list[tuple[Entry, ExistingEvent]]]:
    """Sort the entries into three lists.

    Returns:
        The items to fan out, the IDs of entries that have already been fanned out, and the entries whose
        event ID belongs to another event, each paired with that event.
    """
    existing = read_existing_events(tx, [entry.event_id for entry in entries if entry.may_have_event])
    origins = {event_id: (row.outbox_alias, row.outbox_id) for event_id, row in existing.items()}
    conflicting = [
        each.id for each in entries if origins.get(each.event_id) not in (None, (outbox_alias, each.id))
    ]
    if conflicting and (renamed := rename_collisions(tx, outbox_alias, conflicting)):
        entries = [replace(each, event_id=renamed.get(each.id, each.event_id)) for each in entries]
        return _classify_entries(tx, outbox_alias, entries, partners)
    items, finished = [], []
    quarantined: list[tuple[Entry, ExistingEvent]] = []
    for entry in entries:
        row = existing.get(entry.event_id)
        if row is not None and (row.outbox_alias, row.outbox_id) != (outbox_alias, entry.id):
            quarantined.append((entry, row))
        elif row is not None and row.finished:
            finished.append(entry.id)
        elif entry.tenant_id not in partners:
            continue
        elif row is None:
            items.append(Item.from_entry(entry, partners[entry.tenant_id], None, 0))
        else:  # The event stays with its partner, even if the tenant has changed partners since.
            items.append(Item.from_entry(entry, row.partner_id, row.key, row.after))
    return items, finished, quarantined


def _look_up_partners(tx: Tx, outbox_alias: str, entries: Sequence[Entry]) -> dict[str | None, str | None]:
    """Return the partner, or None, of each tenant. A tenant is omitted if its lookup fails."""
    if tx.alias == outbox_alias and not has_tenancy_backend():
        return {entry.tenant_id: entry.partner_id for entry in entries}
    tenants = {entry.tenant_id for entry in entries if entry.tenant_id is not None}
    backoff = get_scheduler_state().backoffs.partner_lookups
    return dict([(None, None), *look_up_partners(tx, tenants, backoff).items()])


def _match_and_write(
    tx: Tx,
    outbox_alias: str,
    items: Sequence[Item],
    now: datetime,
    *,
    claim: ClaimFunction | None = None,
    check_quota: bool = False,
) -> tuple[Plan, FanOutResult]:
    """Match the items, which are in round-robin order, and write their rows in outbox order."""
    subscribers = _load_subscribers(tx, outbox_alias, items, now, check_quota=check_quota)
    candidates = apply_filters(tx, outbox_alias, items, subscribers) if subscribers.filters else items
    plan = plan_batch(candidates, subscribers)
    events = sorted(plan.events, key=lambda each: each.item.entry.id if each.item.entry else 0)
    events = number_subjects(tx, outbox_alias, events)
    write_events(tx, outbox_alias, events, now)
    result = FanOutResult(events=len(events), planned=events, now=now)
    result.has_listener_calls = listeners.store_calls(tx, events, now)
    result.dispatched = [each.item.entry.id for each in events if each.finished and each.item.entry]
    if tx.alias == outbox_alias:
        cancelled_ids = [item.entry.id for item in items if item.entry and item.entry.cancelled_at]
        mark_dispatched(tx, result.dispatched, now, cancelled_ids)
    # The tenants of these endpoints have left the partner that configured the URL. The endpoints get no
    # deliveries, but are marked as due so that the next lease disables them.
    partner_changed = subscribers.find_partner_changed(item.attributes for item in items)
    result.endpoint_ids = {*chain.from_iterable(each.endpoint_ids for each in events), *partner_changed}
    write = partial(write_deliveries, tx, events, subscribers, now=now)
    scheduler = get_scheduler_state()
    locking_tx = scheduler.avoid_known_locks(tx, result.endpoint_ids)
    if unfiltered_ids := result.endpoint_ids & {key for event in events for key in event.item.unfiltered}:
        _require_filtering(lock_states(locking_tx, result.endpoint_ids), unfiltered_ids)
    # Among dead rows, marking an endpoint as due costs more than a longer transaction.
    max_claims = MAX_LEASE_SIZE if scheduler.has_many_dead_rows(tx.alias) else MAX_IMMEDIATE_CLAIMS
    if claim and 0 < plan.deliveries <= max_claims and not locking_tx.skip_locked and not partner_changed:
        lock = request_states(tx, result.endpoint_ids)
        write()
        result.lease = claim(lock, now)
    else:
        # Lock the state rows as late as possible, because every worker that sends to these endpoints needs
        # them. Writing ordered deliveries locks the position counter. The state rows are locked first, so
        # that a replay either sees the new positions or commits before they are reserved.
        is_ordered = not subscribers.orderings.keys().isdisjoint(result.endpoint_ids)
        if plan.deliveries and not is_ordered:
            write()
        skipped_ids = mark_endpoints_due(locking_tx, result.endpoint_ids, now)
        scheduler.track_locks(tx, result.endpoint_ids, skipped_ids)
        if plan.deliveries and is_ordered:
            write()
    return plan, result


def _require_filtering(states: States, endpoint_ids: Collection[int]) -> None:
    """Make leases apply the payload filters of these endpoints. See `pipeline.deliveries.unsubscribed`."""
    for endpoint_id in states.rows.keys() & endpoint_ids:
        states.rows[endpoint_id].narrowed_at = states.now
    states.save()


def _load_subscribers(
    tx: Tx, outbox_alias: str, items: Sequence[Item], now: datetime, *, check_quota: bool
) -> Subscribers:
    """Read the endpoints that may match the items. With `check_quota`, skip owners without free storage."""
    tenants = {item.attributes.tenant_id for item in items if item.attributes.tenant_id is not None}
    partners = {item.attributes.partner_id for item in items if item.attributes.partner_id is not None}
    if check_quota:
        tenants, partners = (
            _filter_by_quota(tx, "tenant", tenants, now),
            _filter_by_quota(tx, "partner", partners, now),
        )
    oldest = min(item.recorded_at for item in items)
    identities = {item.attributes.identity_id for item in items if item.attributes.identity_id is not None}
    return read_subscribers(
        tx, tenants, partners, identities=identities, outbox_alias=outbox_alias, oldest=oldest
    )


def _filter_by_quota(tx: Tx, scope: str, ids: Collection[str], now: datetime) -> set[str]:
    """Return the tenants or partners whose remaining storage quota covers a full batch."""
    keys = {each: get_quota_key(f"webhooks:{scope}", each) for each in ids}
    remaining = read_remaining(tx, keys.values(), now)
    return {each for each, key in keys.items() if remaining.get(key, math.inf) >= MAX_DELIVERIES * ROW_BYTES}


def _get_next_cursor(selection: Selection, items: Sequence[Item], plan: Plan) -> str | None:
    """Return the tenant after which the next batch starts, so that skipped tenants come first."""
    served = {each.item.attributes.tenant_id for each in plan.events}
    if plan.truncated and len(served) < len({item.attributes.tenant_id for item in items}):
        return plan.events[-1].item.attributes.tenant_id or ""
    return selection.after
