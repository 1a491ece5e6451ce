"""Erase outbox entries in short transactions on their own databases, and release quarantined entries.

The outbox is the table in which `emit()` stores events. Each database in OUTBOX_DATABASES has one. An entry's
`dispatched_at` column is set once the entry has been fanned out. An entry that could not be fanned out is
quarantined, which sets its `set_aside_at` column.
"""

from collections.abc import Callable, Collection, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from datetime import datetime, timedelta
from functools import partial
from typing import Any, Final, NamedTuple

from django.db import DatabaseError, InterfaceError, connections, transaction
from django.db.models import F, Max, Q
from django.utils.connection import ConnectionDoesNotExist

from ... import conf
from ...db import transactions
from ...db.channels import has_any_channel
from ...db.key_ranges import ScanResult, find_next_key, scan_key_ranges
from ...db.keyset import MAX_SCANNED_ROWS, InArray, Key
from ...db.locks import acquire_lock, get_fan_out_lock_name
from ...db.outbox import delete_by_id
from ...db.transactions import Tx, run_transaction
from ...models import Event, Job, OutboxEntry, OwnerSequence
from ...pipeline import publisher
from ..access import audit
from ..access.actor import Actor, require_operator

MAX_CRITERION_LENGTHS: Final = {"tenant_id": 128, "identity_id": 128, "subject": 256, "channel": 128}
# The length of the `Job.error` column.
MAX_ERROR_LENGTH: Final = 200
UNREACHABLE: Final = "outbox_unreachable"
_FIX: Final = "make these DATABASES aliases reachable, then erase again"
# A stored job that selects a channel can have this prefix in its `before` parameter.
_CHANNEL_PREFIX: Final = "channel:"


@dataclass(slots=True)
class ErasureProgress:
    """The state of an erasure between batches.

    Attributes:
        criteria: The values of `tenant_id`, `identity_id`, `subject` and `channel` to match.
        before: Events recorded after this time are not erased.
        outboxes: Maps the alias of each unfinished outbox to two primary keys: the key that the scan has
            reached, and the outbox's highest key (None until it is queried).
        unreachable: Maps the alias of each unreachable outbox to the name of the exception.
        last_event_pk: The primary key of the last event to scan. None until the outboxes are finished.
        event_key: The `occurred_at` and primary key that the scan of a tenant's events has reached.
        in_flight_ids: The IDs of deliveries that were in flight.
        counter_outboxes: The aliases of the outboxes in which the tenant's sequence counters must be deleted.
    """

    criteria: Mapping[str, str]
    before: datetime
    outboxes: dict[str, tuple[int, int | None]]
    unreachable: dict[str, str]
    last_event_pk: int | None
    event_key: Key | None
    in_flight_ids: list[int]
    counter_outboxes: list[str]

    @classmethod
    def from_job(cls, job: Job) -> ErasureProgress:
        """Load the progress from a job's parameters."""
        params: Mapping[str, Any] = job.params
        before = params.get("before")
        return cls(
            criteria={name: params[name] for name in MAX_CRITERION_LENGTHS if name in params},
            before=job.created_at
            if before is None
            else datetime.fromisoformat(before.removeprefix(_CHANNEL_PREFIX)),
            outboxes={
                alias: (reached, last) for alias, (reached, last) in _load_outbox_cursors(params).items()
            },
            unreachable=dict(params.get("unreachable", {})),
            last_event_pk=params.get("last"),
            event_key=params.get("event_key"),
            in_flight_ids=list(params.get("busy", [])),
            counter_outboxes=list(params.get("counters", [])),
        )

    def to_params(self) -> dict[str, Any]:
        """Serialize the progress as job parameters."""
        return {
            **self.criteria,
            "before": self.before.isoformat(),
            "outboxes": self.outboxes,
            "unreachable": self.unreachable,
            "last": self.last_event_pk,
            "event_key": self.event_key and [str(self.event_key[0]), self.event_key[1]],
            "busy": self.in_flight_ids,
            "counters": self.counter_outboxes,
        }

    def format_error(self) -> str:
        """Return the job's final error, or "" if every outbox was reachable."""
        if not self.unreachable:
            return ""
        names = ", ".join(f"{alias} ({reason})" for alias, reason in sorted(self.unreachable.items()))
        max_length = MAX_ERROR_LENGTH - len(f"{UNREACHABLE}: ; {_FIX}")
        return (
            f"{UNREACHABLE}: {names if len(names) <= max_length else names[: max_length - 1] + '…'}; {_FIX}"
        )


