"""Permanently erase the payloads of a tenant, identity, subject or channel from all databases.

An erasure's criteria are the values of `tenant_id`, `identity_id`, `subject` and `channel` that an event must
have.

An erasure must not rely on the order of keys, as `db.time_keys` does. It reads a tenant's outbox entries from
three partial indexes, one for each state of an entry.
"""

from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass
from datetime import datetime
from functools import partial
from typing import NamedTuple

from django.db import OperationalError
from django.db.models import Count, Exists, OuterRef, Q, QuerySet

from ... import conf
from ...core.matching.channels import clean_channel
from ...core.validation import InvalidValue
from ...db.key_ranges import find_next_key, scan_key_ranges
from ...db.keyset import build_range_filter, limit_scan
from ...db.transactions import StatementTimeout, Tx, statement_timeout
from ...models import Delivery, Event, Job
from ...models.search_key import match_exactly
from ..access.actor import Actor, require_operator
from ..deliveries.eligible import has_payload
from ..endpoints.fields import ErrorCollector, clean_text
from ..jobs import job as jobs
from ..jobs.broadcast import discard_broadcasts
from ..jobs.job import BatchResult, JobBatch
from ..jobs.rows import save_params
from .erase_events import ErasureResult, EventToErase, erase_deliveries, erase_events
from .erase_inbound import erase_inbound_batch, filter_inbound_events
from .erase_outbox import (
    MAX_CRITERION_LENGTHS,
    ErasureProgress,
    OutboxUnreachable,
    count_awaiting_fan_out,
    delete_from_outbox,
    erase_counters,
    erase_from_outboxes,
    match_criteria,
    read_latest_database_time,
    wait_for_fan_outs,
)
from .erase_rejected import erase_remaining_records, erase_whole_records

EVENT_BATCH_SIZE = 100
# Limit the deliveries per batch too, because one event can have very many.
DELIVERY_BATCH_SIZE = 5_000
INBOUND_BATCH_SIZE = 1_000
REJECTED_BATCH_SIZE = 1_000
# How often the job checks whether in-flight requests have finished.
POLL_INTERVAL_SECONDS = 1.0
COUNT_TIMEOUT_SECONDS = 10.0


def erase(
    actor: Actor,
    *,
    tenant_id: str | None = None,
    identity_id: str | None = None,
    subject: str | None = None,
    channel: str | None = None,
    with_counters: bool = False,
) -> Job:
    """Start a job that erases the payloads of events that match all the supplied criteria.

    The job removes the bodies of the events, including replay copies and events that await fan-out. It also
    removes the receivers' responses to these events, and the bodies and attributes of rejected topic records
    (records from a message broker that could not become events), unless they are known to belong to
    another tenant. If `tenant_id` is the only criterion, it also erases the tenant's inbound events. Event
    metadata and attempts are kept. Pending and missed deliveries are withdrawn: they get the state
    `cancelled` and the `last_error` `event_erased`.

    `with_counters` also deletes the tenant's sequence counters, whose owners can be personal data. Its
    numbers then start again, so this is only for a tenant that is being removed.

    Events that are recorded or committed after the job is created are not covered. The job finishes when no
    request with an erased payload is in flight. Until then, its `total` is None if counting took too long.

    If an outbox database is unreachable, the job erases everything else and then fails with
    `outbox_unreachable`. Events keep their references to the entries in that outbox, so that a later erasure
    can find them. It is safe to repeat an erasure.

    Raises:
        InvalidRequest: No criterion is set, or a value is invalid.
        PermissionDenied: The actor is not an operator.
    """
    criteria = _check_request(
        actor, tenant_id=tenant_id, identity_id=identity_id, subject=subject, channel=channel
    )
    try:
        with statement_timeout(conf.current().DATABASE, COUNT_TIMEOUT_SECONDS):
            stored_count = _count_stored(criteria)
        # The transaction must not stay open while another outbox database fails to respond.
        total = stored_count + count_awaiting_fan_out(criteria)
    except StatementTimeout, OperationalError:  # The number only shows the job's progress.
        total = None
    if channel is not None and len(criteria) == 1:  # A broadcast has no tenant, identity or subject.
        discard_broadcasts(channel)
    params: dict[str, object] = {**criteria, "before": read_latest_database_time().isoformat()}
    if with_counters:
        params["counters"] = list(conf.current().OUTBOX_DATABASES)
    return jobs.create_job(
        actor,
        Job.Kind.ERASE,
        endpoint=None,
        total=total,
        params=params,
        action="payloads.erasure_begun",
        target=tenant_id,
        # Record only the field names. The audit log would otherwise keep a personal identifier.
        details={"labels": sorted(criteria)},
    )


