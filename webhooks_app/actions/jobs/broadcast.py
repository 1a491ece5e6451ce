"""The job that gives each subscribed tenant its own event.

The job visits the tenants in the order of their IDs. One transaction writes a batch of outbox entries, fans
them out and saves the last tenant ID, so a tenant gets one event whenever a worker crashes. Live events do
not wait behind the entries, because the entries are already dispatched when they become visible.

Workers serve endpoints in the order in which they became due. The job therefore adds deliveries only as fast
as the workers take them. It counts only its own deliveries, so that other traffic cannot stop it.
"""

import json
import sys
import time
from collections import Counter
from collections.abc import Callable, Collection, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from datetime import datetime, timedelta
from typing import Any, Final

from django.db import DatabaseError, InterfaceError, connections, transaction
from django.db.models import Max, QuerySet

from ... import conf
from ...core.compression import decode_body
from ...core.events import envelope
from ...core.formats import Event as FormatEvent
from ...core.ids import broadcast_event_id, broadcast_job_id
from ...core.matching.channels import split_channels
from ...core.matching.subscriptions import EventAttributes, is_subscribed
from ...db import transactions
from ...db.dialect import get_dialect
from ...db.transactions import Tx
from ...exceptions import Conflict, InvalidEvent, PermissionDenied
from ...models import Delivery, Endpoint, Event, Job, OutboxEntry
from ...pipeline import publisher
from ...pipeline.emitting.broadcasts import (
    BEGUN_ACTION,
    append_job_to_outbox,
    select_job_entries,
    store_job,
    store_job_of_entry,
)
from ...pipeline.emitting.deduplication import REUSED_ID_MESSAGE
from ...pipeline.emitting.emit import Draft, build_attributes, serialize
from ...pipeline.events.filters import FilterInput, load_filter
from ...pipeline.events.subscriptions import build_subscription
from ...pipeline.fan_out.batch import fan_out_as_bulk
from ...pipeline.scheduling.limits import SHARED_REFILL_SECONDS
from ...runtime.ids import new_id
from ..access import audit
from ..access.actor import Actor, require_django_permissions, require_operator
from ..retention.erase_outbox import OutboxUnreachable, run_on_outbox
from .job import BatchResult, JobBatch, parse_time_param
from .rows import save_params

# The job adds deliveries until they wait for a worker at this many endpoints.
MAX_DUE_ENDPOINTS = 100
# During live traffic, workers send few bulk deliveries at a time, and each pass reads the waiting endpoints
# again. A short queue keeps the passes short.
MAX_DUE_ENDPOINTS_WHILE_LIVE = 20
# A tenant counts as at most this many endpoints, and only for this long. Its deliveries can be waiting behind
# its own backlog, which must not slow the job for other tenants.
MAX_COUNTED_ENDPOINTS_PER_TENANT = 5
MAX_QUEUED_AGE = timedelta(seconds=10)
_LIVE_PERIOD: Final = timedelta(seconds=10)
_RECENT_EVENT_COUNT: Final = 500
# How long a batch waits until half of that room is free. It then proceeds with the room that there is, but
# with at least one tenant, so that a busy installation cannot stop the job.
MAX_WAIT_SECONDS = 0.25
_POLL_SECONDS: Final = 0.02


def store_broadcast(actor: Actor, draft: Draft, outbox_alias: str) -> tuple[Job, bool]:
    """Return the job for a draft, and whether it is new. Call this in a transaction on `outbox_alias`.

    If that database does not store the jobs, a new job is returned unsaved, and fan-out stores it.

    Raises:
        InvalidEvent: The draft's data is invalid, or a broadcast of another type uses its ID.
        PermissionDenied: The actor does not have platform scope.
    """
    if actor.scope != "platform":
        raise PermissionDenied("only the platform can broadcast", fix="Use a key with platform scope.")
    job = _build_job(actor, draft)
    jobs_alias = conf.current().DATABASE
    if outbox_alias == jobs_alias:
        job, is_created = store_job(job)
        if is_created:
            audit.record(actor, BEGUN_ACTION, job, details={"type": draft.type})
        else:
            _repeat(actor, job, draft)
        return job, is_created
    if draft.event_id is None:
        return job, append_job_to_outbox(outbox_alias, job, draft)
    with transaction.atomic(using=outbox_alias):  # A rejected ID leaves no entry.
        is_created = append_job_to_outbox(outbox_alias, job, draft)
        # Fan-out stores a job before it deletes the entry, so this order finds one of them. If the jobs'
        # database is down, the call must still work. Fan-out then discards a duplicate.
        with suppress(DatabaseError, InterfaceError), transaction.atomic(using=jobs_alias):
            if stored := Job.objects.filter(public_id=job.public_id).first():
                is_created = False
                _repeat(actor, stored, draft)
    return job, is_created


