"""Broadcasts: one event for each subscribed tenant, whatever happens to the job."""

import json
from collections import Counter
from datetime import timedelta
from decimal import Decimal
from itertools import count

import pytest
from django.db import OperationalError, connection, transaction
from django.utils import timezone

from tests.support.actions.builders import OPERATOR, make_endpoint, make_event, together
from tests.support.actions.jobs import counts, finished, one_batch
from webhooks_app import broadcast, emit, endpoints, event_types, on_event, remove_tenant
from webhooks_app.actions.jobs import broadcast as steps
from webhooks_app.actions.jobs.job import cancel_job
from webhooks_app.actions.jobs.runner import run_batch
from webhooks_app.actions.retention.erase import erase
from webhooks_app.exceptions import Conflict, EventTooLarge, InvalidEvent, OutboxError
from webhooks_app.models import Delivery, EndpointState, Event, Job, OutboxEntry, Partner, Tenant
from webhooks_app.ops.doctor.finding import Level
from webhooks_app.ops.doctor.flow import check_jobs
from webhooks_app.ops.problems import find_problems
from webhooks_app.pipeline.fan_out import batch
from webhooks_app.testing import captured_events
from webhooks_app.worker import inline
from webhooks_app.worker.jobs import run_jobs

pytestmark = pytest.mark.django_db
commits = pytest.mark.django_db(transaction=True)

TYPE = "terms.updated"
TENANTS = list("abcde")


@pytest.fixture(autouse=True)
def short_batches(monkeypatch):
    """No worker takes the deliveries in these tests, so all batches after the first have one tenant."""
    monkeypatch.setattr(steps, "MAX_DUE_ENDPOINTS", 2)
    monkeypatch.setattr(steps, "MAX_WAIT_SECONDS", 0.0)


@pytest.fixture
def subscribed(db):
    for tenant_id in TENANTS:
        make_endpoint(tenant_id=tenant_id)


def start(data=None, **options):
    with transaction.atomic():
        return Job.objects.get(public_id=broadcast(TYPE, data or {"version": 7}, **options).job_id)


def get_recipients():
    return sorted(Event.objects.filter(type=TYPE).values_list("tenant_id", flat=True))


def test_each_tenant_with_a_matching_endpoint_gets_one_event():
    options_by_tenant = {
        "several": [{}, {"events": ["order.*"]}, {"events": ["terms.*"]}, {"events": [TYPE]}],
        "channel": [{"channels": ["eu"]}],
        "filter": [{"filter": {"data.version": 7}}],
        **{name: [{}] for name in ("disabled", "paused", "suspended", "deleted")},
        "other type": [{"events": ["order.*"]}],
        "other channel": [{"channels": ["us"]}],
        "other filter": [{"filter": {"data.version": 8}}],
        "other environment": [{"environment": "test"}],
        "identity": [{"identity_ids": ["u1"]}],
    }
    rows = {
        tenant_id: [make_endpoint(tenant_id=tenant_id, **values) for values in options]
        for tenant_id, options in options_by_tenant.items()
    }
    Tenant.objects.create(id="suspended", suspended_at=timezone.now())
    Tenant.objects.create(id="without endpoints")
    endpoints.update(rows["disabled"][0], enabled=False)
    endpoints.pause(rows["paused"][0])
    endpoints.delete(rows["deleted"][0])

    job = finished(start(channels=["eu"]))

    assert counts(job) == ("succeeded", 10, 6, 4)
    assert get_recipients() == ["channel", "disabled", "filter", "paused", "several", "suspended"]
    deliveries = Counter(Delivery.objects.values_list("endpoint__tenant_id", flat=True))
    assert deliveries == {"several": 3, "channel": 1, "filter": 1, "paused": 1, "suspended": 1}
    assert job.payload is None
    endpoints.update(rows["disabled"][0], enabled=True)
    assert finished(endpoints.recover(rows["disabled"][0], job.created_at - timedelta(hours=1))).done == 1


def test_body_is_that_of_an_emitted_event():
    tenant_id = 'é "sequence":null'
    make_endpoint(tenant_id=tenant_id)
    data = {"z": Decimal("1.50"), "a": [2**70, "\n é"], "sequence": None}
    finished(start(data))
    entry = OutboxEntry.objects.get()
    with transaction.atomic():
        emitted = emit(TYPE, data, tenant=tenant_id, occurred_at=entry.occurred_at)
    expected = bytes(OutboxEntry.objects.get(event_id=emitted.id).body)
    assert bytes(entry.body) == expected.replace(emitted.id.encode(), entry.event_id.encode())


