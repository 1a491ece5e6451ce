"""Pruning old jobs, idle token buckets, expired idempotency keys and audit entries."""

from datetime import timedelta

import pytest
from django.db import connection
from django.db.models.signals import post_delete, pre_delete
from django.utils import timezone

from tests.support.actions.builders import OPERATOR, leased, make_delivery, make_endpoint, make_event
from tests.support.plans import explained
from webhooks_app.actions.jobs.bulk_retry import bulk_retry
from webhooks_app.actions.retention.prune import PruneResult, prune
from webhooks_app.core.states import EXHAUSTED
from webhooks_app.models import AuditEntry, Delivery, IdempotencyRecord, Job, OutboxEntry, RateBucket
from webhooks_app.runtime.ids import new_id

pytestmark = pytest.mark.django_db

DAY = timedelta(days=1)


def job(**values) -> Job:
    row = bulk_retry(OPERATOR)
    Job.objects.filter(pk=row.pk).update(**values)
    return row


def test_old_finished_jobs_are_deleted():
    job(state="succeeded", finished_at=timezone.now() - 30.1 * DAY)
    kept = [
        job(state="failed", finished_at=timezone.now() - 29.9 * DAY),
        job(state="running", started_at=timezone.now() - 90 * DAY),
    ]
    assert prune() == PruneResult(jobs=1)
    assert set(Job.objects.values_list("pk", flat=True)) == {row.pk for row in kept}


def test_idle_buckets_are_deleted():
    ages = {
        "tenant:a": 1.1,
        "host:b": 30,
        "tenant:c": 0.9,
        "storage:tenant:a": 29.9,
        "storage:tenant:b": 30.1,
    }
    for name, age in ages.items():
        RateBucket.objects.create(key=name, tokens=0.5, updated_at=timezone.now() - age * DAY)
    assert prune() == PruneResult(buckets=3)
    left = set(RateBucket.objects.values_list("key", flat=True))
    assert left == {"tenant:c", "storage:tenant:a"}, "a storage quota fills over a retention"


def test_rows_are_deleted_in_batches():
    for index in range(5):
        RateBucket.objects.create(key=f"host:{index}", tokens=1, updated_at=timezone.now() - 2 * DAY)
        job(state="succeeded", finished_at=timezone.now() - 40 * DAY)
    received = []
    assert prune(batch=2, on_progress=lambda counts: received.append(dict(counts))) == PruneResult(
        jobs=5, buckets=5
    )
    assert {counts.get("jobs", 0) for counts in received} >= {2, 4, 5}


def test_expired_idempotency_keys_are_deleted():
    now = timezone.now()
    common = {"caller": "c", "method": "POST", "path": "/", "fingerprint": "f", "started_at": now}
    for key, expiry in (("old", now - DAY), ("new", now + DAY)):
        IdempotencyRecord.objects.create(key=key, expires_at=expiry, **common)
    assert prune() == PruneResult(idempotency=1)
    assert IdempotencyRecord.objects.get().key == "new"


def test_user_audit_entries_outlive_health_entries(settings):
    def entry(action: str, days: float, kind: str = "system") -> str:
        who = {"actor_kind": kind, "actor_id": "a", "target_type": "webhook", "target_id": "w"}
        created_at = timezone.now() - days * DAY
        row = AuditEntry.objects.create(public_id=new_id("aud"), action=action, created_at=created_at, **who)
        return row.public_id

    for kind in ("breaker_opened", "breaker_half_opened", "breaker_closed", "warned", "recovered"):
        entry(f"webhook.{kind}", 30.1)
    kept = {
        entry("webhook.breaker_opened", 29.9),
        entry("webhook.breaker_closed", 90, kind="staff"),
        entry("webhook.disabled", 90),
        entry("retention.pruned", 399),
    }
    assert prune() == PruneResult()
    settings.WEBHOOKS = {**settings.WEBHOOKS, "AUDIT_DAYS": 400}
    assert prune(batch=2) == PruneResult(audit=5)
    old = AuditEntry.objects.filter(created_at__lt=timezone.now() - DAY)
    assert set(old.values_list("public_id", flat=True)) == kept
    settings.WEBHOOKS = {**settings.WEBHOOKS, "AUDIT_DAYS": None}
    assert prune() == PruneResult()


def test_quarantined_entries_are_deleted_after_retention():
    for days in (29, 31, 32):
        event = make_event(age=days * DAY)
        OutboxEntry.objects.filter(pk=event.outbox_id).update(dispatched_at=None, set_aside_at=timezone.now())
        event.delete()
    assert prune(batch=1) == PruneResult(outbox=2)


@pytest.mark.parametrize("signal", [pre_delete, post_delete])
def test_project_can_archive_payloads_when_they_are_pruned(signal):
    sent = make_event(age=31 * DAY)
    quarantined = make_event(age=31 * DAY)
    make_event(age=29 * DAY)
    OutboxEntry.objects.filter(pk=quarantined.outbox_id).update(
        dispatched_at=None, set_aside_at=timezone.now()
    )
    quarantined.delete()
    archived = {}

    def archive(instance, **_):
        archived[instance.event_id] = bytes(instance.body)

    signal.connect(archive, sender=OutboxEntry)
    try:
        assert prune().outbox == 2
    finally:
        signal.disconnect(archive, sender=OutboxEntry)
    assert archived == {sent.public_id: b"{}", quarantined.public_id: b"{}"}


def test_audit_entries_are_deleted_only_if_audit_days_is_set(settings):
    fields = {"actor_kind": "api_key", "actor_id": "a", "target_type": "webhook", "target_id": "w"}
    for days in (500, 401, 400.1, 399.9):
        at = timezone.now() - days * DAY
        AuditEntry.objects.create(public_id=new_id("aud"), action="webhook.updated", created_at=at, **fields)
    assert prune() == PruneResult()
    settings.WEBHOOKS = {**settings.WEBHOOKS, "AUDIT_DAYS": 400}
    assert prune(batch=2) == PruneResult(audit=3)
    assert AuditEntry.objects.filter(action="webhook.updated").count() == 1


def test_a_delivery_that_is_being_resent_stays():
    ended = timezone.now() - 31 * DAY
    row = make_delivery(
        make_endpoint(), make_event(age=32 * DAY), state=EXHAUSTED, finished_at=ended, **leased()
    )
    prune()
    assert Delivery.objects.filter(pk=row.pk).exists()
    Delivery.objects.update(lease_token=None, lease_until=None)
    prune()
    assert not Delivery.objects.exists()


@pytest.mark.slow
@pytest.mark.pg
@pytest.mark.usefixtures("truncated_tables")
def test_health_entries_are_found_among_many_user_entries(settings):
    settings.WEBHOOKS = {**settings.WEBHOOKS, "AUDIT_DAYS": 400}
    created_at = timezone.now() - 90 * DAY
    who = {
        "actor_kind": "staff",
        "target_type": "webhook",
        "action": "webhook.updated",
        "created_at": created_at,
    }
    AuditEntry.objects.bulk_create(AuditEntry(public_id=f"aud_{index}", **who) for index in range(5_000))
    with connection.cursor() as cursor:
        cursor.execute("ANALYZE webhooks_app_auditentry")
    with explained() as plans:
        prune()
    assert "webhooks_audit_passing" in plans.indexes()
