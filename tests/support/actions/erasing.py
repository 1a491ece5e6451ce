"""Helpers for erasure tests."""

import time
from typing import Any

from django.db import connections
from django.utils import timezone

from tests.support.actions.builders import make_event
from tests.support.stored_data import read_cell
from tests.support.timeouts import TIMEOUT_SECONDS
from webhooks_app.actions.jobs.job import ACTIVE_STATES
from webhooks_app.models import Attempt, Event, Job, OutboxEntry
from webhooks_app.worker.jobs import run_jobs

CANARY = b"very-personal"


def personal(**values) -> Event:
    """An event with labels whose data is the canary."""
    event = make_event(**values)
    entry = {name: getattr(event, name) for name in ("identity_id", "subject")}
    OutboxEntry.objects.filter(pk=event.outbox_id).update(body=b'{"data":"%b"}' % CANARY, **entry)
    return event


def waiting_entry(event_id: str = "waiting", *, using: str = "default", **values) -> OutboxEntry:
    """Create an undispatched outbox entry for the identity `ann`."""
    columns = {"type": "a", "tenant_id": "acme", "identity_id": "ann", "environment": "live", "body": CANARY}
    columns |= {"occurred_at": timezone.now(), **values}
    return OutboxEntry.objects.using(using).create(event_id=event_id, **columns)


def copy_of(event: Event) -> Event:
    """Create a replay copy with a new ID."""
    labels = {"identity_id": event.identity_id, "occurred_at": event.occurred_at}
    copy = make_event(replay_of=event.pk, recorded_at=timezone.now(), **labels)
    OutboxEntry.objects.filter(pk=copy.outbox_id).delete()
    Event.objects.filter(pk=copy.pk).update(body=CANARY, outbox_id=None, outbox_alias=None)
    return copy


def canaries() -> int:
    """Count the remaining payloads and responses."""
    bodies = [*OutboxEntry.objects.values_list("body", flat=True)]
    bodies += Event.objects.exclude(body=None).values_list("body", flat=True)
    bodies += Attempt.objects.values_list("reply_body", flat=True)
    return sum(CANARY in bytes(body) for body in bodies)


def gone_on(job: Job, seconds: float = TIMEOUT_SECONDS) -> Job:
    """Run a job to completion, including any delays between batches, and return it."""
    deadline = time.monotonic() + seconds
    job.refresh_from_db()
    while job.state in ACTIVE_STATES:
        assert time.monotonic() < deadline, "the job does not end"
        Job.objects.filter(pk=job.pk).update(claimed_until=None)
        run_jobs()
        job.refresh_from_db()
    return job


def find_markers(markers: list[str]) -> dict[str, set[str]]:
    """Return where each text is, as alias.table.column, in all tables of all databases."""
    cells = []
    for alias in ("default", "second"):
        for table in connections[alias].introspection.table_names():
            with connections[alias].cursor() as cursor:
                cursor.execute(f'SELECT * FROM "{table}"')
                places = [f"{alias}.{table}.{column[0]}" for column in cursor.description]
                for row in cursor.fetchall():
                    cells += zip(places, map(text_of, row), strict=True)
    return {marker: {place for place, text in cells if marker in text} for marker in markers}


def find_in_databases(marker: str) -> set[str]:
    return find_markers([marker])[marker]


def text_of(cell: Any) -> str:
    return read_cell(cell).decode(errors="replace")
