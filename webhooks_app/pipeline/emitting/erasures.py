"""Store the job of an erasure, directly or through an outbox, as `broadcasts` does for its jobs."""

from collections.abc import Mapping
from typing import Any, Final

from django.db import transaction

from ...conf import current
from ...db import transactions
from ...models import AuditEntry, Job
from ...runtime.ids import new_id
from .. import publisher

# The `row_key` of a job's outbox entry if the job is an erasure.
ERASURE_KEY: Final = "erasure"


def store_erasure(description: Mapping[str, Any]) -> Job:
    """Store a job with its audit entry, unless its ID exists, and return it.

    `description` has the job's field values under "job", the names of its criteria under "labels", and the
    other values of its `Selection`, if any, under "selection".
    """
    alias = current().DATABASE
    values = description["job"]
    selection = {"criteria": description["labels"], **description.get("selection", {})}
    with transaction.atomic(using=alias):
        job, is_created = Job.objects.get_or_create(
            public_id=values["public_id"],
            defaults={
                **values,
                "kind": Job.Kind.ERASE,
                "selection": selection,
                "created_at": transactions.db_now(alias),
            },
        )
        if is_created:
            AuditEntry.objects.create(
                public_id=new_id("aud"),
                action="payloads.erasure_begun",
                actor_kind=job.actor_kind,
                actor_id=job.actor_id,
                request_id=job.request_id,
                target_type="job" if job.tenant_id is None else "tenant",
                target_id=job.tenant_id or job.public_id,
                tenant_id=job.tenant_id,
                # The criteria's values can identify a person, so the audit log gets only their names.
                details={"job": job.public_id, "total": job.total, "labels": description["labels"]},
                created_at=job.created_at,
            )
            publisher.wake_on_commit(alias, publisher.RUN_JOBS)
    return job
