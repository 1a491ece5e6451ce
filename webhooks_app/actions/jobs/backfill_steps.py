"""Run the batches of a backfill.

One transaction stores a batch's events, their deliveries and the job's position, so a row is queued once
whenever a worker crashes. `done` counts the queued rows, and `cursor` the batches.
"""

import json
import logging
from collections.abc import Sequence
from dataclasses import dataclass
from datetime import datetime
from typing import Final, NamedTuple

from django.db.models import F, Max, Q

from ... import conf
from ...core.formats import Event as FormatEvent
from ...core.matching.channels import split_channels
from ...core.matching.ordering import ordering_owner
from ...core.matching.subscriptions import NONE, EventAttributes, get_ordering_group, is_subscribed
from ...db.tenancy import load_partner_ids
from ...db.transactions import Tx, open_cursor, run_transaction
from ...exceptions import QuotaExceeded
from ...models import Delivery, Endpoint, Event, Job
from ...models.delivery import BULK, ORDERED
from ...pipeline.deliveries import requeue
from ...pipeline.deliveries.requeue import QueueItem
from ...pipeline.emitting.backfills import Audience, RowEvent, RowKey, Source, store_events
from ...pipeline.emitting.emit import Draft
from ...pipeline.emitting.quotas import ROW_BYTES
from ...pipeline.events.filters import FilterInput, load_filter
from ...pipeline.events.subscriptions import build_subscription
from ..access.actor import Actor
from ..access.quotas import charge
from ..deliveries.cancel import select_pending
from ..retention.erase_criteria import Criteria, matches_draft
from .backfill import get_audience, list_sources
from .job import ACTIVE_STATES, BatchResult, JobBatch, get_job_endpoint
from .queue_batch import lock_orderings
from .rows import save_params

logger = logging.getLogger("webhooks_app.jobs")

# A batch takes about 40 statements, whatever its size.
BATCH_SIZE = 1_000
# Listing keys reads all of a tenant's remaining rows, so the job keeps this many for its next batches.
MAX_KEPT_KEYS = 10_000
# The job waits while this many deliveries have not been tried. New events overtake them, unless the endpoint
# is ordered.
MAX_UNTRIED = 5_000
MAX_UNTRIED_IN_ORDER = 200
WAIT_SECONDS: Final = 1.0
_ERASED: Final = "erased"


class _Position(NamedTuple):
    """The index of the current model, its listed keys that are left, and the last one if more can follow."""

    model: int = 0
    after: RowKey | None = None
    keys: Sequence[RowKey] = ()

    def list_keys(self, source: Source, audience: Audience) -> _Position:
        """Return the position with the next keys, if it has none left."""
        if self.keys:
            return self
        keys = source.list_keys(audience, self.after, MAX_KEPT_KEYS)
        after = keys[-1] if len(keys) == MAX_KEPT_KEYS else None
        return _Position(self.model, after, list(dict.fromkeys(keys)))

    def advance(self, count: int) -> _Position:
        """Return the position after `count` more rows."""
        keys = self.keys[count:]
        return self._replace(keys=keys) if keys or self.after else _Position(self.model + 1)


@dataclass(frozen=True, slots=True, kw_only=True)
class _BackfillBatch(JobBatch):
    """The rows are instances of `RowEvent`.

    Attributes:
        position: The job's position after the batch.
        last_event_pk: The events up to this key were committed before the rows were read.
        live_types: The types that the rows' changes emit.
    """

    position: _Position
    failed: int
    partners: dict[str, str]
    last_event_pk: int
    live_types: Sequence[str]


class BackfillSteps:
    """Reads the next rows when the endpoint has room for them, and queues those that it subscribes to."""

    def find_batch(self, job: Job) -> JobBatch:
        """Serialize the next rows."""
        endpoint = get_job_endpoint(job)
        if endpoint is None:
            return JobBatch((), job.cursor, is_last=True)
        size = _measure_room(endpoint)
        if not size:
            return JobBatch((), job.cursor, is_last=False)
        position = _Position(*json.loads(bytes(job.payload or b"[]")))
        source = _get_source(endpoint, job.params["models"][position.model])
        position = position.list_keys(source, get_audience(endpoint))
        last_event_pk = Event.objects.aggregate(last=Max("pk", default=0))["last"]
        read = source.read(get_audience(endpoint), position.keys[:size])
        position = position.advance(read.count)
        if read.errors:
            logger.error(
                "Backfill %s skips these rows of %s, which could not be serialized: %s",
                *(job.public_id, source.label, ", ".join(read.errors)),
                exc_info=next(iter(read.errors.values())),
            )
        with open_cursor() as tx:
            partners = load_partner_ids(
                tx, {tenant for event in read.events if (tenant := event.draft.tenant_id)}
            )
        events = _select_matching(endpoint, read.events, partners)
        return _BackfillBatch(
            events,
            job.cursor + 1,
            is_last=position.model == len(job.params["models"]),
            skipped=read.count - len(events),
            position=position,
            failed=len(read.errors),
            partners=partners,
            last_event_pk=last_event_pk,
            live_types=source.live_types,
        )

    def process_batch(self, tx: Tx, job: Job, batch: JobBatch, now: datetime) -> BatchResult:
        """Queue a batch. If the endpoint is disabled or the quota is used up, stop the job."""
        endpoint_id = job.endpoint_id or 0
        if endpoint_id not in (orderings := lock_orderings(tx, [endpoint_id])):
            return BatchResult()
        if (ordering := orderings[endpoint_id]) is None:
            return BatchResult(error="webhook_disabled")
        if not isinstance(batch, _BackfillBatch):
            return BatchResult(delay_seconds=WAIT_SECONDS)
        events = _drop_outdated(job, batch)
        try:
            _charge(job, events)
        except QuotaExceeded as error:
            return BatchResult(error=error.code)
        if events:
            pks = store_events(tx, endpoint_id, events, partners=batch.partners, now=now)
            items = [
                _build_item(pk, event.draft, ordering, now) for pk, event in zip(pks, events, strict=True)
            ]
            requeue.queue(tx, endpoint_id, items, priority=BULK, now=now)
        Job.objects.filter(pk=job.pk).update(
            payload=json.dumps(batch.position).encode(), failed=F("failed") + batch.failed
        )
        return BatchResult(len(events), batch.skipped + len(batch.rows) - len(events))