def _load_outbox_cursors(params: Mapping[str, Any]) -> Mapping[str, tuple[int, int | None]]:
    cursors: Mapping[str, tuple[int, int | None]] | None = params.get("outboxes")
    return dict.fromkeys(conf.current().OUTBOX_DATABASES, (0, None)) if cursors is None else cursors


def release_entries(actor: Actor, *, outbox_alias: str, ids: Collection[int]) -> int:
    """Release quarantined outbox entries for fan-out, and return the count.

    Other entries are ignored. An entry whose event ID belongs to another event will be quarantined again.

    Args:
        outbox_alias: The database that contains the entries.
        ids: The primary keys of the entries.

    Raises:
        PermissionDenied: The actor is not an operator.
    """
    require_operator(actor)
    with transaction.atomic(using=outbox_alias), transaction.atomic(using=conf.current().DATABASE):
        quarantined = OutboxEntry.objects.using(outbox_alias).filter(
            pk__in=ids, set_aside_at__isnull=False, dispatched_at__isnull=True
        )
        event_ids = sorted(quarantined.select_for_update().values_list("event_id", flat=True))
        quarantined.update(set_aside_at=None, failures=0)
        if event_ids:
            details = {"outbox": outbox_alias, "event_ids": event_ids}
            audit.record(actor, "outbox.released", details=details)
            publisher.wake_on_commit(outbox_alias)
    return len(event_ids)


class MatchingEntry(NamedTuple):
    """An outbox entry that matches an erasure. `is_pending` is true until its fan-out has finished."""

    id: int
    event_id: str
    is_pending: bool


def match_criteria(criteria: Mapping[str, str], match_columns: Callable[..., Q] = Q) -> Q:
    """Return a filter for the outbox entries or events that have all of an erasure's criteria."""
    condition = match_columns(**{name: value for name, value in criteria.items() if name != "channel"})
    return condition & has_any_channel([criteria["channel"]]) if "channel" in criteria else condition


def read_matching_entries(
    tx: Tx, criteria: Mapping[str, str], before: datetime, *, between: tuple[int, int], limit: int
) -> list[MatchingEntry]:
    """Return the matching entries recorded up to `before`, in primary key order.

    Args:
        criteria: At least one of `tenant_id`, `identity_id`, `subject` and `channel`, with the value to
            match.
        between: `(low, high)`, to read only the entries with `low < pk <= high`.
    """
    low, high = between
    return _read_entries(tx, criteria, before, Q(pk__gt=low, pk__lte=high), limit=limit)


def _read_entries(
    tx: Tx, criteria: Mapping[str, str], before: datetime, keys: Q, *, limit: int
) -> list[MatchingEntry]:
    entries = OutboxEntry.objects.using(tx.alias).filter(
        match_criteria(criteria), keys, recorded_at__lte=before
    )
    rows = entries.order_by("pk").values_list("pk", "event_id", "dispatched_at")[:limit]
    return [MatchingEntry(pk, event_id, dispatched_at is None) for pk, event_id, dispatched_at in rows]


# Each state of an entry has a partial index. One statement reads all three, because an entry can change its
# state at any time. The range and the order keep the planner from following the primary key instead.
_LIST_KEYS_IN_STATE: Final = """
    SELECT id
    FROM (
        SELECT id
        FROM webhooks_app_outboxentry
        WHERE {state}
            AND (tenant_id, id) > (%(tenant)s, %(after)s)
            AND tenant_id <= %(tenant)s
        ORDER BY tenant_id, id
        LIMIT %(count)s
    ) AS part
"""
_ENTRY_STATES_SQL: Final = (
    "dispatched_at IS NULL AND set_aside_at IS NULL",
    "set_aside_at IS NOT NULL",
    "dispatched_at IS NOT NULL AND tenant_id IS NOT NULL",
)
_LIST_TENANT_KEYS: Final = (
    " UNION ".join(_LIST_KEYS_IN_STATE.format(state=state) for state in _ENTRY_STATES_SQL)
    + " ORDER BY id LIMIT %(count)s"
)