def _build_job(actor: Actor, draft: Draft) -> Job:
    settings = conf.current()
    _, payload = serialize(new_id("evt"), draft, settings)
    return Job(
        public_id=broadcast_job_id(draft.event_id, draft.environment) if draft.event_id else new_id("job"),
        environment=draft.environment,
        payload=payload,
        params={
            "type": draft.type,
            "event_id": draft.event_id,
            "channels": draft.channels,
            "occurred_at": draft.occurred_at.isoformat(),
            "expires_at": draft.expires_at and draft.expires_at.isoformat(),
            "api_version": settings.API_VERSION,
            "attributes": build_attributes(draft),
        },
        actor_kind=actor.kind,
        actor_id=actor.id,
        request_id=actor.request_id,
    )


def _repeat(actor: Actor, job: Job, draft: Draft) -> None:
    if job.params["type"] != draft.type:
        raise InvalidEvent("event_id", REUSED_ID_MESSAGE)
    _requeue_if_failed(actor, job)


def resume_broadcast(actor: Actor, job: Job) -> Job:
    """Continue a failed broadcast with the tenants that it has not reached.

    Raises:
        Conflict: The job is not a failed broadcast.
        PermissionDenied: The actor is not an operator, or is a staff user who cannot add events.
    """
    require_operator(actor)
    require_django_permissions(actor, {"add_event"})
    with transaction.atomic(using=conf.current().DATABASE):
        if not _requeue_if_failed(actor, job):
            raise Conflict("only a failed broadcast can be resumed")
    return job


def _requeue_if_failed(actor: Actor, job: Job) -> bool:
    failed = Job.objects.filter(pk=job.pk, kind=Job.Kind.BROADCAST, state=Job.State.FAILED)
    now = transactions.db_now()
    if not failed.update(
        state=Job.State.QUEUED, error="", finished_at=None, progress_at=now, claimed_until=now
    ):
        return False
    job.refresh_from_db()
    audit.record(actor, "broadcast.resumed", job, now=now)
    publisher.wake_on_commit(conf.current().DATABASE, publisher.RUN_JOBS)
    return True


# Selects broadcasts by the parameters of their jobs.
BroadcastTest = Callable[[Mapping[str, Any]], bool]


def discard_broadcasts(channel: str, environment: str | None) -> None:
    """Cancel the broadcasts to a channel that still store their payload, and remove the payload."""
    cancel_broadcasts(
        lambda params: (
            channel in split_channels(params["channels"]) and environment in (None, params["environment"])
        )
    )


def cancel_broadcasts(is_selected: BroadcastTest) -> None:
    """Cancel the selected broadcasts that can still run or be resumed, and remove their payload."""
    # Fan-out could otherwise start the jobs that are still in an outbox.
    for entry in _find_waiting_entries(is_selected):
        with transaction.atomic(using=conf.current().DATABASE):
            store_job_of_entry(entry)
    now = transactions.db_now()
    _select_unfinished().filter(public_id__in=_find_stored_ids(is_selected)).update(
        state=Job.State.CANCELLED, payload=None, cancel_requested_at=now, finished_at=now, claimed_until=None
    )


def find_unfinished_broadcasts(is_selected: BroadcastTest) -> list[str]:
    """Return the job IDs of the broadcasts that `cancel_broadcasts()` would cancel."""
    waiting_ids = {entry.event_id for entry in _find_waiting_entries(is_selected)}
    return sorted(waiting_ids.union(_find_stored_ids(is_selected)))


def find_broadcast_times(running_at: datetime) -> list[datetime]:
    """Return the `occurred_at` of each broadcast that had been emitted at that time, but had not finished."""
    rows = Job.objects.filter(kind=Job.Kind.BROADCAST).exclude(finished_at__lt=running_at)
    times = map(datetime.fromisoformat, rows.values_list("params__occurred_at", flat=True))
    return [occurred_at for occurred_at in times if occurred_at < running_at]


def _select_unfinished() -> QuerySet[Job]:
    return Job.objects.filter(kind=Job.Kind.BROADCAST, payload__isnull=False)


def _find_stored_ids(is_selected: BroadcastTest) -> list[str]:
    jobs = _select_unfinished().defer("payload")
    return [job.public_id for job in jobs if is_selected({**job.params, "environment": job.environment})]


