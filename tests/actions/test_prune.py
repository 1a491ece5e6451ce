"""Pruning rules, per-tenant retention, and resuming after an interruption."""

from datetime import timedelta
from itertools import count

import pytest
from django.db import transaction
from django.utils import timezone
from django.utils.connection import ConnectionDoesNotExist

from tests.support.actions.builders import (
    OPERATOR,
    leased,
    make_attempt,
    make_delivery,
    make_endpoint,
    make_event,
    together,
)
from tests.support.clocks import replace_time_function
from webhooks_app.actions.endpoints.lifecycle import delete_endpoint
from webhooks_app.actions.retention import prune_rows
from webhooks_app.actions.retention.prune import PruneResult, prune
from webhooks_app.core.states import DELIVERED, EXHAUSTED, EXPIRED, PENDING
from webhooks_app.models import (
    Attempt,
    AuditEntry,
    Delivery,
    Endpoint,
    EndpointState,
    Event,
    IdempotencyRecord,
    OutboxEntry,
    Tenant,
)
from webhooks_app.pipeline.statistics.totals import update_totals

pytestmark = pytest.mark.django_db

DAY = timedelta(days=1)


def ended(endpoint, *, event_age: float, end_age: float, **values) -> Delivery:
    """Create a finished delivery with two attempts. The ages of the delivery and event are in days."""
    values = {"state": EXHAUSTED, "finished_at": timezone.now() - end_age * DAY, **values}
    row = make_delivery(endpoint, make_event(age=event_age * DAY, tenant_id=endpoint.tenant_id), **values)
    make_attempt(row, 1), make_attempt(row, 2)
    return row


def test_recent_rows_are_kept():
    ended(make_endpoint(), event_age=29, end_age=29)
    before = AuditEntry.objects.count()
    assert prune() == PruneResult()
    assert AuditEntry.objects.count() == before


def test_old_event_is_deleted_with_its_related_rows():
    ended(make_endpoint(), event_age=33, end_age=31)
    assert prune() == PruneResult(events=1, deliveries=1, attempts=2, outbox=1)
    for model in (Event, OutboxEntry, Delivery, Attempt):
        assert not model.objects.exists()


def test_counts_are_audited():
    ended(make_endpoint(), event_age=33, end_age=31)
    prune()
    entry = AuditEntry.objects.latest("id")
    assert (entry.action, entry.actor_kind, entry.target_type) == (
        "retention.pruned",
        "system",
        "installation",
    )
    assert entry.details["deliveries"] == 1


def test_delivery_is_pruned_by_finish_time_and_payload_by_event_age():
    row = ended(make_endpoint(), event_age=33, end_age=1)
    Event.objects.update(body=b"{}")
    assert prune() == PruneResult(outbox=1)
    assert Attempt.objects.filter(delivery=row).count() == 2
    event = Event.objects.get()
    assert (event.body, event.outbox_alias, event.outbox_id) == (None, None, None)
    assert prune() == PruneResult()


def test_event_without_deliveries_is_pruned_by_age():
    make_event(age=31 * DAY)
    kept = make_event(age=29 * DAY)
    assert prune() == PruneResult(events=1, outbox=1)
    assert Event.objects.get() == kept


def test_undispatched_and_unfanned_rows_stay():
    make_event(age=40 * DAY, fanned_out_at=None)
    waiting = make_event(age=40 * DAY)
    OutboxEntry.objects.update(dispatched_at=None)
    assert prune() == PruneResult()
    assert Event.objects.filter(pk=waiting.pk).exists()


def test_an_entry_that_is_not_marked_dispatched_yet_keeps_its_event():
    event = make_event(age=40 * DAY)
    OutboxEntry.objects.filter(pk=event.outbox_id).update(dispatched_at=None)
    prune()
    assert Event.objects.get().outbox_id == event.outbox_id


def test_old_pending_delivery_expires_before_its_event_is_pruned():
    row = make_delivery(make_endpoint(), make_event(age=31 * DAY), due_at=timezone.now() + DAY, attempts=3)
    assert prune() == PruneResult(outbox=1)
    row.refresh_from_db()
    assert (row.state, row.last_error, row.due_at) == (EXPIRED, "event_unavailable", None)
    assert Event.objects.exists()
    assert prune(now=timezone.now() + 31 * DAY) == PruneResult(events=1, deliveries=1, statistics=1)