def _scan_tenant_entries(
    tx: Tx, progress: ErasureProgress, after: int, last: int
) -> ScanResult[MatchingEntry]:
    """Return the matches among the tenant's next entries."""
    params = {"tenant": progress.criteria["tenant_id"], "after": after, "count": MAX_SCANNED_ROWS}
    keys = [key for (key,) in tx.query(_LIST_TENANT_KEYS, params) if key <= last]
    found = _read_entries(tx, progress.criteria, progress.before, Q(InArray(F("pk"), keys)), limit=BATCH_SIZE)
    if len(found) == BATCH_SIZE:
        return ScanResult(found, found[-1].id)
    return ScanResult(found, keys[-1] if len(keys) == MAX_SCANNED_ROWS else last)


def find_next_entry(outbox_alias: str, after: int) -> int | None:
    """Return the first primary key after `after` in an outbox. Raise OutboxUnreachable on failure."""
    return run_on_outbox(outbox_alias, lambda tx: find_next_key(OutboxEntry.objects.using(tx.alias), after))


def count_matching_entries(tx: Tx, criteria: Mapping[str, str]) -> int:
    """Count the matching entries that are waiting for fan-out."""
    entries = OutboxEntry.objects.using(tx.alias).filter(match_criteria(criteria), dispatched_at=None)
    # Pending and quarantined entries have separate indexes.
    return sum(entries.filter(set_aside_at__isnull=is_null).count() for is_null in (True, False))


def read_max_pk(tx: Tx) -> int:
    """Return the highest primary key in the outbox, or 0 if it is empty."""
    return OutboxEntry.objects.using(tx.alias).aggregate(last=Max("pk"))["last"] or 0


def delete_entries(tx: Tx, ids: Collection[int], event_ids: Collection[str]) -> None:
    """Delete entries by both primary key and event ID, because a restored outbox can reuse primary keys."""
    delete_by_id(tx, ids, "event_id IN %(event_ids)s", event_ids=event_ids)


BATCH_SIZE = 500

Entry = tuple[int, str]


class OutboxUnreachable(Exception):
    """An outbox database is unavailable or no longer configured.

    `reason` is the original exception's name.
    """

    def __init__(self, outbox_alias: str, reason: str) -> None:
        super().__init__(f"{outbox_alias}: {reason}")
        self.outbox_alias = outbox_alias
        self.reason = reason


def erase_from_outboxes(progress: ErasureProgress) -> int:
    """Delete the next batch of matching entries, fanned out or not, from each unfinished outbox.

    Return how many of them had not been fanned out.
    """
    awaiting_fan_out_count = 0
    for outbox_alias in list(progress.outboxes):
        try:
            awaiting_fan_out_count += _erase_outbox_batch(progress, outbox_alias)
        except OutboxUnreachable as error:
            progress.unreachable[outbox_alias] = error.reason
            del progress.outboxes[outbox_alias]
    return awaiting_fan_out_count


def erase_counters(progress: ErasureProgress) -> None:
    """Delete the next batch of the tenant's sequence counters from each outbox that may still have some."""
    for outbox_alias in list(progress.counter_outboxes):
        try:
            count = run_on_outbox(outbox_alias, partial(_delete_counters, progress.criteria["tenant_id"]))
        except OutboxUnreachable as error:
            progress.unreachable[outbox_alias] = error.reason
            count = 0
        if count < BATCH_SIZE:
            progress.counter_outboxes.remove(outbox_alias)


def _delete_counters(tenant_id: str, tx: Tx) -> int:
    # A locked counter belongs to an event that the erasure does not cover. Waiting for it could deadlock.
    counters = OwnerSequence.objects.using(tx.alias).filter(tenant_id=tenant_id)
    keys = list(counters.select_for_update(skip_locked=True).values_list("kind", "owner_id")[:BATCH_SIZE])
    for kind in {kind for kind, _ in keys}:
        counters.filter(kind=kind, owner_id__in=[owner for other, owner in keys if other == kind]).delete()
    return len(keys)


def _has_partial_indexes(tx: Tx) -> bool:
    return connections[tx.alias].features.supports_partial_indexes


