"""A broadcast keeps moving during other traffic, and does not delay that traffic."""

from datetime import timedelta

import pytest
from django.db import connection, transaction
from django.db.models import F
from django.utils import timezone

from tests.support.actions.builders import make_event
from tests.support.actions.jobs import one_batch
from tests.support.pipeline.factories import EndpointFactory
from tests.support.plans import explained
from webhooks_app import broadcast, emit
from webhooks_app.actions.jobs import broadcast as steps
from webhooks_app.models import Delivery, Endpoint, EndpointState, Event, Job, OutboxEntry, Tenant
from webhooks_app.pipeline.lease.claim import claim_deliveries
from webhooks_app.pipeline.scheduling.admission import Capacity
from webhooks_app.worker import inline
from webhooks_app.worker.throttle import THROTTLED_BULK_LIMIT

pytestmark = pytest.mark.django_db

TYPE = "terms.updated"
LIMIT = steps.MAX_DUE_ENDPOINTS_WHILE_LIVE
TENANT_COUNT = 4 * LIMIT


@pytest.fixture(autouse=True)
def audience(db, monkeypatch):
    """Return the IDs of the audience's endpoints. There is live traffic however long a test takes."""
    monkeypatch.setattr(steps, "MAX_WAIT_SECONDS", 0.0)
    monkeypatch.setattr(steps, "MAX_QUEUED_AGE", timedelta(hours=1))
    make_event(age=-timedelta(hours=1))
    return [EndpointFactory(tenant_id=f"t{number:02}", events=[TYPE]).pk for number in range(TENANT_COUNT)]


def start():
    with transaction.atomic():
        return Job.objects.get(public_id=broadcast(TYPE, {}).job_id)


def emit_live(*tenant_ids):
    with transaction.atomic():
        for tenant_id in tenant_ids:
            emit("order.paid", {}, tenant=tenant_id)
    inline.fan_out()


def claim(endpoint_ids=None, *, bulk_slots=1_000):
    return claim_deliveries("default", Capacity(1_000, 1_000, bulk_slots), timezone.now(), endpoint_ids)


def count_batches(job, endpoint_ids):
    """Run the job, with workers that claim the deliveries of only these endpoints after each batch."""
    while not one_batch(job).finished_at:
        claim(endpoint_ids)
    assert job.done >= TENANT_COUNT
    return job.cursor + 1


@pytest.mark.slow
def test_live_traffic_of_many_tenants_does_not_slow_the_job(audience):
    tenant_ids = [f"z{number}" for number in range(2 * LIMIT)]
    for tenant_id in tenant_ids:
        EndpointFactory(tenant_id=tenant_id, events=["order.*"])
    emit_live(*tenant_ids)
    assert count_batches(start(), audience) <= 7


@pytest.mark.slow
@pytest.mark.parametrize("owner", ["a", None])
@pytest.mark.parametrize("ordering", ["none", "fifo"])
def test_backlog_of_one_owner_does_not_slow_the_job(audience, owner, ordering):
    for _ in range(2 * LIMIT):
        EndpointFactory(tenant_id=owner, ordering=ordering, events=["*"])
    emit_live("a", "a")
    assert count_batches(start(), audience) <= 7


def test_live_event_is_claimed_by_the_next_lease():
    endpoint = EndpointFactory(tenant_id="z", events=["order.*"], max_in_flight=100)
    job = start()
    for _ in range(3):
        one_batch(job)
        unclaimed = Delivery.objects.filter(lease_token=None)
        assert THROTTLED_BULK_LIMIT <= unclaimed.count() <= LIMIT
        emit_live("z")
        lease = claim(bulk_slots=THROTTLED_BULK_LIMIT)
        assert endpoint.pk in {delivery.endpoint_id for delivery in lease.deliveries}


def test_job_adds_one_tenant_at_a_time_while_the_workers_take_nothing():
    job = start()
    assert [one_batch(job).done for _ in range(3)] == [LIMIT, LIMIT + 1, LIMIT + 2]


def test_deliveries_that_keep_waiting_stop_counting():
    job = one_batch(start())
    Delivery.objects.update(created_at=F("created_at") - timedelta(hours=2))
    assert one_batch(job).done == 2 * LIMIT


def test_entries_that_are_left_to_the_workers_count_for_a_while():
    with transaction.atomic():
        for number in range(LIMIT):
            emit("order.paid", {}, tenant=f"t{number:02}")
    job = start()
    assert [one_batch(job).done for _ in range(2)] == [LIMIT, LIMIT + 1]
    OutboxEntry.objects.update(recorded_at=F("recorded_at") - timedelta(hours=2))
    assert one_batch(job).done == 2 * LIMIT


@pytest.mark.slow
@pytest.mark.pg
def test_batch_reads_only_the_newest_events():
    long_ago = timezone.now() - timedelta(hours=1)
    Event.objects.all().delete()
    values = {"type": "order.paid", "environment": "live", "occurred_at": long_ago, "recorded_at": long_ago}
    Event.objects.bulk_create(Event(public_id=f"evt_{number}", **values) for number in range(20_000))
    with connection.cursor() as cursor:
        cursor.execute("ANALYZE webhooks_app_event")
    job = start()
    with explained(analyze=True) as plans:
        steps.BroadcastSteps().find_batch(job)
    assert plans.most_read("webhooks_app_event") < 2_000


def test_job_does_not_build_a_queue_behind_a_shared_rate_limit(network):
    """Live events to the same host would compete with that queue."""
    network(HOST_RATE_LIMIT={"per_second": 1, "burst": 4})
    Endpoint.objects.update(url="https://shared.example/in")
    job = one_batch(start())
    assert len(claim().deliveries) == 4
    assert one_batch(job).done == LIMIT + 4


def test_suspended_and_paused_tenants_do_not_slow_the_job(audience):
    Tenant.objects.bulk_create(
        Tenant(id=f"t{number:02}", suspended_at=timezone.now()) for number in range(2 * LIMIT)
    )
    EndpointState.objects.filter(pk__in=audience[2 * LIMIT :]).update(paused_at=timezone.now())
    assert count_batches(start(), audience) <= 5
