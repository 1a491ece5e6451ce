"""Recovery with real workers delivers every event, even if a worker dies during the job."""

import pytest

from tests.e2e.invariants import check

from .recovering import EVENTS, begin, fanned_out, missed, state
from .run_command import run_command

FAST_TIMINGS = {
    "webhooks_app.actions.jobs.recover:BATCH_SIZE": 10,
    "webhooks_app.worker.jobs:LOCK_SECONDS": 1.0,
    "webhooks_app.actions.jobs.runner:CLAIM_SECONDS": 1.0,
    "webhooks_app.beat:JOBS_INTERVAL_SECONDS": 0.3,
    "webhooks_app.beat:SWEEP_INTERVAL_SECONDS": 0.3,
}


def test_a_worker_that_dies_in_a_job_loses_nothing(stage):
    stage.choice.constants |= FAST_TIMINGS
    row, events = missed(stage)
    stage.tick()
    fault = {"at": "webhooks_app.actions.jobs.runner:save_progress", "when": "before", "do": "stop", "nth": 3}
    first = stage.worker(concurrency=1, faults=[fault])
    stage.until(lambda: fanned_out(stage), "the events are fanned out")
    job = begin(stage, row)
    stage.beat()
    stage.until(lambda: stage.struck(fault), "the job is in its third batch")
    first.kill()
    done = state(stage, job)[1]
    stage.worker(concurrency=2)
    stage.until(lambda: state(stage, job)[0] == "succeeded", "the job ends")
    assert state(stage, job)[1:] == (EVENTS, 0)
    assert 0 < done < EVENTS, "it died in the middle"
    stage.settle()
    check(stage.receiver.posts, events, endpoints=1)


@pytest.mark.chaos
def test_job_starts_without_beat(stage):
    row, events = missed(stage)
    stage.worker(concurrency=1)
    stage.until(lambda: fanned_out(stage), "the events are fanned out")
    job = begin(stage, row)
    stage.until(lambda: state(stage, job)[0] == "succeeded", "the job ends")
    stage.settle()
    check(stage.receiver.posts, events, endpoints=1)


def test_recovery_works_without_celery(stage):
    row, events = missed(stage)
    run_command(stage)
    stage.until(lambda: fanned_out(stage), "the events are fanned out")
    job = begin(stage, row)
    stage.until(lambda: state(stage, job)[0] == "succeeded", "the job ends")
    stage.settle()
    check(stage.receiver.posts, events, endpoints=1)