def test_held_delivery_expires_by_event_age():
    """It was recovered before the pause, so its primary key is higher than those of newer events."""
    row = make_endpoint()
    EndpointState.objects.update(paused_at=timezone.now(), held_from=timezone.now())
    make_delivery(row)
    held = make_delivery(row, make_event(age=31 * DAY, tenant_id="acme"), created_at=timezone.now())
    make_delivery(row)
    prune(batch=1)
    assert list(Delivery.objects.exclude(state=PENDING).values_list("pk", "state")) == [(held.pk, EXPIRED)]


def test_in_flight_delivery_keeps_its_event_and_body():
    row = make_delivery(make_endpoint(), make_event(age=31 * DAY), **leased())
    assert prune(now=timezone.now() + 5 * DAY) == PruneResult()
    row.refresh_from_db()
    assert row.state == PENDING
    assert row.lease_token is not None


def test_resent_delivery_keeps_its_body_until_recorded():
    """Otherwise recording the attempt would store a digest and response for a deleted payload."""
    ended(make_endpoint(), event_age=31, end_age=0)
    Delivery.objects.update(**leased())
    assert prune() == PruneResult()
    Delivery.objects.update(lease_token=None, lease_until=None)
    assert prune() == PruneResult(outbox=1)


@pytest.mark.parametrize(("own", "gone"), [(5, True), (90, False), (None, False)])
def test_a_tenant_may_have_its_own_retention(own, gone):
    Tenant.objects.create(id="acme", retention_days=own)
    ended(make_endpoint(), event_age=20, end_age=10)
    other = ended(make_endpoint(tenant_id="other"), event_age=20, end_age=10)
    prune()
    assert Delivery.objects.filter(endpoint__tenant_id="acme").exists() != gone
    assert Event.objects.filter(tenant_id="acme").exists() != gone
    assert Delivery.objects.filter(pk=other.pk).exists()


def test_the_retention_is_that_of_the_events_tenant():
    Tenant.objects.create(id="acme", retention_days=5)
    platform = make_endpoint(tenant_id=None)
    gone = make_delivery(
        platform, make_event(age=20 * DAY), state=DELIVERED, finished_at=timezone.now() - 6 * DAY
    )
    prune()
    assert not Delivery.objects.filter(pk=gone.pk).exists()


def test_test_attempts_are_pruned_by_age():
    row = make_endpoint()
    old, young = make_attempt(make_delivery(row)), make_attempt(make_delivery(row), 2)
    Attempt.objects.update(delivery=None)
    long_ago = timezone.now() - 31 * DAY
    Attempt.objects.filter(pk=old.pk).update(
        id=f"{int(long_ago.timestamp() * 1000):012x}" + old.pk.hex[12:], created_at=long_ago
    )
    assert prune().attempts == 1
    assert Attempt.objects.get() == young


def test_deleted_endpoint_is_removed_once_unreferenced():
    empty, full, young = make_endpoint(), make_endpoint(), make_endpoint()
    ended(full, event_age=2, end_age=2)
    for row in (empty, full, young):
        delete_endpoint(OPERATOR, row)
    Endpoint.objects.exclude(pk=young.pk).update(deleted_at=timezone.now() - 2 * DAY)
    assert prune().endpoints == 1
    assert set(Endpoint.objects.all()) == {full, young}
    assert EndpointState.objects.count() == 2
    assert prune(now=timezone.now() + 40 * DAY).endpoints == 2


def test_many_deleted_endpoints_are_removed_in_one_run():
    for _ in range(5):
        delete_endpoint(OPERATOR, make_endpoint())
    Endpoint.objects.update(deleted_at=timezone.now() - 2 * DAY)
    assert prune(batch=2).endpoints == 5


def test_pending_deliveries_of_deleted_endpoints_are_finished():
    row = make_endpoint()
    delete_endpoint(OPERATOR, row)
    left = make_delivery(row, due_at=timezone.now() + DAY)
    prune()
    left.refresh_from_db()
    assert (left.state, left.last_error) == ("dead_lettered", "endpoint_deleted")


@pytest.mark.parametrize("batch", [1, 2, 1000])
def test_the_size_of_the_batches_changes_nothing(batch):
    row = make_endpoint()
    for age in (50, 40, 35, 20, 10):
        ended(row, event_age=age, end_age=age - 1)
    make_event(age=33 * DAY, tenant_id=None)
    make_event(age=33 * DAY, tenant_id="zebra")
    assert prune(batch=batch) == PruneResult(events=5, deliveries=3, attempts=6, outbox=5)


