"""The outboxes' part of an erasure: entries are deleted in short transactions of their own databases."""

from collections.abc import Callable, Collection, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from datetime import datetime, timedelta
from functools import partial
from typing import Any, Final, NamedTuple, TypeVar

from django.db import DatabaseError, InterfaceError, transaction
from django.db.models import Max
from django.utils.connection import ConnectionDoesNotExist

from ... import conf
from ...db import transactions
from ...db.locks import fan_out_lock, wait_for
from ...db.transactions import Tx, run_transaction
from ...models import Event, Job, OutboxEntry
from ...pipeline import publisher
from ..access import audit
from ..access.actor import Actor, require_operator
from ..jobs.rows import walk

LABELS: Final = {"tenant_id": 128, "identity_id": 128, "subject": 256}
# As long as the column that holds a job's error.
MAX_ERROR: Final = 200
UNREACHABLE: Final = "outbox_unreachable"
_FIX: Final = "make these DATABASES aliases reachable, then erase again"


@dataclass(slots=True)
class Progress:
    """The state of an erasure between two batches.

    `before`: later events are not meant. `outboxes` are still to be emptied: by alias the key that is reached
    and the last one, None as long as nobody has asked. `unreachable`: by alias why. `last`: key of the last
    event to look at, None until the outboxes are empty. `busy`: deliveries that were being sent.
    """

    labels: Mapping[str, str]
    before: datetime
    outboxes: dict[str, tuple[int, int | None]]
    unreachable: dict[str, str]
    last: int | None
    busy: list[int]

    @classmethod
    def of(cls, job: Job) -> "Progress":
        """Return where the job is."""
        params: Mapping[str, Any] = job.params
        before = params.get("before")
        return cls(
            labels={name: params[name] for name in LABELS if name in params},
            before=job.created_at if before is None else datetime.fromisoformat(before),
            outboxes={alias: (reached, last) for alias, (reached, last) in _outboxes(params).items()},
            unreachable=dict(params.get("unreachable", {})),
            last=params.get("last"),
            busy=list(params.get("busy", [])),
        )

    def params(self) -> dict[str, Any]:
        """Return it as the job keeps it."""
        return {
            **self.labels,
            "before": self.before.isoformat(),
            "outboxes": self.outboxes,
            "unreachable": self.unreachable,
            "last": self.last,
            "busy": self.busy,
        }

    def error(self) -> str:
        """Return with what the job fails at its end, "" if all that it looked for is gone."""
        if not self.unreachable:
            return ""
        names = ", ".join(f"{alias} ({why})" for alias, why in sorted(self.unreachable.items()))
        most = MAX_ERROR - len(f"{UNREACHABLE}: ; {_FIX}")
        return f"{UNREACHABLE}: {names if len(names) <= most else names[: most - 1] + '…'}; {_FIX}"


def _outboxes(params: Mapping[str, Any]) -> Mapping[str, tuple[int, int | None]]:
    known: Mapping[str, tuple[int, int | None]] | None = params.get("outboxes")
    return dict.fromkeys(conf.current().OUTBOX_DATABASES, (0, None)) if known is None else known


def release_entries(actor: Actor, *, outbox_alias: str, ids: Collection[int]) -> int:
    """Let entries that were set aside wait for the fan-out again; return how many.

    Others are left alone. One whose event id belongs to another event will be set aside again at once.

    Args:
        outbox_alias: the database they are in.
        ids: their keys.

    Raises:
        PermissionDenied: not the operator.
    """
    require_operator(actor)
    with transaction.atomic(using=outbox_alias), transaction.atomic(using=conf.current().DATABASE):
        aside = OutboxEntry.objects.using(outbox_alias).filter(
            pk__in=ids, set_aside_at__isnull=False, dispatched_at__isnull=True
        )
        event_ids = sorted(aside.select_for_update().values_list("event_id", flat=True))
        aside.update(set_aside_at=None, failures=0)
        if event_ids:
            details = {"outbox": outbox_alias, "event_ids": event_ids}
            audit.record(actor, "outbox.released", details=details)
            publisher.wake_on_commit(outbox_alias)
    return len(event_ids)


class Labelled(NamedTuple):
    """An entry with the labels that were asked for. `waits`: no fan-out has finished with it."""

    id: int
    event_id: str
    waits: bool


def read_labelled(
    tx: Tx, labels: Mapping[str, str], before: datetime, *, between: tuple[int, int], limit: int
) -> list[Labelled]:
    """Return entries that were recorded up to `before`, in the order of their keys, the first excluded.

    Args:
        labels: values of `tenant_id`, `identity_id` and `subject`, at least one.
        between: keys, the first excluded.
    """
    low, high = between
    entries = OutboxEntry.objects.using(tx.alias).filter(
        pk__gt=low, pk__lte=high, recorded_at__lte=before, **labels
    )
    rows = entries.order_by("pk").values_list("pk", "event_id", "dispatched_at")[:limit]
    return [Labelled(pk, event_id, dispatched_at is None) for pk, event_id, dispatched_at in rows]


