"""An erasure's count agrees with the databases when it runs, is canceled or is killed."""

import itertools
from contextlib import suppress

import pytest
from django.db import connections, transaction

from tests.support.actions.builders import OPERATOR, make_attempt, make_endpoint
from tests.support.actions.erasing import CANARY, gone_on
from tests.support.actions.jobs import counts, one_batch
from tests.support.pipeline.driving import committed_in_both
from webhooks_app import emit
from webhooks_app.actions.jobs.job import ACTIVE_STATES, cancel_job
from webhooks_app.actions.jobs.runner import run_batch
from webhooks_app.actions.retention import erase_outbox, erase_steps
from webhooks_app.actions.retention.erase import erase
from webhooks_app.models import Attempt, Delivery, Event, Job, OutboxEntry
from webhooks_app.worker import inline

pytestmark = committed_in_both

ALIASES = ("default", "second")
TOTAL = 12
SELECTIONS = [{"tenant_id": "acme"}, {"identity_id": "ann"}, {"owners": [["order", "1"]]}, {"channel": "eu"}]


@pytest.fixture(autouse=True)
def history(network, monkeypatch):
    """Each outbox has three events with responses, and three that await fan-out."""
    network(OUTBOX_DATABASES=list(ALIASES))
    monkeypatch.setattr(erase_steps, "EVENT_BATCH_SIZE", 2)
    monkeypatch.setattr(erase_steps, "MAX_KEPT_KEYS", 3)
    monkeypatch.setattr(erase_outbox, "BATCH_SIZE", 2)
    make_endpoint()
    emit_in_each_outbox()
    inline.fan_out()
    for delivery in Delivery.objects.all():
        make_attempt(delivery)
    Attempt.objects.update(reply_body=CANARY)
    emit_in_each_outbox()


def emit_in_each_outbox():
    for alias in ALIASES * 3:
        with transaction.atomic(using=alias):
            emit(
                "order.paid",
                {},
                tenant="acme",
                identity="ann",
                owner=("order", 1),
                channels=["eu"],
                using=alias,
            )


def count_payloads():
    return sum(OutboxEntry.objects.using(alias).count() for alias in ALIASES)


def assert_nothing_is_half_erased(job):
    assert job.done == TOTAL - count_payloads()
    for event in Event.objects.all():
        has_payload = any(
            OutboxEntry.objects.using(alias).filter(event_id=event.public_id).exists() for alias in ALIASES
        )
        delivery = event.deliveries.get()
        has_response = Attempt.objects.filter(delivery=delivery, reply_body=CANARY).exists()
        assert has_payload == has_response == (delivery.state == "pending")
        assert has_payload or event.erased_at


@pytest.mark.parametrize("criteria", SELECTIONS)
def test_running_job_counts_exactly(criteria):
    job = erase(OPERATOR, **criteria, all_tenants="tenant_id" not in criteria)
    while job.state in ACTIVE_STATES:
        assert_nothing_is_half_erased(one_batch(job))
    assert counts(job) == ("succeeded", TOTAL, TOTAL, 0)


@pytest.mark.parametrize("batches", [0, 1, 2])
def test_job_that_is_canceled_during_a_batch_counts_exactly(monkeypatch, batches):
    job = erase(OPERATOR, tenant_id="acme")
    for _ in range(batches):
        one_batch(job)
    find_batch = erase_steps.EraseSteps.find_batch

    def find_and_cancel(*arguments):
        batch = find_batch(*arguments)
        cancel_job(OPERATOR, job)
        return batch

    monkeypatch.setattr(erase_steps.EraseSteps, "find_batch", find_and_cancel)
    assert_nothing_is_half_erased(one_batch(job))
    assert (job.state, job.total, job.skipped) == ("cancelled", TOTAL, 0)
    assert 0 < job.done < TOTAL


@pytest.mark.slow
@pytest.mark.parametrize("criteria", SELECTIONS[:3])
def test_job_that_is_killed_again_and_again_counts_exactly(criteria):
    """Each worker runs one more statement than the last one before it dies."""
    job = erase(OPERATOR, **criteria, all_tenants="tenant_id" not in criteria)
    for lifetime in itertools.count(1):
        statements = itertools.count()

        def die(execute, *arguments, lifetime=lifetime, statements=statements):
            if next(statements) == lifetime:
                raise SystemExit
            return execute(*arguments)

        Job.objects.update(claimed_until=None)
        with (
            suppress(SystemExit),
            connections["default"].execute_wrapper(die),
            connections["second"].execute_wrapper(die),
        ):
            run_batch(job.pk)
        job.refresh_from_db()
        if job.state not in ACTIVE_STATES:
            break
    assert counts(job) == ("succeeded", TOTAL, TOTAL, 0)
    assert_nothing_is_half_erased(job)


def test_entry_of_a_partly_fanned_out_event_is_counted_once():
    Event.objects.update(fanned_out_at=None)
    for alias in ALIASES:
        OutboxEntry.objects.using(alias).update(dispatched_at=None)
    assert counts(gone_on(erase(OPERATOR, identity_id="ann", all_tenants=True))) == (
        "succeeded",
        TOTAL,
        TOTAL,
        0,
    )


def test_job_without_criteria_erases_nothing():
    job = erase(OPERATOR, identity_id="ann", all_tenants=True)
    Job.objects.update(params={})
    assert (gone_on(job).state, count_payloads()) == ("failed", TOTAL)
