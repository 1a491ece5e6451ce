"""The state of pruning, which lets any worker continue a run and lets the doctor see whether it moves.

Each value is a `PipelineLock` row named `prune:<field>`. Times are in Unix milliseconds, and 0 is unset.
"""

from dataclasses import dataclass
from datetime import UTC, datetime, timedelta

from django.db.models import F, QuerySet

from .. import conf
from ..models import PipelineLock
from . import transactions
from .transactions import atomic_with_client_timeouts

# The name of the row whose `value` is the delivery ID at which an interrupted scan resumes. The first run
# creates it.
CHECKPOINT_LOCK = "prune"
# The rows with the event ID up to which old payloads have been removed or marked, and the one at which an
# interrupted scan of the marked events resumes.
PAYLOADS_CHECKPOINT = "prune:payloads"
OVERDUE_PAYLOADS_CHECKPOINT = "prune:overdue_payloads"
# The `ExpiringLock` of the worker that is pruning.
CLAIM_LOCK = "prune:claimed_until"
_TIME_FIELDS = ("requested_at", "pending_since", "progress_at", "failing_since", "due_at", "claimed_until")
_NAMES = [f"prune:{field}" for field in (*_TIME_FIELDS, "request_number")]


@dataclass(frozen=True, slots=True)
class PruningState:
    """What is known about past, current and future runs.

    Attributes:
        has_run: Whether any release has ever pruned this database.
        payloads_after: The event ID up to which old payloads have been removed, unless they are still needed.
        request_number: How many runs have been requested.
        requested_at: When the last run was requested.
        pending_since: When the run that is not finished yet was requested.
        progress_at: When a run last completed a batch or finished.
        failing_since: When the first error since the last finished run occurred.
        due_at: When the scheduler will request the next run, if its schedule is known.
        claimed_until: When the claim of the worker that is pruning expires.
    """

    has_run: bool
    payloads_after: int
    request_number: int
    requested_at: datetime | None
    pending_since: datetime | None
    progress_at: datetime | None
    failing_since: datetime | None
    due_at: datetime | None
    claimed_until: datetime | None


def load_state() -> PruningState:
    """Read the state in one query."""
    rows = PipelineLock.objects.filter(name__in=[CHECKPOINT_LOCK, PAYLOADS_CHECKPOINT, *_NAMES])
    values = {name.removeprefix("prune:"): value for name, value in rows.values_list("name", "value")}
    times = {field: _to_datetime(values.get(field, 0)) for field in _TIME_FIELDS}
    return PruningState(
        CHECKPOINT_LOCK in values, values.get("payloads", 0), values.get("request_number", 0), **times
    )


def load_checkpoint(name: str) -> int:
    """Return the key after which a scan continues."""
    return PipelineLock.objects.get_or_create(name=name)[0].value


def save_checkpoint(name: str, last_pk: int) -> None:
    """Record the key that a scan has reached, after `load_checkpoint()`."""
    PipelineLock.objects.filter(name=name).update(value=last_pk)


def request_run() -> None:
    """Ask the workers to prune. If a run is in progress, another one follows it."""
    now = _prepare_write()
    with atomic_with_client_timeouts(conf.current().DATABASE):
        _select("request_number").update(value=F("value") + 1)
        _select("pending_since").filter(value=0).update(value=_to_value(now))
        _select("requested_at").update(value=_to_value(now))


def record_schedule(next_run_in: timedelta | None) -> None:
    """Record when the scheduler will request the next run. None means that this is unknown."""
    now = _prepare_write()
    _select("due_at").update(value=0 if next_run_in is None else _to_value(now + next_run_in))


def record_progress() -> None:
    """Record that a run has completed a batch."""
    _select("progress_at").update(value=_to_value(_prepare_write()))


def record_failure() -> None:
    """Record that a step has failed. Only a finished run clears this."""
    _select("failing_since").filter(value=0).update(value=_to_value(_prepare_write()))


def record_finish(request_number: int) -> None:
    """Record that a run has finished. It satisfies the requests up to `request_number`."""
    record_progress()
    with atomic_with_client_timeouts(conf.current().DATABASE):
        # The update changes nothing, but locks the row against a concurrent request.
        if _select("request_number").filter(value=request_number).update(value=request_number):
            _select("pending_since").update(value=0)
        _select("failing_since").update(value=0)


def _prepare_write() -> datetime:
    """Create the missing rows, and return the database time."""
    rows = [PipelineLock(name=name) for name in _NAMES]
    PipelineLock.objects.bulk_create(rows, ignore_conflicts=True)
    return transactions.db_now()


def _select(field: str) -> QuerySet[PipelineLock]:
    return PipelineLock.objects.filter(name=f"prune:{field}")


def _to_value(at: datetime) -> int:
    return round(at.timestamp() * 1000)


def _to_datetime(value: int) -> datetime | None:
    return datetime.fromtimestamp(value / 1000, UTC) if value else None