def exclude_from_backfills(criteria: Criteria) -> None:
    """Keep the unfinished backfills from sending the rows that meet an erasure's criteria.

    The lock waits for a batch that is being stored, so the erasure covers that batch's events. The wait is
    limited, because a project's transaction that cancels the job can stay open.
    """
    if "event_ids" in criteria:
        return
    jobs = Job.objects.filter(kind=Job.Kind.BACKFILL, state__in=ACTIVE_STATES)
    if "tenant_id" in criteria:
        jobs = jobs.filter(Q(tenant_id=criteria["tenant_id"]) | Q(tenant_id=None))

    def add_criteria(tx: Tx) -> None:
        for pk, params in jobs.select_for_update(no_key=True).order_by("pk").values_list("pk", "params"):
            save_params(tx, pk, {**params, _ERASED: [*params.get(_ERASED, ()), dict(criteria)]})

    run_transaction(conf.current().DATABASE, add_criteria)


def _measure_room(endpoint: Endpoint) -> int:
    """Return how many rows the next batch can have, or 0 if the job must wait."""
    if conf.current().QUEUE == "inline":  # Nothing is sent until the job has finished.
        return BATCH_SIZE
    limit = MAX_UNTRIED if endpoint.ordering == NONE else MAX_UNTRIED_IN_ORDER
    size = min(BATCH_SIZE, limit // 2)
    untried = select_pending(endpoint.pk).filter(priority__in=(BULK, ORDERED), attempts=0)
    return size if untried[:limit].count() + size <= limit else 0


def _get_source(endpoint: Endpoint, label: str) -> Source:
    for source in list_sources(endpoint):
        if source.label == label:
            return source
    raise LookupError(f"{label} no longer allows a backfill of this endpoint.")


def _select_matching(
    endpoint: Endpoint, events: Sequence[RowEvent], partners: dict[str, str]
) -> list[RowEvent]:
    subscription = build_subscription(endpoint)
    payload_filter = load_filter(endpoint.filter, endpoint.formats)

    def is_match(event: RowEvent) -> bool:
        draft = event.draft
        attributes = EventAttributes(
            type=draft.type,
            tenant_id=draft.tenant_id,
            partner_id=partners.get(draft.tenant_id or ""),
            identity_id=draft.identity_id,
            environment=draft.environment,
            channels=split_channels(draft.channels),
        )
        return is_subscribed(subscription, attributes) and (
            payload_filter is None
            or FilterInput(FormatEvent(event.envelope, attributes=event.attributes)).matches(payload_filter)
        )

    return list(filter(is_match, events))


def _drop_outdated(job: Job, batch: _BackfillBatch) -> list[RowEvent]:
    """Leave out the rows that have been erased, or that have a delivery since they were read.

    The receiver of an ordered endpoint can rely on the order of arrival, so no row must follow a newer event.
    """
    erased = Job.objects.values_list("params", flat=True).get(pk=job.pk).get(_ERASED, ())
    newer = Delivery.objects.filter(endpoint=job.endpoint_id, event_id__gt=batch.last_event_pk)
    sent = {
        key for key, name in newer.values_list("event__row_key", "event__type") if name in batch.live_types
    }
    return [
        event
        for event in batch.rows
        if event.draft.row_key not in sent
        and not any(matches_draft(criteria, event.draft) for criteria in erased)
    ]


def _charge(job: Job, events: Sequence[RowEvent]) -> None:
    """Charge the storage quota for the bodies, and for the deliveries that exceed the job's total."""
    uncounted = max(0, job.done + len(events) - max(job.done, job.total or 0))
    size = sum(len(event.envelope) for event in events) + ROW_BYTES * uncounted
    charge(Actor(job.actor_kind, job.actor_id, *job.params["scope"]), size)


def _build_item(pk: int, draft: Draft, ordering: str, now: datetime) -> QueueItem:
    kind, owner_id = draft.owner or ordering_owner(None, None, draft.subject, draft.environment)
    lane = get_ordering_group(ordering, tenant_id=draft.tenant_id, owner_kind=kind, owner_id=owner_id)
    return QueueItem(pk, None, lane, now, draft.expires_at, draft.deliver_at, draft.tenant_id)
