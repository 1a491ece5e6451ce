"""An idle worker exports no traces, even if the project instruments its database driver."""

import time

import pytest

from .run_command import run_command


@pytest.mark.long
@pytest.mark.parametrize("queue", ["notify", "poll", "celery"])
def test_idle_worker_exports_no_spans(stage, queue):
    stage.choice.apps = ["tests.e2e.telemetry"]
    stage.choice.webhooks |= {"QUEUE": queue, "TRACING": True, "INBOUND_SECRETS": {"stripe": "whsec_test"}}
    stage.choice.constants |= {
        "webhooks_app.db.switchover:READ_ONLY_CHECK_SECONDS": 2,
        "webhooks_app.worker.pruning:POLL_INTERVAL_SECONDS": 2,
        "webhooks_app.notifications.thread:FIRST_RUN_DELAY_SECONDS": 0,
        "webhooks_app.notifications.thread:INTERVAL_SECONDS": 2,
    }
    stage.endpoint()
    worker = stage.worker(concurrency=1) if queue == "celery" else run_command(stage)
    stage.emit()
    stage.until(lambda: worker.said("SPAN webhook.attempt"), "the app's own spans are exported")
    stage.settle()
    before = worker.text()
    time.sleep(12)
    assert "SPAN" not in worker.text().removeprefix(before)
