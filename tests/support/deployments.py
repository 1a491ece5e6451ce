"""Simulate what a deployment does to pruning."""

import threading

import pytest

from tests.support.timeouts import TIMEOUT_SECONDS
from webhooks_app import beat_schedule, tasks
from webhooks_app.worker import pruning


def deploy(*, has_beat=True, entry=None):
    """Start a worker, and a beat that lives only long enough to send one message for an entry."""
    thread = pruning.PruningThread()
    polled = threading.Event()
    poll = thread._poll

    def poll_and_report():
        poll()
        polled.set()

    if has_beat:
        options = (entry or beat_schedule()["webhooks-prune"]).get("options", {})
        tasks.prune.push_request(called_directly=False, headers=options.get("headers"))
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(pruning.thread, "present", thread)
            tasks.prune.run()
        tasks.prune.pop_request()
    thread._poll = poll_and_report
    thread.wake()
    try:
        assert polled.wait(TIMEOUT_SECONDS)
    finally:
        thread.stop()
        thread.join(TIMEOUT_SECONDS)
