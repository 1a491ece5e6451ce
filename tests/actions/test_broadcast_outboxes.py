"""Broadcasts that commit with a transaction on another database than the one that stores jobs."""

import json
from datetime import timedelta
from decimal import Decimal
from itertools import count

import pytest
from django.db import OperationalError, connection, connections, transaction
from django.utils import timezone

from tests.support.actions.builders import OPERATOR, make_endpoint, together
from tests.support.actions.jobs import counts, finished
from webhooks_app import broadcast, emit
from webhooks_app.actions.deliveries.outbox_events import find_event
from webhooks_app.actions.jobs.job import cancel_job
from webhooks_app.actions.retention.erase import erase
from webhooks_app.exceptions import InvalidEvent, NotFound, OutboxError
from webhooks_app.models import AuditEntry, Event, Job, OutboxEntry
from webhooks_app.pipeline import publisher
from webhooks_app.pipeline.fan_out.batch import fan_out_batch
from webhooks_app.testing import captured_events
from webhooks_app.worker import inline
from webhooks_app.worker.jobs import run_jobs

pytestmark = pytest.mark.django_db(transaction=True, databases=["default", "second"])

TYPE = "terms.updated"
TENANTS = ["a", "b"]
entries = OutboxEntry.objects.using("second")


@pytest.fixture(autouse=True)
def subscribed(network):
    network(OUTBOX_DATABASES=["default", "second"], EMIT_DATABASE="second", REQUIRE_ATOMIC=True)
    for tenant_id in TENANTS:
        make_endpoint(tenant_id=tenant_id)


def commit(data=None, **options):
    with transaction.atomic(using="second"):
        return broadcast(TYPE, data or {"version": 7}, **options)


def run():
    """Run the workers' steps, and return the tenant and the data of each event."""
    inline.fan_out()
    run_jobs()
    assert not entries.exists()
    bodies = [json.loads(bytes(entry.body)) for entry in OutboxEntry.objects.order_by("tenant_id")]
    assert Event.objects.count() == len(bodies)
    return [(body["tenant_id"], body["data"]) for body in bodies]


SENT = [(tenant_id, {"version": 7}) for tenant_id in TENANTS]


def test_broadcast_commits_and_rolls_back_with_the_caller(wakes):
    platform_endpoint = make_endpoint(tenant_id=None)
    wakes.clear()
    with pytest.raises(OutboxError, match=r'atomic\(using="second"\)'):
        broadcast(TYPE, {})
    with transaction.atomic(using="second"):
        with pytest.raises(InvalidEvent):
            broadcast(TYPE, {"a": float("nan")})
        broadcast(TYPE, {}, event_id="terms")
        transaction.set_rollback(True, using="second")
    assert (run(), Job.objects.count(), wakes) == ([], 0, [])
    ref = commit(event_id="terms")
    inline.fan_out()
    assert (ref.created, wakes) == (True, [publisher.FAN_OUT, publisher.RUN_JOBS])
    assert run() == SENT
    assert counts(Job.objects.get(public_id=ref.job_id)) == ("succeeded", 2, 2, 0)
    assert platform_endpoint.deliveries.count() == len(TENANTS)
    assert AuditEntry.objects.get(action="broadcast.begun").target_id == ref.job_id


def test_entry_is_not_an_event():
    ref = commit(event_id="terms")
    with pytest.raises(NotFound):
        find_event(OPERATOR, ref.job_id)
    with transaction.atomic(using="second"), pytest.raises(InvalidEvent, match="reserved"):
        emit(entries.get().type, {})
    assert run() == SENT


def test_job_is_the_same_as_without_the_outbox():
    data = {"sequence": None, "price": Decimal("1.50"), "text": '"sequence":null é'}
    options = {"channels": ["eu"], "environment": "test", "expires_at": timezone.now() + timedelta(hours=1)}
    commit(data, **options)
    inline.fan_out()
    with transaction.atomic():
        broadcast(TYPE, data, using="default", **options)
    first, second = [
        (bytes(job.payload), job.environment, job.actor_id, job.params | {"occurred_at": None})
        for job in Job.objects.all()
    ]
    assert first == second


