"""Erasure deletes outbox entries in batches, in every database, up to the time of the request."""

from datetime import timedelta

import pytest
from django.db import OperationalError
from django.utils import timezone

from tests.support.actions.builders import OPERATOR, make_attempt, make_delivery, make_endpoint, make_event
from tests.support.actions.erasing import CANARY, canaries, copy_of, personal, waiting_entry
from tests.support.actions.jobs import counts, finished, one_batch
from webhooks_app.actions.retention import erase_outbox
from webhooks_app.actions.retention.erase import erase
from webhooks_app.actions.retention.erase_count import count_matches
from webhooks_app.actions.retention.erase_outbox import MAX_ERROR_LENGTH, format_error
from webhooks_app.actions.retention.erase_progress import ErasureProgress
from webhooks_app.core.states import CANCELLED, DELIVERED
from webhooks_app.db import key_ranges
from webhooks_app.models import Attempt, Event, Job, OutboxEntry
from webhooks_app.pipeline.fan_out import batch
from webhooks_app.worker import inline
from webhooks_app.worker.jobs import run_jobs

pytestmark = pytest.mark.django_db

DAY = timedelta(days=1)
both = pytest.mark.django_db(databases=["default", "second"])


@pytest.fixture
def second_is_down(monkeypatch, network):
    """Make the outbox `second` unreachable. Call the fixture's value to restore it."""
    network(OUTBOX_DATABASES=["default", "second"])
    tries = []

    def short(alias, work):
        if alias == "second":
            tries.append(alias)
            raise OperationalError("connection refused")
        return original(alias, work)

    original = erase_outbox.run_transaction
    monkeypatch.setattr(erase_outbox, "run_transaction", short)

    def up() -> int:
        monkeypatch.setattr(erase_outbox, "run_transaction", original)
        return len(tries)

    return up


def test_undispatched_entries_are_deleted_in_batches(monkeypatch):
    monkeypatch.setattr(erase_outbox, "BATCH_SIZE", 2)
    for number in range(5):
        waiting_entry(f"evt_{number}")
    assert count_matches({"identity_id": "ann"}).payloads == 5
    job = erase(OPERATOR, identity_id="ann", all_tenants=True)
    left = []
    while job.state in ("queued", "running"):
        one_batch(job)
        left.append(OutboxEntry.objects.count())
    assert left == [3, 1, 0]
    assert counts(job) == ("succeeded", 5, 5, 0)


@pytest.mark.slow
def test_no_statement_reads_more_than_a_range_of_keys(monkeypatch):
    monkeypatch.setattr(key_ranges, "INITIAL_RANGE_SIZE", 2)
    monkeypatch.setattr(key_ranges, "MAX_RANGE_SIZE", 8)
    ranges = []

    def read(tx, progress, condition, **more):
        bounds = dict(child for child in condition.children if isinstance(child, tuple))
        ranges.append((bounds["pk__gt"], bounds["pk__lte"]))
        return original(tx, progress, condition, **more)

    original = erase_outbox.read_matching_entries
    monkeypatch.setattr(erase_outbox, "read_matching_entries", read)
    waiting_entry("first")
    for number in range(20):
        waiting_entry(f"bob_{number}", identity_id="bob")
    last = waiting_entry("last")
    finished(erase(OPERATOR, identity_id="ann", all_tenants=True))
    assert OutboxEntry.objects.count() == 20
    assert ranges[-1][1] == last.pk
    assert all(high - low <= 8 for low, high in ranges)


def test_job_recovers_from_a_crash_between_batches(monkeypatch):
    monkeypatch.setattr(erase_outbox, "BATCH_SIZE", 2)
    for number in range(5):
        waiting_entry(f"evt_{number}")
    job = erase(OPERATOR, identity_id="ann", all_tenants=True)
    one_batch(job)

    def die(*_, **__):
        raise SystemExit

    with monkeypatch.context() as patch:
        patch.setattr(erase_outbox, "delete_entries", die)
        with pytest.raises(SystemExit):
            run_jobs()
    assert canaries() == 3
    Job.objects.update(claimed_until=timezone.now() - DAY)
    assert finished(job).state == "succeeded"
    assert canaries() == 0


