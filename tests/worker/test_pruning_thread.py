"""Only one worker prunes at a time, and no request is lost."""

import threading
import time
from datetime import timedelta

import pytest

from tests.celeryapp import app
from tests.support.actions.builders import make_event
from tests.support.deployments import deploy
from tests.support.pipeline.fixtures import clock
from tests.support.timeouts import TIMEOUT_SECONDS
from tests.support.waiting import wait_for
from webhooks_app import tasks
from webhooks_app.actions.retention.prune import prune
from webhooks_app.db import pruning_state
from webhooks_app.models import Event
from webhooks_app.ops.doctor.pruning import check_pruning
from webhooks_app.worker import pruning

__all__ = ["clock"]


@pytest.mark.pg
@pytest.mark.django_db(transaction=True)
def test_one_worker_prunes_and_a_request_during_the_run_causes_another(monkeypatch):
    runs = []
    may_finish = threading.Event()

    def prune_slowly(**options):
        request_number = pruning_state.load_state("default").request_number
        runs.append(threading.current_thread())
        may_finish.wait(TIMEOUT_SECONDS)
        pruning_state.record_finish("default", request_number)

    monkeypatch.setattr(pruning, "prune", prune_slowly)
    threads = [pruning.PruningThread() for _ in range(3)]
    try:
        threads[0].request_run(None)
        wait_for(lambda: runs)
        idle = [thread for thread in threads if thread._thread not in runs]
        for thread in idle:
            thread.request_run(None)
        wait_for(lambda: pruning_state.load_state("default").request_number == 3)
        time.sleep(0.2)
        assert len(runs) == 1
        may_finish.set()
        wait_for(lambda: pruning_state.load_state("default").pending_since is None)
        assert len(runs) == 2
    finally:
        may_finish.set()
        for thread in threads:
            thread.stop()
            thread.join(TIMEOUT_SECONDS)


@pytest.mark.django_db
@pytest.mark.parametrize("call", [tasks.prune, tasks.prune.apply])
def test_direct_and_eager_calls_prune_synchronously(call):
    make_event(age=timedelta(days=40))
    call()
    assert not Event.objects.exists()
    assert pruning_state.load_state("default").pending_since is None


@pytest.mark.django_db
def test_direct_call_leaves_the_rest_to_workers_within_the_time_limit(monkeypatch, settings):
    for _ in range(3):
        make_event(age=timedelta(days=40))
    settings.CELERY_TASK_TIME_LIMIT = 0.0001
    monkeypatch.setattr(pruning, "prune", lambda **options: prune(batch=1, **options))
    tasks.prune()
    assert Event.objects.count() == 2
    assert pruning_state.load_state("default").pending_since is not None


@pytest.mark.slow
@pytest.mark.django_db(transaction=True)
@pytest.mark.parametrize("has_run", [False, True])
@pytest.mark.parametrize("hours", [1, 3])
def test_pruning_keeps_its_schedule_while_beat_restarts_without_its_file(clock, monkeypatch, hours, has_run):
    monkeypatch.setitem(app.conf.beat_schedule["webhooks-prune"], "schedule", hours * 3600)
    if has_run:
        tasks.prune()
    deploy()
    for _ in range(2):
        make_event(age=timedelta(days=30) - timedelta(hours=hours) - clock.ahead)
        for _ in range(6 * hours):
            clock.advance(minutes=10)
            deploy()
            assert Event.objects.exists()
            assert "failed" not in [finding.level for finding in check_pruning()]
        clock.advance(minutes=10)
        deploy()
        assert not Event.objects.exists()


@pytest.mark.django_db(transaction=True)
@pytest.mark.parametrize("obstacle", ["stopped beat", "removed entry", "database scheduler"])
def test_workers_do_not_prune_against_the_will_of_the_project(clock, monkeypatch, settings, obstacle):
    tasks.prune()
    make_event(age=timedelta(days=40))
    if obstacle == "removed entry":
        monkeypatch.delitem(app.conf.beat_schedule, "webhooks-prune")
    elif obstacle == "database scheduler":  # Its entry may have been disabled in the admin.
        settings.CELERY_BEAT_SCHEDULER = "django_celery_beat.schedulers:DatabaseScheduler"
    for _ in range(2):
        clock.advance(hours=2)
        deploy(has_beat=obstacle != "stopped beat")
    assert Event.objects.exists()


@pytest.mark.slow
@pytest.mark.django_db(transaction=True)
@pytest.mark.parametrize("sweep_seconds", [None, 600])
@pytest.mark.parametrize("expected_hours", [None, 0])
def test_missed_run_needs_no_other_entry(clock, monkeypatch, settings, sweep_seconds, expected_hours):
    """Beat never runs long enough to send a message."""
    settings.WEBHOOKS = {**settings.WEBHOOKS, "PRUNE_EXPECTED_HOURS": expected_hours}
    if sweep_seconds is None:
        monkeypatch.delitem(app.conf.beat_schedule, "webhooks-tick")
    else:
        monkeypatch.setitem(app.conf.beat_schedule["webhooks-tick"], "schedule", sweep_seconds)
    make_event(age=timedelta(days=40))
    for minutes in (0, 55):
        clock.advance(minutes=minutes)
        deploy(has_beat=False)
        assert Event.objects.exists()
    clock.advance(minutes=11)
    deploy(has_beat=False)
    assert Event.objects.exists() == (expected_hours == 0)
