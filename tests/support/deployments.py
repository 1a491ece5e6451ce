"""Simulate what a deployment does to pruning."""

import threading

from tests.support.timeouts import TIMEOUT_SECONDS
from webhooks_app.worker import pruning


def deploy(*, has_beat=True):
    """Start a worker, and a beat that does not live long enough to send anything but its first messages."""
    thread = pruning.PruningThread()
    polled = threading.Event()
    poll = thread._poll

    def poll_and_report():
        poll()
        polled.set()

    if has_beat:
        thread.notice_beat()
    thread._poll = poll_and_report
    thread.wake()
    try:
        assert polled.wait(TIMEOUT_SECONDS)
    finally:
        thread.stop()
        thread.join(TIMEOUT_SECONDS)