def _find_waiting_entries(is_selected: BroadcastTest) -> list[OutboxEntry]:
    settings = conf.current()
    entries: list[OutboxEntry] = []
    for outbox_alias in set(settings.OUTBOX_DATABASES) - {settings.DATABASE}:
        with suppress(OutboxUnreachable):  # The caller's job reports this.
            entries += run_on_outbox(outbox_alias, lambda tx: list(select_job_entries(tx.alias)))
    described = [(entry, json.loads(str(entry.attributes))["params"]) for entry in entries]
    return [entry for entry, params in described if is_selected({**params, "environment": entry.environment})]


@dataclass(frozen=True, slots=True, kw_only=True)
class _BroadcastBatch(JobBatch):
    """Unsaved outbox entries. `cursor` counts the batches.

    Attributes:
        last_tenant: The last tenant that was examined.
        queued_event_ids: The events of earlier batches that still wait for a worker.
    """

    last_tenant: str
    queued_event_ids: Sequence[str]


class BroadcastSteps:
    """Runs a broadcast. `done` counts the tenants that got an event, and `skipped` the other tenants."""

    def find_batch(self, job: Job) -> JobBatch:
        """Wait until the workers have room, and build the entries of the next tenants."""
        endpoints = _select_endpoints(job)
        if job.total is None:  # Counting here keeps the caller's transaction and the fan-out short.
            Job.objects.filter(pk=job.pk).update(total=endpoints.values("tenant_id").distinct().count())
        expires_at = parse_time_param(job.params, "expires_at")
        if expires_at is not None and expires_at <= transactions.db_now():
            return JobBatch((), job.cursor, is_last=True)
        size, queued_event_ids = _wait_for_room(job)
        following = endpoints.filter(tenant_id__gt=job.params["after_tenant"]).order_by("tenant_id")
        tenant_ids = list(map(str, following.values_list("tenant_id", flat=True)[:size]))
        if not tenant_ids:
            return JobBatch((), job.cursor, is_last=True)
        entries = {tenant_id: _build_entry(job, tenant_id) for tenant_id in tenant_ids}
        matching = {
            endpoint.tenant_id
            for endpoint in endpoints.filter(tenant_id__in=entries).order_by()
            if _is_match(endpoint, entries[str(endpoint.tenant_id)])
        }
        rows = _drop_existing([entry for entry in entries.values() if entry.tenant_id in matching])
        return _BroadcastBatch(
            rows,
            job.cursor + 1,
            is_last=len(tenant_ids) < size,
            skipped=len(entries) - len(rows),
            last_tenant=tenant_ids[-1],
            queued_event_ids=queued_event_ids,
        )

    def process_batch(self, tx: Tx, job: Job, batch: JobBatch, now: datetime) -> BatchResult:
        """Write the entries and fan them out. The workers fan out any entry that is left pending."""
        if not isinstance(batch, _BroadcastBatch):
            return BatchResult()
        # An entry must not overtake the earlier events of its tenant.
        waiting_tenants = _find_tenants_with_pending_entries([entry.tenant_id for entry in batch.rows])
        for entry in batch.rows:
            entry.pk = None  # A rolled-back attempt may have set it.
            entry.recorded_at = now
        OutboxEntry.objects.bulk_create(batch.rows)
        fan_out_as_bulk(tx, [entry.pk for entry in batch.rows if entry.tenant_id not in waiting_tenants], now)
        queued = [*batch.queued_event_ids, *(entry.event_id for entry in batch.rows)]
        save_params(tx, job.pk, {**job.params, "after_tenant": batch.last_tenant, "queued_events": queued})
        return BatchResult(done=len(batch.rows), skipped=batch.skipped)


def _select_endpoints(job: Job) -> QuerySet[Endpoint]:
    """Disabled endpoints are included, because they can recover the event later."""
    existing = Endpoint.objects.filter(pk__lte=job.params["last_endpoint"], deleted_at=None)
    return existing.filter(tenant_id__isnull=False, environment=job.environment)


def _find_tenants_with_pending_entries(tenant_ids: Collection[str]) -> set[str | None]:
    pending = OutboxEntry.objects.filter(dispatched_at=None, set_aside_at=None, tenant_id__in=tenant_ids)
    return set(pending.values_list("tenant_id", flat=True).distinct())


