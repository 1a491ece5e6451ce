"""Repair an incident that affects every customer: withdraw wrong events, or recover all endpoints.

Both functions run their job in the calling process, so they need no worker. Call them outside a transaction.
"""

from collections.abc import Callable, Sequence
from datetime import datetime
from types import EllipsisType

from .actions.access.actor import Actor
from .actions.jobs.recover_all import Recovery, preview_recovery, read_recovery, start_recovery
from .actions.jobs.runner import run_until_finished
from .actions.jobs.withdraw import (
    Selection,
    Withdrawal,
    preview_withdrawal,
    read_withdrawal,
    start_withdrawal,
)
from .actions.python_caller import SYSTEM_ACTOR, Reference, owner_id, to_plain_value
from .exceptions import ActionError
from .models import Job

__all__ = ["Recovery", "Withdrawal", "recover_all", "withdraw_events"]


def withdraw_events(
    types: str | Sequence[str],
    *,
    since: datetime,
    until: datetime | None = None,
    tenant: Reference | EllipsisType = ...,
    dry_run: bool = False,
    progress: Callable[[Job], object] | None = None,
    actor: Actor = SYSTEM_ACTOR,
) -> Withdrawal:
    """Permanently stop sending the selected events, and return how many had already been delivered.

    It is safe to call this function again, which completes an interrupted withdrawal.

    Args:
        types: Event types, or prefix patterns such as `order.*`.
        since, until: The period in which the events were emitted, excluding `until`.
        tenant: Withdraw only this tenant's events. None is an error.
        dry_run: Only count the events.
        progress: Called with the job after each batch.

    Raises:
        ActionError: The job was canceled or has failed (`job_ended`), as when an outbox is unreachable.
        Conflict: `tenant` is set, and the selection matches an unfinished broadcast.
        InvalidRequest: The selection is invalid or matches no events.
        PermissionDenied: The actor may not cancel the events of all customers.
    """
    patterns = [types] if isinstance(types, str) else to_plain_value(types)
    selection = Selection(patterns, since, until, owner_id("tenant", tenant))
    if dry_run:
        return preview_withdrawal(actor, selection)
    return read_withdrawal(_run(start_withdrawal(actor, selection), progress))


def recover_all(
    *,
    since: datetime,
    enable: bool = False,
    dry_run: bool = False,
    progress: Callable[[Job], object] | None = None,
    actor: Actor = SYSTEM_ACTOR,
) -> Recovery:
    """Queue the events that all endpoints have missed since a time. The workers then send them.

    It is safe to call this function again, which completes an interrupted recovery.

    Args:
        since: The earliest time of emission.
        enable: Also enable the endpoints that have been disabled as failing since that time.
        dry_run: Only count the events and the endpoints.
        progress: Called with the job after each batch.

    Raises:
        ActionError: The job was canceled or has failed (`job_ended`).
        InvalidRequest: An argument is invalid.
        PermissionDenied: The actor may not recover the events of all customers.
    """
    counts = preview_recovery(actor, since=since, enable=enable)
    if dry_run:
        return counts
    job = start_recovery(actor, since=since, enable=enable, total=counts.deliveries)
    return read_recovery(_run(job, progress))


def _run(job: Job, progress: Callable[[Job], object] | None) -> Job:
    run_until_finished(job, progress=progress)
    if job.state != Job.State.SUCCEEDED:
        reason = job.error or "it was canceled"
        raise ActionError(f"job {job.public_id} did not finish: {reason}", code="job_ended")
    return job
