"""Real workers finish pruning despite task time limits and lost processes, and keep delivering meanwhile."""

import subprocess
import sys
import time
from datetime import timedelta

import pytest
from django.utils import timezone

from tests.e2e.database import ALIAS
from tests.e2e.processes import ROOT, Beat
from webhooks_app import beat_schedule
from webhooks_app.db.pruning_state import load_state
from webhooks_app.models import Event
from webhooks_app.pipeline.publisher import PRUNE, TICK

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
    stage.until(lambda: load_state().pending_since is None, "the run is recorded as finished")
    assert load_state().failing_since is None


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
    assert load_state().due_at > timezone.now() + timedelta(minutes=50)


def install_database_scheduler(stage, monkeypatch):
    """Install django-celery-beat without its dependencies, because it does not admit the app's Django yet."""
    target = stage.folder / "packages"
    packages = ["django-celery-beat", "django-timezone-field", "python-crontab", "cron-descriptor<2"]
    install = [sys.executable, "-m", "pip", "install", "--quiet", "--no-deps", f"--target={target}"]
    subprocess.run([*install, *packages], check=True)
    monkeypatch.setenv("PYTHONPATH", str(target), prepend=":")
    stage.choice.apps = ["django_celery_beat"]
    migrate = [sys.executable, "-m", "django", "migrate", "django_celery_beat"]
    subprocess.run(migrate, env=stage.choice.environment(), cwd=ROOT, check=True, capture_output=True)


@pytest.mark.long
@pytest.mark.parametrize("scheduler", ["celery.beat:PersistentScheduler", "django"])
def test_beat_prunes_when_due_through_restarts_until_the_task_is_disabled(
    stage, expired, monkeypatch, scheduler
):
    if scheduler == "django":
        install_database_scheduler(stage, monkeypatch)
    stage.choice.prune_check_seconds = 1
    worker = stage.worker(concurrency=1)

    def run_beat(task, count):
        """Start beat without a schedule file, and stop it when the worker has run a task this often."""
        before = worker.text().count(f"{task}[")
        beat = Beat(stage.folder, stage.choice)
        beat.arguments = ("--scheduler", scheduler)
        stage.keep(beat)
        beat.start()
        # The worker logs two lines for each message.
        stage.until(lambda: worker.text().count(f"{task}[") >= before + 2 * count, f"{task} has run")
        beat.close()
        time.sleep(1)
        return load_state().request_number

    def pass_hours(hours):
        times = "name IN ('prune:requested_at', 'prune:due_at')"
        stage.rows(
            f"UPDATE webhooks_app_pipelinelock SET value = value - %s WHERE {times} RETURNING 1",
            hours * 3_600_000,
        )

    assert run_beat(PRUNE, 3) == 1
    wait_until_pruned(stage, expired)
    assert run_beat(PRUNE, 2) == 1
    pass_hours(1)
    assert run_beat(PRUNE, 2) == 2

    if scheduler == "django":
        stage.rows(
            "UPDATE django_celery_beat_periodictask SET enabled = false WHERE task = %s RETURNING 1", PRUNE
        )
    else:  # Only beat gets the changed schedule.
        stage.choice.celery |= {"beat_schedule": {"tick": beat_schedule()["webhooks-tick"]}}
    pass_hours(3)
    assert run_beat(TICK, 1) == 2