def test_partner_and_platform_endpoints_get_each_event(subscribed):
    Tenant.objects.create(id="a", partner=Partner.objects.create(id="p"))
    partner_endpoint = make_endpoint(partner_id="p")
    platform_endpoint = make_endpoint(tenant_id=None)
    finished(start())
    assert (partner_endpoint.deliveries.count(), platform_endpoint.deliveries.count()) == (1, len(TENANTS))


@commits
def test_rollback_leaves_nothing(subscribed, wakes):
    wakes.clear()
    with transaction.atomic():
        broadcast(TYPE, {}, event_id="terms-7")
        transaction.set_rollback(True)
    assert (Job.objects.count(), wakes) == (0, [])
    assert finished(start(event_id="terms-7")).done == len(TENANTS)


@commits
def test_call_outside_a_transaction_is_rejected(network):
    network(REQUIRE_ATOMIC=True)
    with pytest.raises(OutboxError, match=r"broadcast\(\) must be called inside"):
        broadcast(TYPE, {})
    assert not Job.objects.exists()


@pytest.mark.parametrize(
    ("values", "path"),
    [
        ({"type": "webhook.disabled"}, "type"),
        ({"data": {"a": float("nan")}}, "/data/a"),
        ({"data": {"version": "7"}}, "/data/version"),
        ({"event_id": "a.b"}, "event_id"),
        ({"event_id": ""}, "event_id"),
        ({"environment": "staging"}, "environment"),
        ({"channels": "eu"}, "channels"),
        ({"expires_at": timezone.now()}, "expires_at"),
    ],
)
def test_invalid_arguments_are_rejected_at_the_call(network, values, path):
    network(VALIDATE_EVENTS="error", REQUIRE_TENANT=True)
    event_types.event_type(TYPE, schema={"type": "object", "properties": {"version": {"type": "integer"}}})
    with transaction.atomic():
        with pytest.raises(InvalidEvent) as caught:
            broadcast(**{"type": TYPE, "data": {}, **values})
        assert (caught.value.path, Job.objects.count()) == (path, 0)


def test_size_limit_allows_for_the_longest_tenant_id(network):
    network(MAX_BODY_BYTES=2_000)
    make_endpoint(tenant_id="t" * 128)
    with pytest.raises(EventTooLarge):
        start({"text": "x" * 1_750})
    assert finished(start({"text": "x" * 1_600})).done == 1


def test_repeated_event_id_returns_the_first_broadcast(subscribed):
    first = start({"version": 1}, event_id=7)
    for _ in range(2):
        with transaction.atomic():
            repeated = broadcast(TYPE, {"version": 2}, event_id="7")
        assert (repeated.job_id, repeated.created) == (first.public_id, False)
        run_jobs()
    assert [json.loads(bytes(row.body))["data"] for row in OutboxEntry.objects.all()] == [{"version": 1}] * 5
    assert start(event_id=7, environment="test") != first
    first.delete()  # The job is pruned before its events.
    assert finished(start(event_id=7)).done == 0
    assert finished(start()).done == len(TENANTS)


class Crash(BaseException):
    pass


@pytest.mark.slow
@commits
def test_crash_at_any_statement_neither_loses_nor_repeats_an_event():
    for tenant_id in "aab":
        make_endpoint(tenant_id=tenant_id)
    job = start()
    for limit in count():
        statements = count()

        def crash(execute, sql, *args, statements=statements, limit=limit):
            if next(statements) == limit:
                raise Crash
            return execute(sql, *args)

        try:
            with connection.execute_wrapper(crash):
                run_batch(job.pk)
        except Crash:
            connection.close()
            Job.objects.update(claimed_until=None)
        job.refresh_from_db()
        assert job.done == Event.objects.count() == OutboxEntry.objects.count()
        if job.finished_at:
            break
    assert limit > 15
    assert (counts(job), get_recipients()) == (("succeeded", 2, 2, 0), ["a", "b"])
    assert Delivery.objects.count() == 3


def test_worker_that_lost_its_claim_writes_nothing(subscribed, monkeypatch):
    job = start()
    find_batch = steps.BroadcastSteps.find_batch

    def freeze(*args):
        found = find_batch(*args)
        monkeypatch.setattr(steps.BroadcastSteps, "find_batch", find_batch)
        Job.objects.update(claimed_until=None)
        one_batch(job)
        return found

    monkeypatch.setattr(steps.BroadcastSteps, "find_batch", freeze)
    assert (counts(finished(job)), get_recipients()) == (("succeeded", 5, 5, 0), TENANTS)


