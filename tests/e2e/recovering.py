"""Start a recovery of missed events, and follow its progress."""

from datetime import UTC, datetime, timedelta

from tests.e2e.stage import SHORT_LEASE
from webhooks_app.actions.endpoints.lifecycle import disable, enable
from webhooks_app.actions.jobs.recover import recover

EVENTS = 600


def missed(stage):
    """Return a disabled endpoint and the events that it missed."""
    return disable(stage.actor, stage.endpoint(policy_overrides=SHORT_LEASE)), stage.emit_many(EVENTS)


def begin(stage, row):
    job = recover(stage.actor, enable(stage.actor, row), since=datetime.now(UTC) - timedelta(hours=1))
    assert job.total == EVENTS
    return job


def state(stage, job):
    return stage.rows("SELECT state, done, skipped FROM webhooks_app_job WHERE id = %s", job.pk)[0]


def fanned_out(stage):
    return not stage.value("SELECT count(*) FROM webhooks_app_outboxentry WHERE dispatched_at IS NULL")
