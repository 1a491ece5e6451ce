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
        request_number = pruning_state.load_state().request_number
        runs.append(threading.current_thread())
        may_finish.wait(TIMEOUT_SECONDS)
        pruning_state.record_finish(request_number)

    monkeypatch.setattr(pruning, "prune", prune_slowly)
    threads = [pruning.PruningThread() for _ in range(3)]
    try:
        threads[0].request_run(None)
        wait_for(lambda: runs)
        idle = [thread for thread in threads if thread._thread not in runs]
        for thread in idle:
            thread.request_run(None)
        wait_for(lambda: pruning_state.load_state().request_number == 3)
        time.sleep(0.2)
        assert len(runs) == 1
        may_finish.set()
        wait_for(lambda: pruning_state.load_state().pending_since is None)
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
    assert pruning_state.load_state().pending_since is None


@pytest.mark.django_db
def test_direct_call_leaves_the_rest_to_workers_within_the_time_limit(monkeypatch, settings):
    for _ in range(3):
        make_event(age=timedelta(days=40))
    settings.CELERY_TASK_TIME_LIMIT = 0.0001
    monkeypatch.setattr(pruning, "prune", lambda **options: prune(batch=1, **options))
    tasks.prune()
    assert Event.objects.count() == 2
    assert pruning_state.load_state().pending_since is not None


def count_runs():
    return pruning_state.load_state().request_number


@pytest.mark.slow
@pytest.mark.django_db(transaction=True)
@pytest.mark.parametrize(("minutes", "runs"), [(10, 3), (40, 9), (60, 18), (24 * 60, 18)])
def test_shipped_entry_prunes_at_most_hourly_however_often_beat_restarts(clock, monkeypatch, minutes, runs):
    monkeypatch.setitem(app.conf.beat_schedule["webhooks-prune"], "schedule", minutes * 60)
    for _ in range(18):
        deploy()
        clock.advance(minutes=minutes, seconds=-1)
        assert "failed" not in [finding.level for finding in check_pruning()]
    assert count_runs() == runs
    clock.advance(minutes=80)
    assert [finding.level for finding in check_pruning()] == ["failed"]


@pytest.mark.django_db(transaction=True)
def test_entry_of_the_project_prunes_each_time():
    for _ in range(2):
        make_event(age=timedelta(days=40))
        deploy(entry={"task": "webhooks_app.prune"})
        assert not Event.objects.exists()


@pytest.mark.django_db(transaction=True)
def test_workers_do_not_prune_without_the_task(clock, monkeypatch):
    monkeypatch.delitem(app.conf.beat_schedule, "webhooks-tick")
    tasks.prune()
    make_event(age=timedelta(days=40))
    for _ in range(2):
        clock.advance(hours=2)
        deploy(has_beat=False)
    assert Event.objects.exists()
    assert [finding.level for finding in check_pruning()] == ["failed"]
