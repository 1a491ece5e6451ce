"""A worker is killed while a batch is in flight: nothing is lost, and order is kept."""

import json
import threading

import pytest

from tests.e2e.stage import QUICK
from tests.support.net.receiver import Reply


@pytest.mark.parametrize("ordering", ["none", "fifo"])
def test_worker_is_killed_during_a_batch(stage, ordering):
    gate = threading.Event()
    stage.receiver.on("a", Reply(gate=gate))
    stage.endpoint(
        batch={"max_events": 20, "max_seconds": 1},
        ordering=ordering,
        policy_overrides={**QUICK, "total_timeout": 3.0},
    )
    worker = stage.worker(concurrency=2)
    stage.tick()
    events = stage.emit_many(110)
    stage.until(lambda: stage.receiver.posts, "a request is open")
    worker.kill()
    gate.set()
    stage.worker(concurrency=2)
    stage.settle()
    batches = [[event["id"] for event in json.loads(post.body)] for post in stage.receiver.posts]
    arrived = [event_id for batch in batches for event_id in batch]
    assert max(map(len, batches)) == 20
    assert sorted(set(arrived)) == sorted(events)
    assert len(arrived) > len(events)
    if ordering == "fifo":
        assert list(dict.fromkeys(arrived)) == list(events)
    assert stage.value("SELECT count(*) FROM webhooks_app_attempt WHERE status = 'succeeded'") == len(events)
