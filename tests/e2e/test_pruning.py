"""Real workers finish pruning despite task time limits and lost processes, and keep delivering meanwhile."""

from datetime import timedelta

import pytest
from django.utils import timezone

from tests.e2e.database import ALIAS
from webhooks_app.db.pruning_state import load_state
from webhooks_app.models import Event
from webhooks_app.pipeline.publisher import PRUNE

from .run_command import run_command

BATCH = "webhooks_app.actions.retention.prune_rows:_delete_events"
EXPIRED_EVENTS = 3_500


@pytest.fixture
def expired(stage):
    """Several batches of events that are past their retention period."""
    stage.choice.constants |= {
        "webhooks_app.worker.pruning:POLL_INTERVAL_SECONDS": 0.2,
        "webhooks_app.worker.pruning:CLAIM_DURATION": 2,
        "webhooks_app.worker.pruning:RENEWAL_INTERVAL_SECONDS": 0,
        "webhooks_app.worker.pruning:RETRY_DELAY": 0.2,
    }
    at = timezone.now() - timedelta(days=40)
    values = {"type": "a.b", "tenant_id": "old", "occurred_at": at, "recorded_at": at, "fanned_out_at": at}
    Event.objects.using(ALIAS).bulk_create(
        Event(public_id=f"evt_{number}", environment="live", **values) for number in range(EXPIRED_EVENTS)
    )
    return Event.objects.using(ALIAS).filter(tenant_id="old")


def wait_until_pruned(stage, expired):
    stage.until(lambda: not expired.exists(), "the expired events are deleted")
    stage.until(lambda: load_state(ALIAS).pending_since is None, "the run is recorded as finished")
    assert load_state(ALIAS).failing_since is None


def test_run_outlasts_the_task_time_limit(stage, expired):
    stage.choice.celery |= {"task_time_limit": 2}
    stage.endpoint()
    fault = {"at": BATCH, "when": "before", "do": "sleep 4", "nth": 2}
    worker = stage.worker(concurrency=1, faults=[fault])
    processes = worker.children
    (event_id,) = stage.emit()
    stage.until(lambda: stage.seen(event_id), "the worker delivers")
    assert expired.count() == EXPIRED_EVENTS, "nothing has requested pruning"
    stage.send(PRUNE)
    stage.until(lambda: stage.struck(fault), "a batch is slow")
    (event_id,) = stage.emit()
    stage.until(lambda: stage.seen(event_id), "the worker still delivers")
    wait_until_pruned(stage, expired)
    assert worker.children == processes


@pytest.mark.parametrize("action", ["kill", "raise"])
def test_interrupted_run_resumes_without_a_message(stage, expired, action):
    fault = {"at": BATCH, "when": "before", "do": action, "nth": 2}
    stage.worker(concurrency=1, faults=[fault])
    stage.send(PRUNE)
    wait_until_pruned(stage, expired)
    assert stage.struck(fault)


def test_request_survives_recycling_after_the_task(stage, expired):
    stage.choice.celery |= {"worker_max_tasks_per_child": 1}
    stage.worker(concurrency=1)
    stage.send(PRUNE)
    wait_until_pruned(stage, expired)


def test_run_command_prunes_at_startup(stage, expired):
    run_command(stage)
    wait_until_pruned(stage, expired)
    assert load_state(ALIAS).due_at > timezone.now() + timedelta(minutes=50)