def count_labelled(tx: Tx, labels: Mapping[str, str]) -> int:
    """Return how many entries with these labels no fan-out has finished with."""
    return OutboxEntry.objects.using(tx.alias).filter(dispatched_at__isnull=True, **labels).count()


def last_key(tx: Tx) -> int:
    """Return the highest key of the outbox."""
    return OutboxEntry.objects.using(tx.alias).aggregate(last=Max("pk"))["last"] or 0


def delete_entries(tx: Tx, ids: Collection[int], event_ids: Collection[str]) -> None:
    """Delete entries by key and event id: an outbox that was set back gives its keys to other events."""
    if ids:
        condition, values = tx.dialect.among("id", sorted(ids))
        same, names = tx.dialect.among("event_id", sorted(event_ids))
        tx.execute(f"DELETE FROM webhooks_app_outboxentry WHERE {condition} AND {same}", [*values, *names])


T = TypeVar("T")

BATCH = 500

Entry = tuple[int, str]


class OutboxUnreachable(Exception):
    """A database of the outbox does not answer, or the settings do not name it any more; `why` in a word."""

    def __init__(self, outbox_alias: str, why: str) -> None:
        super().__init__(f"{outbox_alias}: {why}")
        self.outbox_alias = outbox_alias
        self.why = why


def empty_outboxes(progress: Progress) -> int:
    """Delete the next entries with the labels, dispatched or not, of every outbox that is not empty yet.

    Returns:
        How many of them had not been fanned out.
    """
    waiting = 0
    for outbox_alias in list(progress.outboxes):
        try:
            waiting += _empty(progress, outbox_alias)
        except OutboxUnreachable as error:
            progress.unreachable[outbox_alias] = error.why
            del progress.outboxes[outbox_alias]
    return waiting


def _empty(progress: Progress, outbox_alias: str) -> int:
    after, last = progress.outboxes[outbox_alias]
    if last is None:
        last = reach(outbox_alias, last_key)

    def read(low: int, high: int, limit: int) -> Sequence[Labelled]:
        def look(tx: Tx) -> list[Labelled]:
            return read_labelled(tx, progress.labels, progress.before, between=(low, high), limit=limit)

        return reach(outbox_alias, look)

    found = walk(read, lambda entry: entry.id, after=after, last=last, limit=BATCH)
    delete(outbox_alias, [(entry.id, entry.event_id) for entry in found.rows])
    if found.reached >= last:
        del progress.outboxes[outbox_alias]
    else:
        progress.outboxes[outbox_alias] = (found.reached, last)
    return sum(entry.waits for entry in found.rows)


def delete(outbox_alias: str, entries: Sequence[Entry]) -> None:
    """Delete entries, given by key and event id. Raises OutboxUnreachable."""
    ids, event_ids = [key for key, _ in entries], [event_id for _, event_id in entries]
    reach(outbox_alias, lambda tx: delete_entries(tx, ids, event_ids))


def count_waiting(labels: Mapping[str, str]) -> int:
    """Return how many entries with the labels are not fanned out, in those outboxes that answer."""
    count = 0
    for outbox_alias in conf.current().OUTBOX_DATABASES:
        with suppress(OutboxUnreachable):
            count += reach(outbox_alias, lambda tx: count_labelled(tx, labels))
    return count


def latest_clock() -> datetime:
    """Return the time of that database whose clock is ahead: what was recorded by now is not later."""
    moments = [transactions.db_now(conf.current().DATABASE)]
    for outbox_alias in conf.current().OUTBOX_DATABASES:
        with suppress(OutboxUnreachable):
            moments.append(reach(outbox_alias, lambda tx: transactions.db_now(tx.alias)))
    # Some clocks are rounded to a millisecond.
    return max(moments) + timedelta(milliseconds=1)


def settle(alias: str) -> int:
    """Wait for fan-outs that may have read what is deleted now; return the key of the last event."""
    for outbox_alias in conf.current().OUTBOX_DATABASES:
        run_transaction(alias, partial(wait_for, name=fan_out_lock(outbox_alias)))
    # Whoever came while it was locked has gone away again.
    publisher.wake()
    return Event.objects.using(alias).aggregate(last=Max("pk"))["last"] or 0


def reach(outbox_alias: str, work: Callable[[Tx], T]) -> T:
    """Do it in a short transaction of that database, which other databases than the delivery's may refuse.

    Raises OutboxUnreachable.
    """
    try:
        return run_transaction(outbox_alias, work)
    except (DatabaseError, InterfaceError, ConnectionDoesNotExist) as error:
        if outbox_alias == conf.current().DATABASE:
            raise
        raise OutboxUnreachable(outbox_alias, type(error).__name__) from error