def _erase_outbox_batch(progress: ErasureProgress, outbox_alias: str) -> int:
    after, last = progress.outboxes[outbox_alias]
    if last is None:
        last = run_on_outbox(outbox_alias, read_max_pk)

    def read(low: int, high: int, limit: int) -> Sequence[MatchingEntry]:
        def query(tx: Tx) -> list[MatchingEntry]:
            return read_matching_entries(
                tx, progress.criteria, progress.before, between=(low, high), limit=limit
            )

        return run_on_outbox(outbox_alias, query)

    # MySQL has no partial indexes, so `emit()` would have to write to an index of all entries by tenant.
    if "tenant_id" in progress.criteria and run_on_outbox(outbox_alias, _has_partial_indexes):
        found = run_on_outbox(outbox_alias, lambda tx: _scan_tenant_entries(tx, progress, after, last))
    else:
        find_next = partial(find_next_entry, outbox_alias)
        found = scan_key_ranges(
            read, lambda entry: entry.id, after=after, last=last, limit=BATCH_SIZE, find_next=find_next
        )
    delete_from_outbox(outbox_alias, [(entry.id, entry.event_id) for entry in found.rows])
    if found.cursor >= last:
        del progress.outboxes[outbox_alias]
    else:
        progress.outboxes[outbox_alias] = (found.cursor, last)
    return sum(entry.is_pending for entry in found.rows)


def delete_from_outbox(outbox_alias: str, entries: Sequence[Entry]) -> None:
    """Delete entries, passed as (primary key, event ID) pairs. Raise OutboxUnreachable on failure."""
    ids, event_ids = [key for key, _ in entries], [event_id for _, event_id in entries]
    alias = conf.current().DATABASE
    # Mark the events first. A worker that then finds no payload withdraws the delivery instead of failing it.
    events = Event.objects.using(alias).filter(public_id__in=event_ids, outbox_alias=outbox_alias)
    events.filter(outbox_id__in=ids, erased_at=None).update(erased_at=transactions.db_now(alias))
    run_on_outbox(outbox_alias, lambda tx: delete_entries(tx, ids, event_ids))


def count_awaiting_fan_out(criteria: Mapping[str, str]) -> int:
    """Count the matching entries that are waiting for fan-out in all reachable outboxes."""
    count = 0
    for outbox_alias in conf.current().OUTBOX_DATABASES:
        with suppress(OutboxUnreachable):
            count += run_on_outbox(outbox_alias, lambda tx: count_matching_entries(tx, criteria))
    return count


def read_latest_database_time() -> datetime:
    """Read the clock of each reachable database, and return the latest time.

    The clocks can differ. No event that already exists in these databases has a later `recorded_at`.
    """
    times = [transactions.db_now(conf.current().DATABASE)]
    for outbox_alias in conf.current().OUTBOX_DATABASES:
        with suppress(OutboxUnreachable):
            times.append(run_on_outbox(outbox_alias, lambda tx: transactions.db_now(tx.alias)))
    # Some clocks are rounded to a millisecond.
    return max(times) + timedelta(milliseconds=1)


def wait_for_fan_outs(alias: str) -> int:
    """Wait until the running fan-outs have committed, and return the highest primary key of any event.

    A running fan-out may have read outbox entries or endpoints before the caller changed them.
    """
    for outbox_alias in conf.current().OUTBOX_DATABASES:
        run_transaction(alias, partial(acquire_lock, name=get_fan_out_lock_name(outbox_alias)))
    # Workers that found the lock taken have skipped their fan-out, so wake them again.
    publisher.wake()
    return Event.objects.using(alias).aggregate(last=Max("pk"))["last"] or 0


def run_on_outbox[T](outbox_alias: str, work: Callable[[Tx], T]) -> T:
    """Run `work` in a short transaction on an outbox database.

    Raise OutboxUnreachable on a database error, unless the outbox is in the delivery database.
    """
    try:
        return run_transaction(outbox_alias, work)
    except (DatabaseError, InterfaceError, ConnectionDoesNotExist) as error:
        if outbox_alias == conf.current().DATABASE:
            raise
        raise OutboxUnreachable(outbox_alias, type(error).__name__) from error