@both
@pytest.mark.parametrize(
    "criteria",
    [{"identity_id": "ann"}, {"tenant_id": "acme"}, {"event_ids": ["orphan", "aside"], "tenant_id": "acme"}],
)
def test_orphaned_and_quarantined_entries_are_deleted(network, criteria):
    """A restore of the delivery database can lose the events of another database's entries."""
    network(OUTBOX_DATABASES=["default", "second"])
    waiting_entry("orphan", using="second", dispatched_at=timezone.now())
    waiting_entry("aside", set_aside_at=timezone.now(), failures=3)
    assert counts(finished(erase(OPERATOR, **criteria, all_tenants="tenant_id" not in criteria))) == (
        "succeeded",
        2,
        2,
        0,
    )
    assert not OutboxEntry.objects.exists()
    assert not OutboxEntry.objects.using("second").exists()


def test_events_recorded_after_job_creation_are_kept():
    old, original = personal(identity_id="ann"), personal(identity_id="ann")
    waiting_entry("old")
    job = erase(OPERATOR, identity_id="ann", all_tenants=True)
    late = timezone.now() + timedelta(seconds=1)
    new = personal(identity_id="ann", recorded_at=late)
    OutboxEntry.objects.filter(pk=new.outbox_id).update(recorded_at=late)
    waiting_entry("new", recorded_at=late)
    # Both copies are newer than the job, but the first one's original is older.
    copies = [copy_of(original), copy_of(new)]
    Event.objects.filter(pk__in=[copy.pk for copy in copies]).update(recorded_at=late)
    finished(job)
    assert set(OutboxEntry.objects.values_list("event_id", flat=True)) == {new.public_id, "new"}
    assert Event.objects.get(body__isnull=False).replay_of == new.pk
    assert not Event.objects.filter(pk__in=[old.pk, original.pk], outbox_id__isnull=False).exists()


def test_copy_of_a_pruned_original_is_erased():
    original = personal(identity_id="ann")
    job = erase(OPERATOR, identity_id="ann", all_tenants=True)
    copy = copy_of(original)
    Event.objects.filter(pk=copy.pk).update(recorded_at=timezone.now() + timedelta(seconds=1))
    original.delete()
    OutboxEntry.objects.all().delete()
    finished(job)
    assert canaries() == 0


@both
def test_entries_are_erased_when_the_outbox_clock_is_ahead(network, replace_db_now):
    network(OUTBOX_DATABASES=["default", "second"])
    ahead = {"default": timedelta(), "second": timedelta(minutes=5)}
    replace_db_now(lambda alias: timezone.now() + ahead[alias])
    waiting_entry(using="second", recorded_at=timezone.now() + timedelta(minutes=4))
    job = erase(OPERATOR, identity_id="ann", all_tenants=True)
    ahead["second"] = timedelta()
    finished(job)
    assert not OutboxEntry.objects.using("second").exists()


def test_job_from_an_earlier_version_uses_its_creation_time():
    waiting_entry("old")
    job = erase(OPERATOR, identity_id="ann", all_tenants=True)
    Job.objects.update(params={"identity_id": "ann"})
    waiting_entry("new", recorded_at=timezone.now() + timedelta(seconds=1))
    job.refresh_from_db()
    assert ErasureProgress.from_job(job).before == job.created_at
    finished(job)
    assert OutboxEntry.objects.get().event_id == "new"


def test_partly_fanned_out_event_gets_no_more_deliveries(monkeypatch):
    endpoints = [make_endpoint() for _ in range(3)]
    event = personal(identity_id="ann", fanned_out_at=None, fan_out_cursor=endpoints[0].pk)
    OutboxEntry.objects.update(dispatched_at=None)
    make_delivery(endpoints[0], event)
    finished(erase(OPERATOR, identity_id="ann", all_tenants=True))
    inline.fan_out()
    assert not batch.fan_out_operational("default").events
    assert event.deliveries.get().state == CANCELLED


def test_reused_primary_key_in_a_restored_outbox_is_kept():
    event = personal(identity_id="ann")
    OutboxEntry.objects.filter(pk=event.outbox_id).update(event_id="another", identity_id="bob")
    finished(erase(OPERATOR, identity_id="ann", all_tenants=True))
    assert OutboxEntry.objects.get().event_id == "another"


