"""The state of pruning, which lets any worker continue a run and lets the doctor see whether it moves.

Each value is a `PipelineLock` row named `prune:<field>`. Times are in Unix milliseconds, and 0 is unset.
"""

from dataclasses import dataclass
from datetime import UTC, datetime, timedelta

from django.db.models import F, QuerySet

from ..models import PipelineLock
from . import transactions
from .transactions import atomic_with_client_timeouts

# The name of the row whose `value` is the delivery ID at which an interrupted scan resumes. The first run
# creates it.
CHECKPOINT_LOCK = "prune"
# The `ExpiringLock` of the worker that is pruning.
CLAIM_LOCK = "prune:claimed_until"
_TIME_FIELDS = ("requested_at", "pending_since", "progress_at", "failing_since", "due_at", "claimed_until")
_NAMES = [f"prune:{field}" for field in (*_TIME_FIELDS, "request_number")]


@dataclass(frozen=True, slots=True)
class PruningState:
    """What is known about past, current and future runs.

    Attributes:
        has_run: Whether any release has ever pruned this database.
        request_number: How many runs have been requested.
        requested_at: When the last run was requested.
        pending_since: When the run that is not finished yet was requested.
        progress_at: When a run last completed a batch or finished.
        failing_since: When the first error since the last finished run occurred.
        due_at: When the scheduler will request the next run, if its schedule is known.
        claimed_until: When the claim of the worker that is pruning expires.
    """

    has_run: bool
    request_number: int
    requested_at: datetime | None
    pending_since: datetime | None
    progress_at: datetime | None
    failing_since: datetime | None
    due_at: datetime | None
    claimed_until: datetime | None


def load_state(alias: str) -> PruningState:
    """Read the state in one query."""
    rows = PipelineLock.objects.using(alias).filter(name__in=[CHECKPOINT_LOCK, *_NAMES])
    values = {name.removeprefix("prune:"): value for name, value in rows.values_list("name", "value")}
    times = {field: _to_datetime(values.get(field, 0)) for field in _TIME_FIELDS}
    return PruningState(CHECKPOINT_LOCK in values, values.get("request_number", 0), **times)


def request_run(alias: str) -> None:
    """Ask the workers to prune. If a run is in progress, another one follows it."""
    now = _prepare_write(alias)
    with atomic_with_client_timeouts(alias):
        _select(alias, "request_number").update(value=F("value") + 1)
        _select(alias, "pending_since").filter(value=0).update(value=_to_value(now))
        _select(alias, "requested_at").update(value=_to_value(now))


def record_schedule(alias: str, next_run_in: timedelta | None) -> None:
    """Record when the scheduler will request the next run. None means that this is unknown."""
    now = _prepare_write(alias)
    _select(alias, "due_at").update(value=0 if next_run_in is None else _to_value(now + next_run_in))


def record_progress(alias: str) -> None:
    """Record that a run has completed a batch."""
    _select(alias, "progress_at").update(value=_to_value(_prepare_write(alias)))


def record_failure(alias: str) -> None:
    """Record that a step has failed. Only a finished run clears this."""
    _select(alias, "failing_since").filter(value=0).update(value=_to_value(_prepare_write(alias)))


def record_finish(alias: str, request_number: int) -> None:
    """Record that a run has finished. It satisfies the requests up to `request_number`."""
    record_progress(alias)
    with atomic_with_client_timeouts(alias):
        # The update changes nothing, but locks the row against a concurrent request.
        if _select(alias, "request_number").filter(value=request_number).update(value=request_number):
            _select(alias, "pending_since").update(value=0)
        _select(alias, "failing_since").update(value=0)


def _prepare_write(alias: str) -> datetime:
    """Create the missing rows, and return the database time."""
    rows = [PipelineLock(name=name) for name in _NAMES]
    PipelineLock.objects.using(alias).bulk_create(rows, ignore_conflicts=True)
    return transactions.db_now(alias)


def _select(alias: str, field: str) -> QuerySet[PipelineLock]:
    return PipelineLock.objects.using(alias).filter(name=f"prune:{field}")


def _to_value(at: datetime) -> int:
    return round(at.timestamp() * 1000)


def _to_datetime(value: int) -> datetime | None:
    return datetime.fromtimestamp(value / 1000, UTC) if value else None
