"""Helpers for the tests of jobs."""

from webhooks_app.actions.jobs.runner import run_batch
from webhooks_app.models import Job
from webhooks_app.worker.jobs import run_jobs


def finished(job: Job) -> Job:
    """Run all active jobs and return this one, refreshed."""
    run_jobs()
    job.refresh_from_db()
    return job


def one_batch(job: Job) -> Job:
    """Run one batch of the job."""
    assert run_batch(job.pk)
    job.refresh_from_db()
    return job


def counts(job: Job) -> tuple[str, int | None, int, int]:
    """Return state, total, done and skipped."""
    return job.state, job.total, job.done, job.skipped