def test_pruning_stops_at_its_deadline_and_resumes(monkeypatch):
    row = make_endpoint()
    for _ in range(5):
        ended(row, event_age=40, end_age=39)
    seconds = count()
    replace_time_function(monkeypatch, "monotonic", lambda: next(seconds))
    first = prune(batch=1, max_seconds=3)
    assert not first.finished
    assert 0 < first.deliveries < 5
    second = prune(batch=1)
    assert second.finished
    assert first.deliveries + second.deliveries == 5
    assert not Event.objects.exists()


@pytest.mark.pg
@pytest.mark.django_db(transaction=True)
def test_locked_rows_are_skipped():
    row = make_endpoint()
    held, free = (ended(row, event_age=40, end_age=39) for _ in range(2))

    def hold_and_prune():
        with transaction.atomic():
            Delivery.objects.select_for_update().get(pk=held.pk)
            return together(prune)[0]

    assert hold_and_prune().deliveries == 1
    assert Delivery.objects.get() == held
    assert not Attempt.objects.filter(delivery_id=free.pk).exists()
    assert prune().deliveries == 1


@pytest.mark.pg
@pytest.mark.django_db(transaction=True)
def test_concurrent_runs_are_safe():
    row = make_endpoint()
    for _ in range(30):
        ended(row, event_age=40, end_age=39)
    results = together(lambda: prune(batch=3), lambda: prune(batch=3))
    assert sum(result.deliveries for result in results) == 30
    assert not Attempt.objects.exists()


@pytest.mark.django_db(databases=["default", "second"])
def test_bodies_in_another_database_are_deleted(network):
    network(OUTBOX_DATABASES=["default", "second"])
    event = make_event(age=31 * DAY)
    entry = OutboxEntry.objects.get()
    OutboxEntry.objects.using("second").create(
        **{name: getattr(entry, name) for name in ("event_id", "type", "environment", "body", "occurred_at")},
        recorded_at=entry.recorded_at,
        dispatched_at=entry.dispatched_at,
    )
    entry.delete()
    Event.objects.filter(pk=event.pk).update(
        outbox_alias="second", outbox_id=OutboxEntry.objects.using("second").get().pk
    )
    assert prune() == PruneResult(events=1, outbox=1)
    assert not OutboxEntry.objects.using("second").exists()


def test_scan_stops_at_recent_rows(django_assert_max_num_queries):
    row = make_endpoint()
    for _ in range(30):
        make_delivery(row, state=DELIVERED)
    update_totals()
    with django_assert_max_num_queries(73):
        prune(batch=5)


def test_events_without_a_payload_are_not_rescanned(monkeypatch: pytest.MonkeyPatch):
    """Event rows outlive their payloads. Rescanning them could starve the pruning of other payloads."""
    row = make_endpoint()
    for _ in range(5):
        make_delivery(row, make_event(age=31 * DAY), state=DELIVERED, finished_at=timezone.now())
    prune()
    assert Event.objects.count() == 5
    seen: list[int] = []
    real = prune_rows.delete_outbox_entries
    monkeypatch.setattr(
        prune_rows, "delete_outbox_entries", lambda *args: seen.append(len(args[1])) or real(*args)
    )
    prune()
    assert sum(seen) == 0


def test_retained_rows_do_not_starve_other_pruning(monkeypatch: pytest.MonkeyPatch):
    """If the delivery scan restarted on every run, later steps would never get any time."""
    Tenant.objects.create(id="long", retention_days=365)
    long_retry = make_endpoint(tenant_id="long")
    for _ in range(20):
        ended(long_retry, event_age=60, end_age=60)
    old = ended(make_endpoint(), event_age=60, end_age=60)
    Delivery.objects.update(created_at=timezone.now() - 60 * DAY)
    payload = make_event(age=60 * DAY)
    runs = 0
    while Delivery.objects.filter(pk=old.pk).exists():
        runs += 1
        seconds = count()
        replace_time_function(monkeypatch, "monotonic", lambda seconds=seconds: next(seconds))
        assert not prune(batch=1, max_seconds=15).finished
        assert not Event.objects.filter(pk=payload.pk).exists(), "in the first run"
        assert runs < 5
    assert runs > 1
    assert Delivery.objects.count() == 20


def make_expired_key():
    return IdempotencyRecord.objects.create(
        caller="key_1", key="a", started_at=timezone.now(), expires_at=timezone.now() - DAY
    )


