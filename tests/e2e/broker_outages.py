"""Emit events while the Celery broker is unavailable."""

import threading

import pytest

from tests.support.timeouts import TIMEOUT_SECONDS
from webhooks_app.pipeline import publisher


def emit_without_waiting(stage, count):
    """Emit one event per transaction, as web requests do, and fail if that waits for the broker."""
    caller = threading.current_thread()
    has_emitted = threading.Event()
    publish = publisher.CeleryQueue.publish
    waited_for = []

    def publish_and_hang(queue, task):
        try:
            publish(queue, task)
        finally:
            if threading.current_thread() is caller or not has_emitted.wait(TIMEOUT_SECONDS):
                waited_for.append(task)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(publisher.CeleryQueue, "publish", publish_and_hang)
        events = stage.emit(count)
    has_emitted.set()
    assert waited_for == []
    return events
