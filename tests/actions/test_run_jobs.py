"""Running jobs: crash recovery, exclusive claims, fairness between owners and cancellation."""

from datetime import timedelta
from types import SimpleNamespace

import pytest
from django.db import OperationalError
from django.utils import timezone

from tests.support.actions.builders import (
    OPERATOR,
    make_delivery,
    make_endpoint,
    make_event,
    tenant,
    together,
)
from tests.support.actions.jobs import counts, finished, one_batch
from tests.support.pipeline.fixtures import clock
from webhooks_app.actions.access.visible import get_job
from webhooks_app.actions.jobs import bulk_retry as bulk_retry_module
from webhooks_app.actions.jobs import recover as recover_module
from webhooks_app.actions.jobs import runner
from webhooks_app.actions.jobs.bulk_retry import bulk_retry
from webhooks_app.actions.jobs.job import cancel_job
from webhooks_app.actions.jobs.recover import recover
from webhooks_app.actions.jobs.runner import run_batch
from webhooks_app.actions.jobs.withdraw import Selection, start_withdrawal
from webhooks_app.actions.retention import erase_steps
from webhooks_app.actions.retention.erase import erase
from webhooks_app.core.states import EXHAUSTED, PENDING
from webhooks_app.exceptions import Conflict, NotFound, PermissionDenied
from webhooks_app.models import AuditEntry, Delivery, Endpoint, Job
from webhooks_app.pipeline.deliveries import requeue
from webhooks_app.pipeline.publisher import RUN_JOBS
from webhooks_app.worker import jobs as run_jobs_module
from webhooks_app.worker import loop
from webhooks_app.worker.jobs import run_jobs
from webhooks_app.worker.throttle import MAX_DELAY_SECONDS, BulkThrottle

__all__ = ["clock"]

pytestmark = pytest.mark.django_db

DAY = timedelta(days=1)


@pytest.fixture(autouse=True)
def small_batches(monkeypatch):
    for module in (recover_module, bulk_retry_module):
        monkeypatch.setattr(module, "BATCH_SIZE", 3)


def endpoint_with_dead(number: int, tenant_id: str = "acme") -> Endpoint:
    row = make_endpoint(tenant_id=tenant_id)
    Endpoint.objects.filter(pk=row.pk).update(created_at=timezone.now() - 20 * DAY)
    for index in range(number):
        event = make_event(tenant_id=tenant_id)
        if index % 2:
            make_delivery(row, event, state=EXHAUSTED)
    return row


def recovery(row: Endpoint) -> Job:
    return recover(OPERATOR, row, since=timezone.now() - 2 * DAY)


def queued() -> int:
    return Delivery.objects.filter(state=PENDING).count()


def test_a_job_is_done_in_batches():
    job = recovery(endpoint_with_dead(8))
    assert counts(job) == ("queued", 8, 0, 0)
    assert counts(one_batch(job)) == ("running", 8, 3, 0)
    assert queued() == 3
    assert job.started_at < job.claimed_until <= timezone.now()
    assert counts(one_batch(job)) == ("running", 8, 6, 0)
    assert counts(finished(job)) == ("succeeded", 8, 8, 0)
    assert job.created_at <= job.started_at <= job.finished_at
    assert not run_batch(job.pk)


@pytest.mark.once
@pytest.mark.parametrize("broken", ["progress", "queue"])
def test_crash_loses_only_the_current_batch(broken, monkeypatch):
    job = recovery(endpoint_with_dead(8))
    one_batch(job)

    def die(*_, **__):
        raise SystemExit

    targets = {"progress": (runner, "save_progress"), "queue": (requeue, "queue")}
    with monkeypatch.context() as patch:
        patch.setattr(*targets[broken], die)
        with pytest.raises(SystemExit):
            run_jobs()
    job.refresh_from_db()
    assert (counts(job), queued()) == (("running", 8, 3, 0), 3)
    # After the claim expires, the next worker resumes from the same cursor.
    assert not run_batch(job.pk)
    assert not run_jobs()
    Job.objects.update(claimed_until=timezone.now() - DAY)
    assert counts(finished(job)) == ("succeeded", 8, 8, 0)
    assert Delivery.objects.count() == queued() == 8


