"""Store the job of a broadcast, directly or through an outbox.

A job cannot commit with a transaction on another database than WEBHOOKS["DATABASE"]. That transaction writes
an outbox entry that describes the job instead. Fan-out stores the job, and deletes the entry after its
commit. The job's ID is unique, so an entry that is read again after a crash has no effect.
"""

import json
import logging
from collections.abc import Sequence
from dataclasses import replace
from typing import Final

from django.db.models import Max, QuerySet

from ...conf import current
from ...core.compression import decode_body
from ...core.events.envelope import split_parts
from ...db import transactions
from ...exceptions import InvalidEvent
from ...models import AuditEntry, Endpoint, Job, OutboxEntry
from ...runtime.ids import new_id
from .deduplication import REUSED_ID_MESSAGE
from .emit import Draft, append_to_outbox
from .erasures import ERASURE_KEY, store_erasure

logger = logging.getLogger("webhooks_app.pipeline")

# The type of a job's outbox entry, also for an erasure. Its prefix is reserved, so no event has this type.
BROADCAST_TYPE: Final = "webhook.broadcast"
BEGUN_ACTION: Final = "broadcast.begun"
_FIELDS: Final = ("public_id", "environment", "params", "actor_kind", "actor_id", "request_id")


def store_job(job: Job) -> tuple[Job, bool]:
    """Store an unsaved job unless its ID exists. Return the stored job, and whether it is new."""
    last_endpoint = Endpoint.objects.aggregate(last=Max("pk", default=0))["last"]
    values = {name: getattr(job, name) for name in _FIELDS} | {
        "kind": Job.Kind.BROADCAST,
        "payload": job.payload,
        "params": {**job.params, "last_endpoint": last_endpoint, "after_tenant": "", "queued_events": []},
        "created_at": transactions.db_now(current().DATABASE),
    }
    return Job.objects.get_or_create(public_id=job.public_id, defaults=values)


def append_job_to_outbox(outbox_alias: str, job: Job, draft: Draft) -> bool:
    """Write the entry for an unsaved job. Return False if the outbox already has an entry for it.

    Raise InvalidEvent if that entry is for another type.
    """
    description = json.dumps({name: getattr(job, name) for name in _FIELDS})
    entry = replace(
        draft, type=BROADCAST_TYPE, tenant_id=None, event_id=job.public_id, attributes=description
    )
    [ref] = append_to_outbox(outbox_alias, [entry], current())
    if not ref.created:
        stored = (
            select_job_entries(outbox_alias)
            .filter(event_id=ref.id)
            .values_list("attributes", flat=True)
            .first()
        )
        if stored and json.loads(stored)["params"]["type"] != draft.type:
            raise InvalidEvent("event_id", REUSED_ID_MESSAGE)
    return ref.created


def select_job_entries(outbox_alias: str) -> QuerySet[OutboxEntry]:
    """Return an outbox's entries that describe the job of a broadcast, oldest first."""
    return _select_entries(outbox_alias).exclude(row_key=ERASURE_KEY)


def _select_entries(outbox_alias: str) -> QuerySet[OutboxEntry]:
    entries = OutboxEntry.objects.using(outbox_alias).order_by("pk")
    return entries.filter(type=BROADCAST_TYPE, tenant_id=None, dispatched_at=None)


def store_jobs(outbox_alias: str, entry_ids: Sequence[int]) -> None:
    """Store the jobs of these entries, in the fan-out transaction."""
    for entry in _select_entries(outbox_alias).filter(pk__in=entry_ids):
        if entry.row_key == ERASURE_KEY:
            store_erasure(json.loads(str(entry.attributes)))
        else:
            store_job_of_entry(entry)


def store_job_of_entry(entry: OutboxEntry) -> None:
    """Store the job that an outbox entry describes. Call this in a transaction on the jobs' database."""
    _, payload = split_parts(decode_body(entry.body))
    values = json.loads(str(entry.attributes))
    job, is_created = store_job(Job(payload=payload, **values))
    if job.params["type"] != values["params"]["type"]:  # `broadcast()` could not see the job.
        logger.error(
            "A broadcast of type %s is not sent, because %s has the same event_id and another type.",
            *(values["params"]["type"], job.public_id),
        )
    if is_created:
        AuditEntry.objects.create(
            public_id=new_id("aud"),
            action=BEGUN_ACTION,
            actor_kind=job.actor_kind,
            actor_id=job.actor_id,
            request_id=job.request_id,
            target_type="job",
            target_id=job.public_id,
            details={"type": job.params["type"]},
            created_at=job.created_at,
        )