def count_erasable(actor: Actor, **arguments: str | None) -> int:
    """Count the matching events that have a payload. The arguments and exceptions are those of `erase`."""
    criteria = _check_request(actor, **arguments)
    return _count_stored(criteria) + count_awaiting_fan_out(criteria)


def _check_request(actor: Actor, **arguments: str | None) -> dict[str, str]:
    """Return the criteria that are set, or raise the exceptions of `erase`."""
    require_operator(actor)
    criteria = {name: value for name, value in arguments.items() if value is not None}
    errors = ErrorCollector()
    for name in criteria:
        errors.check(_validate_criterion, name, criteria[name])
    if not criteria:
        errors.add("tenant_id", "give at least one of tenant_id, identity_id, subject and channel")
    errors.raise_if_any()
    return criteria


def _count_stored(criteria: Mapping[str, str]) -> int:
    """Count the matching events and inbound events in the delivery database."""
    alias = conf.current().DATABASE
    fanned_out_count = Event.objects.filter(has_payload(), match_criteria(criteria, match_exactly)).count()
    return fanned_out_count + filter_inbound_events(alias, criteria).count()


def _validate_criterion(name: str, value: object) -> None:
    clean_text(name, value, at_most=MAX_CRITERION_LENGTHS[name])
    if name == "channel" and clean_channel(name, value) != value:
        raise InvalidValue(name, "must not start or end with whitespace")


class _EventRow(NamedTuple):
    pk: int
    public_id: str
    occurred_at: datetime
    outbox_alias: str | None
    outbox_id: int | None


@dataclass(frozen=True, slots=True, kw_only=True)
class _EraseBatch(JobBatch):
    """A batch of events with the job's progress.

    `erased_without_event` counts the erased inbound events, plus the erased outbox entries that had not been
    fanned out. Neither kind has an Event row.
    """

    progress: ErasureProgress
    erased_without_event: int = 0


class EraseSteps:
    """Erases outbox entries, then events, and then waits for in-flight requests.

    The outboxes are erased first, so that no more matching events are fanned out. Each step is safe to repeat
    after a crash.
    """

    def find_batch(self, alias: str, job: Job) -> JobBatch:
        """Delete the next outbox entries, which may be in other databases, and find the next events."""
        progress = ErasureProgress.from_job(job)
        inbound_events = filter_inbound_events(alias, progress.criteria).filter(
            received_at__lte=progress.before
        )
        if erased_count := erase_inbound_batch(alias, inbound_events, INBOUND_BATCH_SIZE):
            return _EraseBatch(
                (), job.cursor, is_last=False, progress=progress, erased_without_event=erased_count
            )
        if erase_whole_records(alias, progress, REJECTED_BATCH_SIZE):
            return _EraseBatch((), job.cursor, is_last=False, progress=progress)
        erased_without_event = erase_from_outboxes(progress)
        if progress.outboxes:
            return _EraseBatch(
                (), job.cursor, is_last=False, progress=progress, erased_without_event=erased_without_event
            )
        if progress.last_event_pk is None:
            progress.last_event_pk = wait_for_fan_outs(alias)
        erase_counters(progress)  # A fan-out creates the counters of subjects, so this comes after the wait.
        if progress.counter_outboxes:
            return _EraseBatch(
                (), job.cursor, is_last=False, progress=progress, erased_without_event=erased_without_event
            )
        if "tenant_id" in progress.criteria and job.cursor < progress.last_event_pk:
            events, cursor = _find_tenant_events(alias, progress, job.cursor, progress.last_event_pk)
        else:
            events, cursor = _find_events(alias, progress, job.cursor, progress.last_event_pk)
        events_to_erase = _delete_outbox_entries(events, progress)
        return _EraseBatch(
            events_to_erase,
            cursor,
            cursor >= progress.last_event_pk,
            progress=progress,
            erased_without_event=erased_without_event,
        )

    def process_batch(self, tx: Tx, job: Job, batch: JobBatch, now: datetime) -> BatchResult:
        """Erase a batch from the delivery database.

        After the last batch, also erase the responses to requests that were still in flight.
        """
        if not isinstance(batch, _EraseBatch):
            raise TypeError(batch)
        progress = batch.progress
        erased = erase_events(tx, batch.rows, now) if batch.rows else ErasureResult()
        revisited = (
            _erase_in_flight(tx, progress.in_flight_ids, now)
            if batch.is_last
            else ErasureResult(in_flight_ids=progress.in_flight_ids)
        )
        in_flight_ids = sorted({*erased.in_flight_ids, *revisited.in_flight_ids})
        # The stored key "busy" holds the IDs of the deliveries that are still in flight.
        save_params(tx, job.pk, {**progress.to_params(), "busy": in_flight_ids})
        if batch.is_last:
            erase_remaining_records(tx.alias, progress)
        result = BatchResult(
            done=batch.erased_without_event + erased.payload_count,
            skipped=sum(each.is_unreachable for each in batch.rows),
        )
        if batch.is_last:
            result.delay_seconds = POLL_INTERVAL_SECONDS if in_flight_ids else None
            result.error = "" if in_flight_ids else progress.format_error()
        return result