@pytest.mark.django_db(databases=["default", "second"])
def test_bodies_in_other_databases(network):
    network(OUTBOX_DATABASES=["default", "second"])
    event = make_event(identity_id="ann")
    entry = OutboxEntry.objects.get()
    values = {"type": "a", "environment": "live", "identity_id": "ann", "occurred_at": timezone.now()}
    there = OutboxEntry.objects.using("second")
    far = there.create(event_id=event.public_id, body=CANARY, dispatched_at=timezone.now(), **values)
    there.create(event_id="waiting", body=CANARY, **values)
    entry.delete()
    Event.objects.update(outbox_alias="second", outbox_id=far.pk)
    assert counts(finished(erase(OPERATOR, identity_id="ann", all_tenants=True))) == ("succeeded", 2, 2, 0)
    assert not there.exists()


def test_references_to_an_unreachable_outbox_are_kept():
    row, unreachable, here = make_endpoint(), personal(identity_id="ann"), personal(identity_id="ann")
    entry, last = unreachable.outbox_id, personal(identity_id="ann")
    Event.objects.filter(pk=unreachable.pk).update(outbox_alias="gone")
    OutboxEntry.objects.filter(pk=entry).update(identity_id="another's")
    deliveries = [make_delivery(row, event) for event in (unreachable, here, last)]
    attempt = make_attempt(make_delivery(make_endpoint(), unreachable, state=DELIVERED))
    Attempt.objects.filter(pk=attempt.pk).update(reply_body=CANARY)
    copy_of(unreachable)
    job = finished(erase(OPERATOR, identity_id="ann", all_tenants=True))
    assert (job.state, job.done, job.skipped, job.params) == ("failed", 3, 1, {})
    assert job.error == (
        "outbox_unreachable: gone (ConnectionDoesNotExist); "
        "make these DATABASES aliases reachable, then erase again"
    )
    unreachable.refresh_from_db()
    assert (unreachable.outbox_alias, unreachable.outbox_id, canaries()) == ("gone", entry, 1)
    assert {each.event.deliveries.first().state for each in deliveries} == {CANCELLED}
    # Apply the fix that the error suggests.
    Event.objects.filter(pk=unreachable.pk).update(outbox_alias="default")
    assert counts(finished(erase(OPERATOR, identity_id="ann", all_tenants=True))) == ("succeeded", 1, 1, 0)
    assert canaries() == 0


@both
def test_unreachable_outbox_is_tried_once_and_reported(second_is_down, monkeypatch):
    monkeypatch.setattr("webhooks_app.actions.retention.erase_steps.EVENT_BATCH_SIZE", 1)
    there = OutboxEntry.objects.using("second")
    far = waiting_entry("far", using="second", dispatched_at=timezone.now())
    waiting_entry("far_waiting", using="second")
    here = personal(identity_id="ann")
    for _ in range(3):
        event = make_event(identity_id="ann")
        OutboxEntry.objects.filter(pk=event.outbox_id).delete()
        Event.objects.filter(pk=event.pk).update(outbox_alias="second", outbox_id=far.pk)
    job = erase(OPERATOR, identity_id="ann", all_tenants=True)
    assert (finished(job).state, finished(job).done, finished(job).skipped) == ("failed", 1, 3)
    assert finished(job).error.startswith("outbox_unreachable: second (OperationalError); ")
    here.refresh_from_db()
    assert (here.outbox_id, there.count()) == (None, 2)
    # One connection attempt each for counting, reading the clock and running the job.
    assert second_is_down() == 3
    assert counts(finished(erase(OPERATOR, identity_id="ann", all_tenants=True))) == ("succeeded", 5, 5, 0)
    assert not there.exists()


def test_the_error_fits_its_column():
    error = format_error({f"outbox{number}": "OperationalError" for number in range(20)})
    assert len(error) <= MAX_ERROR_LENGTH
    assert error.endswith("erase again")


def test_delivery_database_errors_are_retried(monkeypatch):
    waiting_entry()
    job = erase(OPERATOR, identity_id="ann", all_tenants=True)

    def raise_unavailable(*_, **__):
        raise OperationalError("database is locked")

    with monkeypatch.context() as patch:
        patch.setattr(erase_outbox, "run_transaction", raise_unavailable)
        one_batch(job)
    assert (job.state, canaries()) == ("running", 1)
    Job.objects.update(claimed_until=None)
    assert finished(job).state == "succeeded"