def test_worker_with_an_expired_claim_writes_nothing(monkeypatch):
    job = recovery(endpoint_with_dead(8))
    find_batch = recover_module.RecoverSteps.find_batch

    def slow_find_batch(self, claimed):
        portion = find_batch(self, claimed)
        monkeypatch.setattr(recover_module.RecoverSteps, "find_batch", find_batch)
        Job.objects.update(claimed_until=timezone.now() - DAY)
        assert counts(one_batch(job)) == ("running", 8, 3, 0)
        return portion

    monkeypatch.setattr(recover_module.RecoverSteps, "find_batch", slow_find_batch)
    assert run_batch(job.pk)
    assert queued() == 3
    assert counts(finished(job)) == ("succeeded", 8, 8, 0)


def test_a_worker_is_woken_when_the_job_is_committed(django_capture_on_commit_callbacks, wakes):
    row = endpoint_with_dead(2)
    with django_capture_on_commit_callbacks(execute=True):
        recovery(row)
        assert RUN_JOBS not in wakes
    assert wakes == [RUN_JOBS]


@pytest.mark.once
def test_owners_are_served_round_robin(monkeypatch):
    order = []
    find_batch = recover_module.RecoverSteps.find_batch

    def record_call(self, job):
        order.append(job.tenant_id)
        return find_batch(self, job)

    monkeypatch.setattr(recover_module.RecoverSteps, "find_batch", record_call)
    rows = [endpoint_with_dead(5, "big") for _ in range(3)] + [endpoint_with_dead(5, "small")]
    for row in rows:
        recovery(row)
    run_jobs()
    assert order[:4] == ["big", "small", "big", "small"]


def test_owner_with_many_jobs_cannot_starve_others(monkeypatch):
    monkeypatch.setattr(run_jobs_module, "MAX_JOBS_PER_ROUND", 2)
    many, one = endpoint_with_dead(2, "big"), endpoint_with_dead(2, "small")
    for _ in range(5):
        recovery(many)
    last = recovery(one)
    assert last.pk in run_jobs_module._get_next_jobs()
    run_jobs()
    assert not Job.objects.exclude(state="succeeded").exists()


def test_stop_request_takes_effect_after_the_current_batch():
    job = recovery(endpoint_with_dead(8))
    assert not run_jobs(stopping=lambda: True)
    results = iter([False, True])
    assert run_jobs(stopping=lambda: next(results))
    job.refresh_from_db()
    assert counts(job) == ("running", 8, 3, 0)


def test_batches_are_throttled_only_during_live_traffic(monkeypatch):
    monkeypatch.setattr(recover_module, "BATCH_SIZE", 5)
    delays: list[float] = []
    recovery(endpoint_with_dead(10))
    run_jobs(sleep=delays.append)
    assert set(delays) == {0.0}
    delays.clear()
    worker = SimpleNamespace(bulk_throttle=BulkThrottle())
    monkeypatch.setattr(loop.running, "present", worker)
    worker.bulk_throttle.record_live_traffic()
    recovery(endpoint_with_dead(10))
    run_jobs(sleep=delays.append)
    assert delays
    assert all(0 < each <= MAX_DELAY_SECONDS for each in delays)


def test_internal_error_fails_only_its_own_job(monkeypatch):
    bad, good = recovery(endpoint_with_dead(2, "a")), recovery(endpoint_with_dead(2, "b"))
    Job.objects.filter(pk=bad.pk).update(params={})
    assert counts(finished(good)) == ("succeeded", 2, 2, 0)
    bad.refresh_from_db()
    assert (bad.state, bad.error) == ("failed", "KeyError")
    assert bad.finished_at is not None


def test_transient_database_error_does_not_fail_the_job(monkeypatch):
    job = recovery(endpoint_with_dead(2))

    def locked(*_):
        raise OperationalError("database is locked")

    with monkeypatch.context() as patch:
        patch.setattr(recover_module.RecoverSteps, "find_batch", locked)
        assert run_batch(job.pk)
    job.refresh_from_db()
    assert (job.state, job.error) == ("running", "")
    Job.objects.update(claimed_until=None)
    assert counts(finished(job)) == ("succeeded", 2, 2, 0)


