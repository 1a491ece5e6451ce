"""The progress of a background job, for its page in the admin and the portal."""

from typing import Any

from django.http import HttpRequest
from django.utils import timezone

from .. import conf
from ..actions.jobs.recover import UNCOUNTED
from ..core.counts import LowerBound
from ..models import Job
from ..ops.recovered import count_recovery_outcomes
from ..ops.undelivered.account import Account, load_account
from .live import watch_endpoints, watch_job


def build_progress_context(
    request: HttpRequest, job: Job, *, partner_id: str | None = None
) -> dict[str, Any]:
    """Return the token `live`, which is "" once nothing is left to wait for, and a finished job's results.

    The results are `recovered`, which has the outcomes of a recovery, the endpoint's `account`, and the
    number of events that are `remaining` after the job's own deliveries have finished. If the endpoint is
    disabled, `held` is the number of the job's deliveries that are pending.
    """
    if job.finished_at is None:
        if UNCOUNTED in job.params:
            job.total = LowerBound(job.total or 0)
        return {"recovered": None, "live": watch_job(request, job)}
    if job.kind != Job.Kind.RECOVER or job.endpoint is None:
        return {"recovered": None, "live": ""}
    alias = conf.current().DATABASE
    token = watch_endpoints(request, [job.endpoint.pk])
    outcomes = count_recovery_outcomes(alias, job)
    if outcomes is not None and (outcomes.waiting or outcomes.retrying):
        held = 0 if job.endpoint.state.enabled else outcomes.waiting + outcomes.retrying
        return {"recovered": outcomes, "live": token, "held": held}
    if job.state != Job.State.SUCCEEDED or job.endpoint.deleted_at:
        return {"recovered": outcomes, "live": ""}
    account = load_account(alias, job.endpoint, timezone.now(), partner_id=partner_id)
    remaining = _count_remaining(account, job)
    live = token if remaining else ""
    return {"recovered": outcomes, "live": live, "account": account, "remaining": remaining}


def _count_remaining(account: Account, job: Job) -> int:
    """Count the pending events that need no further action, for as long as one is older than the job.

    A recovery does not queue the retries that are almost due, or the events that are ordered behind a retry.
    """
    oldest_at = account.oldest_pending_at
    if oldest_at is None or oldest_at > job.created_at or account.later_retries:
        return 0
    return account.pending if account.endpoint.state.enabled else 0