def _wait_for_room(job: Job) -> tuple[int, list[str]]:
    """Return the number of endpoints whose tenants the next batch can cover, and the events still queued."""
    if conf.current().QUEUE == "inline":  # Nothing is sent until the job has finished.
        return MAX_DUE_ENDPOINTS, []
    limit = MAX_DUE_ENDPOINTS
    if _has_live_traffic(job):
        limit = min(limit, MAX_DUE_ENDPOINTS_WHILE_LIVE)
    deadline = time.monotonic() + MAX_WAIT_SECONDS
    event_ids = job.params["queued_events"]
    while True:
        queued = _count_queued(event_ids)
        event_ids = list(queued)
        room = limit - sum(min(count, MAX_COUNTED_ENDPOINTS_PER_TENANT) for count in queued.values())
        if room >= limit // 2 or time.monotonic() >= deadline:
            return max(1, room), event_ids
        time.sleep(_POLL_SECONDS)


def _has_live_traffic(job: Job) -> bool:
    # With a subquery instead of these bounds, PostgreSQL reads the whole table unless it is very large.
    last = Event.objects.aggregate(last=Max("pk", default=0))["last"]
    newest = Event.objects.filter(pk__gt=last - _RECENT_EVENT_COUNT, pk__lte=last)
    recent = newest.filter(recorded_at__gt=transactions.db_now() - _LIVE_PERIOD)
    return recent.exclude(occurred_at=datetime.fromisoformat(job.params["occurred_at"])).exists()


def _count_queued(event_ids: Collection[str]) -> Counter[str]:
    """Return at how many of its tenant's endpoints each event waits for a worker, or 1 before its fan-out.

    The queries select only by event ID, so that the database cannot choose to scan a backlog.
    """
    now = transactions.db_now()
    oldest = now - MAX_QUEUED_AGE
    # This includes endpoints that wait for a shared rate limit, for which live events compete with them.
    soon = now + timedelta(seconds=SHARED_REFILL_SECONDS)
    deliveries = Delivery.objects.filter(event__public_id__in=event_ids, attempts=0, lease_token=None)
    deliveries = deliveries.filter(endpoint__state__held_from=None)  # Neither paused nor suspended.
    entries = OutboxEntry.objects.filter(event_id__in=event_ids)
    queued = Counter(
        event_id
        for event_id, tenant_id, created_at, next_at in deliveries.values_list(
            "event__public_id", "endpoint__tenant_id", "created_at", "endpoint__state__next_at"
        )
        if tenant_id is not None and created_at > oldest and next_at is not None and next_at <= soon
    )
    queued.update(
        event_id
        for event_id, recorded_at, dispatched_at in entries.values_list(
            "event_id", "recorded_at", "dispatched_at"
        )
        if dispatched_at is None and recorded_at > oldest
    )
    return queued


def _build_entry(job: Job, tenant_id: str) -> OutboxEntry:
    params = job.params
    event_id = broadcast_event_id(job.public_id, tenant_id)
    occurred_at = datetime.fromisoformat(params["occurred_at"])
    head, _ = envelope.build_parts(
        id=event_id,
        type=params["type"],
        api_version=params["api_version"],
        occurred_at=occurred_at,
        tenant_id=tenant_id,
        identity_id=None,
        data=None,
        max_bytes=sys.maxsize,  # The size was checked when the job was created.
    )
    dialect = get_dialect(connections[conf.current().DATABASE])
    return OutboxEntry(
        event_id=event_id,
        type=params["type"],
        tenant_id=tenant_id,
        channels=params["channels"],
        environment=str(job.environment),
        body=b"null".join(dialect.encode_body((head, bytes(job.payload or b"")))),
        occurred_at=occurred_at,
        expires_at=parse_time_param(params, "expires_at"),
        attributes=params["attributes"],
    )


def _is_match(endpoint: Endpoint, entry: OutboxEntry) -> bool:
    # Fan-out checks whether the tenant still belongs to the partner that configured the endpoint.
    attributes = EventAttributes(
        type=entry.type,
        tenant_id=entry.tenant_id,
        partner_id=endpoint.chosen_by_partner,
        identity_id=None,
        environment=entry.environment,
        channels=split_channels(entry.channels),
    )
    if not is_subscribed(build_subscription(endpoint), attributes):
        return False
    payload_filter = load_filter(endpoint.filter, endpoint.formats)
    if payload_filter is None:
        return True
    event = FormatEvent(decode_body(entry.body), attributes=entry.attributes)
    return FilterInput(event).matches(payload_filter)


def _drop_existing(entries: Collection[OutboxEntry]) -> Sequence[OutboxEntry]:
    """Events can outlive an earlier job with the same ID, if their tenant has a longer retention period."""
    event_ids = [entry.event_id for entry in entries]
    existing = {
        *Event.objects.filter(public_id__in=event_ids).values_list("public_id", flat=True),
        *OutboxEntry.objects.filter(event_id__in=event_ids).values_list("event_id", flat=True),
    }
    return [entry for entry in entries if entry.event_id not in existing]