def _find_events(
    alias: str, progress: ErasureProgress, after: int, last: int
) -> tuple[Sequence[_EventRow], int]:
    """Return the next events by primary key, and the job's cursor after them."""
    rows = _select_events(alias, progress)

    def read(low: int, high: int, limit: int) -> list[_EventRow]:
        return _read_events(rows.filter(pk__gt=low, pk__lte=high).order_by("pk")[:limit])

    find_next = partial(find_next_key, Event.objects.using(alias))
    found = scan_key_ranges(
        read, lambda event: event.pk, after=after, last=last, limit=EVENT_BATCH_SIZE, find_next=find_next
    )
    events = _limit_batch(alias, found.rows)
    return events, events[-1].pk if len(events) < len(found.rows) else found.cursor


def _find_tenant_events(
    alias: str, progress: ErasureProgress, after: int, last: int
) -> tuple[Sequence[_EventRow], int]:
    """Return the next events in the index of a tenant, newest first, and the job's cursor after them.

    The position is kept in `progress`. The cursor changes only at the end, because it means that all events
    with lower keys are done.
    """
    keys = ("occurred_at", "pk")
    of_tenant = Event.objects.using(alias).filter(tenant_id=progress.criteria["tenant_id"])
    _, lowest = limit_scan(of_tenant, *keys)(progress.event_key, EVENT_BATCH_SIZE)
    rows = _select_events(alias, progress).filter(
        build_range_filter(keys, progress.event_key, lowest), pk__gt=after, pk__lte=last
    )
    found = _read_events(rows.order_by("-occurred_at", "-pk")[: EVENT_BATCH_SIZE + 1])
    events = _limit_batch(alias, found[:EVENT_BATCH_SIZE])
    progress.event_key = (events[-1].occurred_at, events[-1].pk) if len(events) < len(found) else lowest
    return events, last if progress.event_key is None else after


def _read_events(rows: QuerySet[Event]) -> list[_EventRow]:
    return [_EventRow(*row) for row in rows.values_list(*_EventRow._fields)]


def _select_events(alias: str, progress: ErasureProgress) -> QuerySet[Event]:
    """Return the events to erase.

    A replay copy that was created after the erasure started is included, unless its original was also
    recorded after that time.
    """
    events = Event.objects.using(alias)
    later_original = events.filter(pk=OuterRef("replay_of"), recorded_at__gt=progress.before)
    is_copy_to_erase = Q(replay_of__isnull=False) & ~Exists(later_original)
    return events.filter(
        Q(recorded_at__lte=progress.before) | is_copy_to_erase,
        match_criteria(progress.criteria, match_exactly),
    )


def _limit_batch(alias: str, events: Sequence[_EventRow]) -> Sequence[_EventRow]:
    """Truncate the batch so that its deliveries can be erased in one short transaction."""
    rows = Delivery.objects.using(alias).filter(event_id__in=[event.pk for event in events])
    counts = dict(rows.values_list("event_id").annotate(Count("pk")).order_by())
    delivery_count = 0
    for index, event in enumerate(events):
        delivery_count += counts.get(event.pk, 0)
        if delivery_count > DELIVERY_BATCH_SIZE and index > 0:  # Always keep the first event.
            return events[:index]
    return events


def _delete_outbox_entries(events: Sequence[_EventRow], progress: ErasureProgress) -> list[EventToErase]:
    """Delete these events' outbox entries, and mark the events whose outbox is unreachable."""
    by_alias: dict[str, list[_EventRow]] = {}
    for event in events:
        if event.outbox_alias:  # A replay copy has no outbox entry.
            by_alias.setdefault(event.outbox_alias, []).append(event)
    for outbox_alias in by_alias.keys() - progress.unreachable.keys():
        rows = by_alias[outbox_alias]
        try:
            delete_from_outbox(outbox_alias, [(row.outbox_id or 0, row.public_id) for row in rows])
        except OutboxUnreachable as error:
            progress.unreachable[outbox_alias] = error.reason
    return [EventToErase(row.pk, is_unreachable=row.outbox_alias in progress.unreachable) for row in events]


def _erase_in_flight(tx: Tx, in_flight_ids: Collection[int], now: datetime) -> ErasureResult:
    """Erase the deliveries that were in flight during an earlier batch."""
    delivery_ids = sorted(in_flight_ids)
    if not delivery_ids:
        return ErasureResult()
    revisited = erase_deliveries(tx, delivery_ids[:DELIVERY_BATCH_SIZE], now)
    revisited.in_flight_ids += delivery_ids[DELIVERY_BATCH_SIZE:]
    return revisited
