"""Make up for what the delivery database has lost in a restore or a failover."""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from datetime import datetime
from functools import partial
from typing import Final, NamedTuple

from ..db.transactions import Tx, run_transaction
from ..exceptions import Conflict
from ..models import Event, Job, OutboxEntry
from ..pipeline import publisher
from .access import audit
from .access.actor import Actor, require_operator
from .jobs.job import ACTIVE_STATES

BATCH_SIZE: Final = 1_000

# `recorded_at` and `transaction_id` stay, because they keep an event from endpoints that were created later.
_REOPEN_ENTRIES: Final = "UPDATE {table} SET dispatched_at = NULL WHERE id IN %(ids)s"


@dataclass(slots=True)
class LostEntries:
    """The entries of an outbox whose fan-out the delivery database has lost.

    Attributes:
        events: The number of events to send.
        oldest: When the first of those events was emitted.
        cancelled: The number of canceled and withdrawn events. Their fan-out only records the cancellation.
    """

    events: int = 0
    oldest: datetime | None = None
    cancelled: int = 0


class _Entry(NamedTuple):
    pk: int
    event_id: str
    recorded_at: datetime
    cancelled_at: datetime | None


def recover_outbox(actor: Actor, outbox_alias: str, *, dry_run: bool) -> LostEntries:
    """Make the lost entries of a separate outbox pending again, or only count them. It is safe to repeat.

    Raises:
        Conflict: An erasure or a withdrawal is unfinished, so its events could be sent.
        PermissionDenied: The actor is not an operator.
    """
    require_operator(actor)
    if Job.objects.filter(kind__in=[Job.Kind.ERASE, Job.Kind.WITHDRAW], state__in=ACTIVE_STATES).exists():
        raise Conflict(
            "an erasure or a withdrawal has not finished",
            fix="Start a worker, wait for the job, and run this command again.",
        )
    lost = LostEntries()
    for entries in _find_lost_entries(outbox_alias):
        times = [entry.recorded_at for entry in entries if entry.cancelled_at is None]
        lost.events += len(times)
        lost.cancelled += len(entries) - len(times)
        lost.oldest = min(filter(None, [lost.oldest, *times]), default=None)
        if not dry_run:
            run_transaction(outbox_alias, partial(_reopen_entries, entries=entries))
    if not dry_run:
        details = {"outbox": outbox_alias, "events": lost.events, "cancelled": lost.cancelled}
        audit.record(actor, "outbox.recovered", details=details)
        publisher.wake()
    return lost


def _find_lost_entries(outbox_alias: str) -> Iterator[list[_Entry]]:
    """Yield batches of lost entries, oldest first.

    Fan-out commits an event before it marks the entry, and pruning deletes the entry before the event. A
    healthy installation therefore has no such entries. An erased entry has been deleted.
    """
    dispatched = OutboxEntry.objects.using(outbox_alias).filter(dispatched_at__isnull=False).order_by("pk")
    after = 0
    while rows := list(dispatched.filter(pk__gt=after).values_list(*_Entry._fields)[:BATCH_SIZE]):
        entries = list(map(_Entry._make, rows))
        stored = Event.objects.only("public_id", "fanned_out_at", "cancelled_at", "erased_at")
        events = stored.in_bulk([entry.event_id for entry in entries], field_name="public_id")
        if lost := [entry for entry in entries if _is_lost(entry, events.get(entry.event_id))]:
            yield lost
        after = entries[-1].pk


def _is_lost(entry: _Entry, event: Event | None) -> bool:
    """Return whether the event, the end of its fan-out or its cancellation is missing."""
    if event is None:
        return True
    if event.erased_at is not None or event.cancelled_at is not None:
        return False
    return event.fanned_out_at is None or entry.cancelled_at is not None


def _reopen_entries(tx: Tx, entries: Sequence[_Entry]) -> None:
    statement = _REOPEN_ENTRIES.format(table=tx.dialect.outbox_by_id_sql)
    tx.execute(statement, {"ids": [entry.pk for entry in entries]})
