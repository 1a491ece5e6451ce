"""Jobs: recovery in the background, begun by a row; workers take it batch by batch."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from datetime import datetime
from typing import Any, Protocol

from django.db import transaction
from django.db.models import Q, QuerySet

from ... import conf
from ...core.texts import say
from ...db import transactions
from ...db.transactions import Tx
from ...exceptions import Conflict, InvalidRequest
from ...ids import new_id
from ...models import Endpoint, Job
from ...pipeline import publisher
from ...pipeline.quotas import ROW
from ...pipeline.work import Ended
from ..access import audit
from ..access.actor import CHANGE_JOB, WEBHOOKS_REPLAY, Actor, require, require_django, require_operator
from ..access.quotas import charge
from ..access.visible import get_job

OPEN = (Job.State.QUEUED, Job.State.RUNNING)
MAX_TOTAL = 1_000_000
_NOTHING: Mapping[str, Any] = {}


def cancel_job(actor: Actor, job: Job) -> Job:
    """End a job after the batch that is being worked on; what it has queued stays queued.

    Raises:
        Conflict: `job_ended`, unless it was cancelled before.
        NotFound: `job_not_found`.
        PermissionDenied: without `webhooks:replay`, a key of one environment for a job of both, and for an
            erasure everybody but the operator; staff need Django's `change_job` for it.
    """
    require(actor, WEBHOOKS_REPLAY)
    alias = conf.current().DATABASE
    fresh = get_job(actor, job.public_id)
    is_erasure = fresh.kind == Job.Kind.ERASE
    if is_erasure or (fresh.environment is None and actor.environment is not None):
        require_operator(actor)
    if is_erasure:
        require_django(actor, {CHANGE_JOB})
    with transaction.atomic(using=alias):
        now = transactions.db_now(alias)
        rows = Job.objects.using(alias).filter(pk=fresh.pk, state__in=OPEN)
        forget_labels(rows.filter(unclaimed(now)))
        ended = rows.filter(unclaimed(now)).update(
            state=Job.State.CANCELLED, cancel_requested_at=now, finished_at=now, claimed_until=None
        )
        if ended or rows.update(cancel_requested_at=now):
            audit.record(actor, "job.cancelled", fresh, now=now)
        fresh.refresh_from_db(using=alias)
    if fresh.state not in (*OPEN, Job.State.CANCELLED):
        raise Conflict(
            "the job has already finished",
            code="job_ended",
            fix="Only queued or running jobs can be cancelled.",
        )
    return fresh


def forget_labels(ending: QuerySet[Job]) -> None:
    """Remove from erasures that end what they looked for: it may be what was to be forgotten."""
    ending.filter(kind=Job.Kind.ERASE).update(params={})


def unclaimed(now: datetime) -> Q:
    """Return the condition that no worker is at the job at `now`."""
    return Q(claimed_until__isnull=True) | Q(claimed_until__lte=now)


def count(rows: QuerySet[Any], path: str) -> int:
    """Return how many rows a job is about. Raises InvalidRequest at `path` for more than one job may do."""
    total = rows.order_by()[: MAX_TOTAL + 1].count()
    if total > MAX_TOTAL:
        raise InvalidRequest(
            [(path, say("selects more than {most} events; choose less", most=f"{MAX_TOTAL:,}"))]
        )
    return total


def endpoint_of(alias: str, job: Job) -> Endpoint | None:
    """Return the endpoint that a job is about, unless it is deleted."""
    rows = Endpoint.objects.using(alias).filter(deleted_at__isnull=True)
    return rows.filter(pk=job.endpoint_id or 0).first()


def begin(
    actor: Actor,
    kind: Job.Kind,
    *,
    endpoint: Endpoint | None,
    total: int | None,
    params: Mapping[str, Any],
    action: str,
    target: str | None = None,
    details: Mapping[str, Any] = _NOTHING,
) -> Job:
    """Write the row of a job and its audit; the commit rings for a worker.

    Args:
        endpoint: the job is about; None: about whatever the actor can see.
        total: as counted, at most MAX_TOTAL; None where counting would keep others waiting.
        params: as JSON; what the worker goes by.
        action: of the audit, `webhook.recovery_begun`.
        target: of the audit, the id of a tenant; None: the endpoint, or else the job.
        details: of the audit, besides the job and its total.

    Raises QuotaExceeded when the rows that it would leave do not fit into the actor's storage quota.
    """
    alias = conf.current().DATABASE
    with transaction.atomic(using=alias):
        now = transactions.db_now(alias)
        job = Job.objects.using(alias).create(
            public_id=new_id("job"),
            kind=kind,
            endpoint=endpoint,
            params=dict(params),
            total=total,
            actor_kind=actor.kind,
            actor_id=actor.id,
            request_id=actor.request_id,
            created_at=now,
            **_owner(actor, endpoint),
        )
        told = {"job": job.public_id, "total": total, **details}
        audit.record(actor, action, target or endpoint or job, details=told, now=now)
        publisher.wake_on_commit(alias, publisher.RUN_JOBS)
        charge(actor, ROW * (total or 0))
    return job


def _owner(actor: Actor, endpoint: Endpoint | None) -> dict[str, str | None]:
    if endpoint is not None:
        return {
            "tenant_id": endpoint.tenant_id,
            "partner_id": endpoint.partner_id,
            "environment": endpoint.environment,
        }
    owner = {} if actor.scope == "platform" else {f"{actor.scope}_id": actor.scope_id}
    return {**owner, "environment": actor.environment}


BATCH = 500


@dataclass(frozen=True, slots=True)
class Portion:
    """The next batch of a job: its rows, and the key up to which the job is done with it.

    `skipped` were looked at and left out. `is_last`: nothing is left after it.
    """

    rows: Sequence[Any]
    reached: int
    is_last: bool
    skipped: int = 0


@dataclass(slots=True)
class Written:
    """What a batch did: rows done and skipped, deliveries that ended.

    `stop`: the error with which the job fails here. `rest`: seconds after which it goes on, even though the
    batch was the last; None when there is nothing to wait for. `is_over`: the job ended with this
    batch. `at`: when.
    """

    done: int = 0
    skipped: int = 0
    stop: str = ""
    rest: float | None = None
    ended: Sequence[Ended] = ()
    is_over: bool = False
    at: datetime | None = None


class Steps(Protocol):
    """How the jobs of one kind are done."""

    def look(self, alias: str, job: Job) -> Portion:
        """Find the next batch; takes no locks, and may find less than there is."""

    def write(self, tx: Tx, job: Job, portion: Portion, now: datetime) -> Written:
        """Do the batch, with raw SQL; the transaction may be repeated."""


def moment_of(params: Mapping[str, Any], name: str) -> datetime | None:
    """Return a moment that was stored with a job, if it was."""
    return None if params[name] is None else datetime.fromisoformat(params[name])