def test_queued_job_is_cancelled_immediately():
    job = recovery(endpoint_with_dead(2))
    assert cancel_job(OPERATOR, job).state == "cancelled"
    assert cancel_job(OPERATOR, job).state == "cancelled"
    assert counts(finished(job)) == ("cancelled", 2, 0, 0)
    assert AuditEntry.objects.filter(action="job.cancelled").count() == 1


def test_a_running_job_is_cancelled_between_batches(monkeypatch):
    job = recovery(endpoint_with_dead(8))
    one_batch(job)
    find_batch = recover_module.RecoverSteps.find_batch

    def interrupted(self, claimed):
        assert cancel_job(OPERATOR, job).state == "running"
        return find_batch(self, claimed)

    monkeypatch.setattr(recover_module.RecoverSteps, "find_batch", interrupted)
    assert counts(one_batch(job)) == ("cancelled", 8, 3, 0)
    assert queued() == 3


def test_a_cancelled_job_of_a_dead_worker_is_ended_by_the_next():
    job = recovery(endpoint_with_dead(8))
    Job.objects.update(state="running", claimed_until=timezone.now() + DAY)
    assert cancel_job(OPERATOR, job).state == "running"
    Job.objects.update(claimed_until=timezone.now() - DAY)
    assert counts(finished(job)) == ("cancelled", 8, 0, 0)


def test_finished_and_out_of_scope_jobs_cannot_be_cancelled():
    job = finished(recovery(endpoint_with_dead(2)))
    with pytest.raises(Conflict) as caught:
        cancel_job(OPERATOR, job)
    assert caught.value.code == "job_ended"
    with pytest.raises(NotFound) as missing:
        cancel_job(tenant("other"), job)
    assert missing.value.code == "job_not_found"
    with pytest.raises(PermissionDenied):
        cancel_job(tenant(permissions=frozenset({"webhooks:read"})), job)


def test_jobs_are_visible_to_their_owners():
    job = recovery(endpoint_with_dead(2))
    whole = bulk_retry(OPERATOR)
    assert get_job(tenant(), job.public_id) == job
    assert get_job(OPERATOR, whole.public_id) == whole
    for actor, public_id in (
        (tenant("other"), job.public_id),
        (tenant(environment="test"), job.public_id),
        (tenant(), whole.public_id),
        (OPERATOR, "job_unknown"),
    ):
        with pytest.raises(NotFound):
            get_job(actor, public_id)


@pytest.mark.pg
@pytest.mark.django_db(transaction=True)
def test_concurrent_workers_run_each_job_once():
    rows = [endpoint_with_dead(20, name) for name in ("a", "b")]
    done = [recovery(row) for row in rows] + [bulk_retry(OPERATOR)]
    assert not [each for each in together(*[run_jobs] * 4) if isinstance(each, Exception)]
    deadline = timezone.now() + timedelta(seconds=20)
    while Job.objects.filter(state__in=["queued", "running"]).exists() and timezone.now() < deadline:
        run_jobs()
    for job in done:
        job.refresh_from_db()
        assert (job.state, job.total, job.done + job.skipped) == ("succeeded", job.total, job.total)
    assert queued() == Delivery.objects.count() == 40


def test_a_large_erasure_does_not_hold_up_other_jobs(monkeypatch, clock):
    monkeypatch.setattr(erase_steps, "EVENT_BATCH_SIZE", 1)
    for name in ["large"] * 20 + ["small", "wrong"]:
        make_event(tenant_id=name, subject=name)
    large = erase(
        OPERATOR, subject="large", all_tenants=True
    )  # Without a tenant, all of these jobs belong to the platform.
    others = [
        erase(OPERATOR, subject="small", all_tenants=True),
        start_withdrawal(OPERATOR, Selection(["order.paid"], timezone.now() - DAY, tenant_id="wrong")),
        bulk_retry(OPERATOR),
    ]
    unfinished = Job.objects.filter(pk__in=[job.pk for job in others]).exclude(state="succeeded")

    run_jobs(stopping=lambda: not unfinished.exists(), sleep=lambda _: clock.advance(seconds=1))

    large.refresh_from_db()
    assert not unfinished.exists()
    assert 0 < large.done < 20