@pytest.mark.pg
@commits
def test_concurrent_callers_and_workers(subscribed):
    first, second = together(*[lambda: start(event_id="terms-7")] * 2)
    assert first == second
    together(run_jobs, run_jobs, inline.fan_out)
    assert (counts(finished(first)), get_recipients()) == (("succeeded", 5, 5, 0), TENANTS)


def test_tenants_that_come_and_go_during_the_job(subscribed):
    job = one_batch(start())
    make_endpoint(tenant_id="new")
    make_endpoint(tenant_id="a")
    remove_tenant("d")
    assert (counts(finished(job)), get_recipients()) == (("succeeded", 5, 4, 1), list("abce"))


def test_job_gives_way_to_live_traffic(subscribed):
    job = start()
    assert [one_batch(job).done for _ in range(2)] == [2, 3]
    EndpointState.objects.update(next_at=None)  # The workers have caught up.
    assert one_batch(job).done == 5
    assert not OutboxEntry.objects.filter(dispatched_at=None).exists()
    assert set(Delivery.objects.values_list("priority", flat=True)) == {Delivery.Priority.BULK}


@pytest.mark.parametrize(("is_live", "size"), [(False, 5), (True, 3)])
def test_queue_is_shorter_during_live_traffic(subscribed, monkeypatch, is_live, size):
    monkeypatch.setattr(steps, "MAX_DUE_ENDPOINTS", 5)
    monkeypatch.setattr(steps, "MAX_DUE_ENDPOINTS_WHILE_LIVE", 3)
    make_event(age=timedelta(seconds=-60 if is_live else 60))
    assert one_batch(start()).done == size


def test_other_platform_jobs_do_not_wait(subscribed):
    job = start()
    erasure = erase(OPERATOR, tenant_id="z")
    run_jobs(stopping=lambda: Job.objects.filter(finished_at__isnull=False).exists())
    assert list(Job.objects.filter(finished_at=None)) == [job]
    assert Job.objects.get(pk=erasure.pk).state == "succeeded"


def test_earlier_event_is_not_overtaken():
    make_endpoint(tenant_id="a", ordering="fifo")
    with transaction.atomic():
        emit("order.paid", {}, tenant="a")
    finished(start())
    inline.fan_out()
    assert list(Delivery.objects.order_by("position").values_list("event__type", flat=True)) == [
        "order.paid",
        TYPE,
    ]


class Tenancy:
    failing = ()

    def partner_of(self, tenant_id):
        if tenant_id in self.failing:
            raise OSError("unavailable")

    def is_suspended(self, tenant_id, partner_id):
        return False

    def retention_days(self, tenant_id):
        return None


def test_failing_tenant_lookup_delays_only_that_tenant(subscribed, network, monkeypatch):
    network(TENANCY=f"{__name__}.Tenancy")
    monkeypatch.setattr(Tenancy, "failing", ("a",))
    assert (counts(finished(start())), get_recipients()) == (("succeeded", 5, 5, 0), TENANTS[1:])
    monkeypatch.setattr(Tenancy, "failing", ())
    inline.fan_out()
    assert get_recipients() == TENANTS


def test_event_that_cannot_be_fanned_out_is_quarantined(subscribed, monkeypatch):
    write_events = batch.write_events

    def write_or_fail(tx, alias, events, now):
        write_events(tx, alias, events, now)
        if any((event.item.entry.tenant_id, event.item.entry.type) == ("a", TYPE) for event in events):
            raise ValueError

    monkeypatch.setattr(batch, "write_events", write_or_fail)
    assert finished(start()).state == "succeeded"
    for _ in range(3):
        inline.fan_out()
    assert get_recipients() == TENANTS[1:]
    assert OutboxEntry.objects.get(set_aside_at__isnull=False).tenant_id == "a"