@pytest.mark.slow
def test_backlog_of_deliveries_does_not_delay_other_data():
    endpoint = make_endpoint()
    payload = make_event(age=90 * DAY)
    for _ in range(30):
        ended(endpoint, event_age=60, end_age=60)
    make_expired_key()
    result = prune(batch=1, should_continue=lambda: Delivery.objects.count() > 25)
    assert (result.finished, result.deliveries, result.idempotency) == (False, 5, 1)
    assert not Event.objects.filter(pk=payload.pk).exists()
    assert prune(batch=1).finished
    assert not Event.objects.exists()


def test_failing_step_does_not_keep_other_data():
    ended(make_endpoint(), event_age=60, end_age=60)
    make_expired_key()
    Event.objects.update(outbox_alias="removed")
    with pytest.raises(ConnectionDoesNotExist):
        prune()
    assert not IdempotencyRecord.objects.exists()
    assert AuditEntry.objects.latest("pk").details["idempotency"] == 1


def test_short_period_of_one_tenant_does_not_scan_the_deliveries_of_others():
    Tenant.objects.create(id="short", retention_days=1)
    endpoint = make_endpoint()
    for _ in range(60):
        ended(endpoint, event_age=5, end_age=5)
    ended(make_endpoint(tenant_id="short"), event_age=2, end_age=2)
    update_totals()
    batches = []
    assert prune(batch=2, on_progress=batches.append) == PruneResult(
        events=1, deliveries=1, attempts=2, outbox=1
    )
    assert len(batches) < 10


@pytest.mark.parametrize(("tenant_id", "days"), [("acme", 30), ("short", 7), ("long", 90)])
def test_responses_are_kept_for_the_period_after_the_delivery_finished(tenant_id: str, days: int):
    Tenant.objects.create(id="short", retention_days=7)
    Tenant.objects.create(id="long", retention_days=90)
    ended(make_endpoint(tenant_id=tenant_id), event_age=days + 1, end_age=days - 2)
    Attempt.objects.update(
        reply_body=b"busy", reply_headers=[["Server", "nginx"]], body_sha256=b"d" * 32, signature="v1,x"
    )
    prune()
    assert not OutboxEntry.objects.exists()
    attempt = Attempt.objects.earliest("pk")
    assert (bytes(attempt.reply_body), attempt.reply_headers) == (b"busy", [["Server", "nginx"]])
    assert (attempt.body_sha256, attempt.signature) == (None, "")
    Delivery.objects.update(finished_at=timezone.now() - days * DAY)
    prune()
    assert not Attempt.objects.exists()


def list_deleted_events(**options):
    """Prune, and return the keys of the events in the order of the batches that deleted them."""
    remaining = set(Event.objects.values_list("pk", flat=True))
    deleted = []

    def record(_):
        gone = remaining - set(Event.objects.values_list("pk", flat=True))
        deleted.extend(sorted(gone))
        remaining.difference_update(gone)

    record(prune(on_progress=record, **options))
    return deleted


@pytest.mark.parametrize("kept_at_the_start", [0, 25])
@pytest.mark.parametrize("own_period", [False, True])
def test_backlog_is_deleted_in_key_order(kept_at_the_start, own_period):
    """Tenant by tenant, each page would be written to the WAL many times."""
    Tenant.objects.create(id="long", retention_days=365)
    if own_period:
        Tenant.objects.bulk_create(Tenant(id=name, retention_days=7) for name in "abc")
    age = (8 if own_period else 40) * DAY
    kept = [make_event(age=age, tenant_id="long") for _ in range(kept_at_the_start)]
    old = []
    for _ in range(20):
        old += [make_event(age=age, tenant_id=name).pk for name in "abc"]
        kept.append(make_event(age=age, tenant_id="long"))
    kept.append(make_event(tenant_id="a"))

    deleted = list_deleted_events(batch=10)

    assert sorted(deleted) == old
    # The run starts at a random tenant's first event, which up to two others precede.
    assert [pk for pk in deleted if pk > old[1]] == old[2:]
    assert list(Event.objects.order_by("pk")) == kept


def test_few_old_events_do_not_cause_a_scan_of_all_others(monkeypatch):
    Tenant.objects.create(id="short", retention_days=7)
    for _ in range(2):
        make_event(age=8 * DAY, tenant_id="short")
        for _ in range(60):
            make_event(age=8 * DAY)
    batches = []
    real = prune_rows._prune_event_batch
    monkeypatch.setattr(prune_rows, "_prune_event_batch", lambda *args: batches.append(1) or real(*args))
    assert prune(batch=30).events == 2
    assert len(batches) == 2