def test_repeated_event_id_is_one_broadcast_at_every_stage():
    first = commit(event_id="terms")
    for step in (lambda: None, inline.fan_out, run):
        step()
        with transaction.atomic(using="second"):
            count = OutboxEntry.objects.using("second").count()
            with pytest.raises(InvalidEvent, match="another type"):
                broadcast("terms.withdrawn", {}, event_id="terms", using="second")
            assert OutboxEntry.objects.using("second").count() == count
        repeated = commit({"version": 8}, event_id="terms")
        assert (repeated.job_id, repeated.created) == (first.job_id, False)
    with transaction.atomic():
        assert not broadcast(TYPE, {}, event_id="terms", using="default").created
        with pytest.raises(InvalidEvent, match="another type"):
            broadcast("terms.withdrawn", {}, event_id="terms", using="default")
    assert (run(), Job.objects.count()) == (SENT, 1)


def test_repeated_call_resumes_a_failed_job_but_not_a_canceled_one():
    commit(event_id="failed")
    cancelled = commit({"version": 8}, event_id="canceled")
    inline.fan_out()
    cancel_job(OPERATOR, Job.objects.get(public_id=cancelled.job_id))
    Job.objects.filter(state="queued").update(state="failed")
    for event_id in ("failed", "canceled"):
        commit({"version": 9}, event_id=event_id)
    assert run() == SENT


def test_call_works_while_the_jobs_database_is_down():
    def fail(*args):
        raise OperationalError

    for _ in range(2):
        with connection.execute_wrapper(fail):
            assert commit(event_id="terms").created
        assert run() == SENT


class Crash(BaseException):
    pass


@pytest.mark.slow
def test_crash_at_any_statement_of_the_fan_out_creates_one_job():
    commit()
    for limit in count():
        statements = count()

        def crash(execute, *args, statements=statements, limit=limit):
            if next(statements) == limit:
                raise Crash
            return execute(*args)

        try:
            with connection.execute_wrapper(crash), connections["second"].execute_wrapper(crash):
                fan_out_batch("default", "second")
        except Crash:
            connections.close_all()
        run_jobs()
        assert Job.objects.exists() or entries.exists()
        if not entries.exists():
            break
    assert limit > 5
    assert (run(), Job.objects.count()) == (SENT, 1)


@pytest.mark.pg
def test_concurrent_callers_and_workers():
    refs = together(*[lambda: commit(event_id="terms")] * 2)
    assert sorted(ref.created for ref in refs) == [False, True]
    together(inline.fan_out, inline.fan_out, run_jobs)
    assert run() == SENT


def test_events_and_broadcasts_of_one_transaction_keep_their_order():
    with transaction.atomic(using="second"):
        emit("order.paid", {}, tenant="a")
        for event_type in (TYPE, "terms.withdrawn"):
            broadcast(event_type, {})
    inline.fan_out()
    run_jobs()
    types = Event.objects.filter(tenant_id="a").order_by("pk").values_list("type", flat=True)
    assert list(types) == ["order.paid", TYPE, "terms.withdrawn"]


def test_erasure_cancels_a_broadcast_that_is_still_in_the_outbox():
    erased = commit({"name": "Private"}, channels=["eu"])
    commit(channels=["us"])
    erasure = erase(OPERATOR, channel="eu", all_tenants=True)
    assert run() == SENT
    job = Job.objects.get(public_id=erased.job_id)
    assert (finished(erasure).state, job.state, job.payload) == ("succeeded", "cancelled", None)


def test_inline_queue_runs_the_job(network, monkeypatch):
    monkeypatch.setattr(inline, "deliver", lambda: 0)
    network(QUEUE="inline")
    commit()
    assert counts(Job.objects.get()) == ("succeeded", 2, 2, 0)


def test_jobs_database_needs_an_outbox(network):
    network(OUTBOX_DATABASES=["second"])
    with pytest.raises(OutboxError, match=r'Add "default" to WEBHOOKS\["OUTBOX_DATABASES"\]'):
        commit()


def test_captured_broadcasts_are_never_sent():
    with captured_events() as events:
        with transaction.atomic(using="second"):
            broadcast("terms.drafted", {})
            transaction.set_rollback(True, using="second")
        for _ in range(2):
            ref = commit(event_id="terms")
        inline.fan_out()
    inline.fan_out()
    assert [(item.job_id, item.type, item.data) for item in events.broadcasts] == [
        (ref.job_id, TYPE, {"version": 7})
    ]
    assert (list(events), Job.objects.count(), Event.objects.count()) == ([], 0, 0)