@pytest.mark.parametrize(
    "resume",
    [lambda job: steps.resume_broadcast(OPERATOR, job), lambda job: start({"version": 8}, event_id="terms")],
)
def test_failed_job_is_reported_and_can_be_resumed(subscribed, monkeypatch, resume):
    job = one_batch(start(event_id="terms"))
    with monkeypatch.context() as patch:
        patch.setattr(steps, "save_params", None)
        assert counts(finished(job)) == ("failed", 5, 2, 0)
    problem = find_problems(timezone.now())["check_broadcasts broadcasts"]
    assert f"{job.public_id} failed (TypeError) after 2 of 5 tenants" in str(problem.section)
    resume(job)
    assert (counts(finished(job)), get_recipients()) == (("succeeded", 5, 5, 0), TENANTS)
    assert all(b'"version":7' in bytes(row.body) for row in OutboxEntry.objects.all())
    assert "check_broadcasts broadcasts" not in find_problems(timezone.now())
    with pytest.raises(Conflict):
        steps.resume_broadcast(OPERATOR, job)


def test_database_outage_postpones_the_job(subscribed, monkeypatch):
    def fail(*args):
        raise OperationalError

    job = start()
    with monkeypatch.context() as patch:
        patch.setattr(batch, "write_events", fail)
        patch.setattr("webhooks_app.db.transactions._RETRY_DELAYS_SECONDS", ())
        assert counts(one_batch(job)) == ("running", 5, 0, 0)
    Job.objects.update(claimed_until=None)
    assert (finished(job).done, get_recipients()) == (5, TENANTS)


@pytest.mark.parametrize(
    "stop",
    [lambda job: cancel_job(OPERATOR, job), lambda job: erase(OPERATOR, channel="eu", all_tenants=True)],
)
def test_cancellation_and_erasure_remove_the_payload(subscribed, stop):
    job = one_batch(start({"name": "Private"}, channels=["eu"], event_id="terms"))
    other = start(channels=["us"], environment="test")
    assert "Private" not in str(job.params)
    stop(job)
    start(event_id="terms")
    assert (finished(job).state, job.payload, get_recipients()) == ("cancelled", None, ["a", "b"])
    assert finished(other).state == "succeeded"


def test_job_stops_when_the_event_expires(subscribed):
    job = one_batch(start(expires_at=timezone.now() + timedelta(hours=1)))
    assert not Delivery.objects.filter(expires_at=None).exists()
    Job.objects.update(params={**job.params, "expires_at": timezone.now().isoformat()})
    assert counts(finished(job)) == ("succeeded", 5, 2, 3)


@commits
def test_listeners_are_called_for_each_event(subscribed):
    seen = []
    on_event(TYPE)(lambda event: seen.append((event.tenant_id, event.webhooks)))
    finished(start())
    inline.fan_out()
    assert sorted(seen) == [(tenant_id, 1) for tenant_id in TENANTS]


def test_captured_broadcasts_are_never_sent(subscribed):
    with captured_events() as events:
        with transaction.atomic():
            broadcast("terms.drafted", {})
            transaction.set_rollback(True)
        for _ in range(2):
            start({"price": Decimal("1.50")}, event_id="terms", channels=["eu"])
        run_jobs()
    [captured] = events.broadcasts
    assert (captured.type, captured.data, captured.channels) == (TYPE, {"price": "1.50"}, ("eu",))
    assert (run_jobs(), get_recipients(), list(events)) == (False, [], [])


def test_broadcast_waits_for_an_earlier_one_that_is_claimed(subscribed):
    first = one_batch(start())
    second = start({"version": 8})
    Job.objects.filter(pk=first.pk).update(claimed_until=timezone.now() + timedelta(minutes=1))
    assert counts(finished(second)) == ("queued", None, 0, 0)
    Job.objects.update(claimed_until=None)
    assert counts(finished(second)) == ("succeeded", 5, 5, 0)


def test_stall_is_reported_while_other_platform_jobs_make_progress(subscribed):
    job = one_batch(start())
    long_ago = timezone.now() - timedelta(hours=1)
    retry_at = timezone.now() + timedelta(minutes=1)
    Job.objects.update(created_at=long_ago, progress_at=long_ago, claimed_until=retry_at)
    assert finished(erase(OPERATOR, subject="order/7", all_tenants=True)).state == "succeeded"
    [finding] = check_jobs()
    assert f"{job.public_id} has made no progress" in finding.message


def test_resumed_job_is_not_reported_as_idle(subscribed):
    job = start()
    long_ago = timezone.now() - timedelta(hours=1)
    Job.objects.update(state="failed", created_at=long_ago, finished_at=long_ago)
    steps.resume_broadcast(OPERATOR, job)
    assert [finding.level for finding in check_jobs()] == [Level.OK]
