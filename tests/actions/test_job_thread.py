"""One process at a time runs jobs, and another takes over if it dies."""

import threading
import time
from collections.abc import Callable, Iterator

import pytest

from scripts.servers.processes import wait_until
from tests.support.actions.builders import OPERATOR, make_delivery, make_endpoint
from tests.support.pipeline.driving import committed
from tests.support.timeouts import TIMEOUT_SECONDS
from tests.support.waiting import wait_for
from webhooks_app import beat_schedule, tasks
from webhooks_app.actions.jobs.bulk_retry import bulk_retry
from webhooks_app.core.states import EXHAUSTED
from webhooks_app.models import Job, PipelineLock
from webhooks_app.worker import jobs
from webhooks_app.worker.jobs import JobThread


def started_job() -> Job:
    make_delivery(make_endpoint(), state=EXHAUSTED)
    return bulk_retry(OPERATOR)


def are_done(seconds: float = TIMEOUT_SECONDS) -> bool:
    """Return whether all jobs succeed within the timeout."""
    return wait_until(lambda: not Job.objects.exclude(state="succeeded").exists(), seconds=seconds)


@pytest.fixture
def begin() -> Iterator[Callable[..., JobThread]]:
    """Start one job thread per simulated process, and stop them after the test."""
    threads: list[JobThread] = []

    def one(every: float = 600.0) -> JobThread:
        threads.append(JobThread(interval=every))
        return threads[-1]

    yield one
    for thread in threads:
        thread.stop()
    wait_for(lambda: not any(thread.is_alive for thread in threads))


@committed
def test_wakeup_message_runs_the_jobs(begin, monkeypatch):
    thread = begin()
    monkeypatch.setattr(jobs.thread, "present", thread)
    started_job()
    tasks.run_jobs()
    assert are_done()


@committed
def test_a_job_whose_message_was_lost_is_found(begin):
    begin(every=0.05)
    started_job()
    assert are_done()


@committed
def test_another_process_takes_over_from_a_dead_one(begin):
    """Jobs have low priority and must not occupy every process."""
    lock = PipelineLock.objects.create(name=jobs.LOCK, value=int((time.time() + 3600) * 1000))
    begin(every=0.05)
    job = started_job()
    assert not are_done(0.3)
    job.refresh_from_db()
    assert job.state == "queued"
    PipelineLock.objects.filter(pk=lock.pk).update(value=int((time.time() - 1) * 1000))
    assert are_done()


@committed
def test_job_created_as_the_previous_one_finishes_runs_immediately(begin, monkeypatch):
    work = jobs.run_jobs

    def all_but_the_last_moment(**options):
        monkeypatch.setattr(jobs, "run_jobs", work)
        work(**options)
        # The new job's message reaches another process, which sees that this one is still running.
        started_job()
        started.set()
        return True

    started = threading.Event()
    monkeypatch.setattr(jobs, "run_jobs", all_but_the_last_moment)
    started_job()
    begin().wake()
    assert started.wait(TIMEOUT_SECONDS)
    assert are_done()


def test_beat_triggers_jobs_every_few_seconds():
    entry = beat_schedule()["webhooks-jobs"]
    assert entry["task"] == tasks.run_jobs.name
    assert entry["options"]["queue"] == "webhooks"
    assert entry["options"]["expires"] <= entry["schedule"] == 5.0
    assert beat_schedule(bulk_queue="webhooks.bulk")["webhooks-jobs"]["options"]["queue"] == "webhooks.bulk"
