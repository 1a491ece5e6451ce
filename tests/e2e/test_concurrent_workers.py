"""Limits hold across concurrent workers, and failing endpoints do not slow healthy ones."""

import threading

import pytest

from tests.e2e.invariants import check
from tests.e2e.stage import QUICK
from tests.support.net.receiver import Reply
from webhooks_app.pipeline.publisher import FAN_OUT

from .memory import resident_kb


def test_concurrent_fan_out_and_delivery(stage):
    """Every stage runs in several processes without duplicate requests or exceeded limits."""
    for name in "abc":
        stage.receiver.on(name, lambda post: Reply(500 if post.attempt == 1 else 200, delay=0.01))
        stage.endpoint(name, max_in_flight=3)
    for _ in range(3):
        stage.worker(concurrency=2)
    stage.tick(0.2)
    events = []
    for _ in range(5):
        events += stage.emit(10)
        for _ in range(4):
            stage.send(FAN_OUT)
    stage.settle()
    report = check(stage.receiver.posts, events, endpoints=3)
    assert (report.posts, report.attempts) == (300, 300)
    assert max(stage.receiver.peak.values()) <= 3
    assert stage.value("SELECT deadlocks FROM pg_stat_database WHERE datname = current_database()") == 0


def test_hanging_endpoints_do_not_block_others(stage):
    """A healthy endpoint is served after four unresponsive endpoints have built up backlogs."""
    hang, over = {**QUICK, "waits": [60], "total_timeout": 60.0}, threading.Event()
    dead = ("h1", "h2", "h3", "h4")
    for name in dead:
        stage.receiver.on(name, Reply(gate=over))
        stage.endpoint(name, tenant="bad", policy_overrides=hang)
    stage.endpoint("good", tenant="good")
    stage.worker(concurrency=2)
    stage.tick()
    stage.emit(100, tenant="bad")
    stage.until(lambda: len(stage.receiver.posts) == 16, "four windows of four hang")
    for _ in range(10):
        event = stage.emit(1, tenant="good")[0]
        stage.until(lambda event=event: stage.seen(event), "the healthy endpoint got its event")
    assert [stage.receiver.in_flight[f"/{name}"] for name in dead] == [4] * 4, (
        "the good one waited for a dead one"
    )
    assert len(stage.receiver.posts) == 26, "the dead ones got no more than their share"
    over.set()


@pytest.mark.chaos
def test_memory_stays_flat(stage):
    """Eight hundred more deliveries need no more memory than the first four hundred."""
    stage.receiver.on("a", Reply(body=b"x" * 8192))
    stage.endpoint(policy_overrides={**QUICK, "total_timeout": 5.0})
    worker = stage.worker(concurrency=1)
    stage.tick(1.0)

    def memory_after(count):
        stage.emit(count)
        stage.settle()
        return resident_kb(worker.children[0])

    warm = memory_after(400)
    assert memory_after(800) - warm < 4096
