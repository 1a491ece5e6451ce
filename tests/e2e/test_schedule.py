"""The schedule is stored in rows, so duplicate messages, restarts and slow receivers do not affect it."""

import statistics
from itertools import pairwise

import pytest

from tests.e2e.broker import redis_broker
from tests.e2e.invariants import check
from tests.e2e.stage import QUICK
from tests.support.net.receiver import Receiver, Reply
from webhooks_app.pipeline.publisher import FAN_OUT
from webhooks_app.worker import inline


def test_duplicate_messages_are_harmless(stage):
    """Messages that the broker redelivers do not cause additional attempts."""
    stage.receiver.on("a", lambda post: Reply(500 if post.attempt < 3 else 200, delay=0.05))
    stage.endpoint()
    workers = [stage.worker(concurrency=2), stage.worker(concurrency=2)]
    events = stage.emit(10)
    for _ in range(30):
        stage.send(FAN_OUT)
    stage.tick(0.1)
    stage.until(lambda: stage.receiver.count("a") >= 15, "retries have begun")
    for _ in range(30):
        stage.send(FAN_OUT)
    stage.settle()
    assert all(worker.running for worker in workers)
    report = check(stage.receiver.posts, events, endpoints=1)
    assert (report.attempts, report.posts) == (30, 30)
    for event in events:
        # The schedule uses database time. Arrival times also include delays in the sender and the receiver.
        times = stage.rows(
            "SELECT created_at FROM webhooks_app_attempt WHERE event_id = %s ORDER BY 1", event
        )
        assert min((later - earlier).total_seconds() for (earlier,), (later,) in pairwise(times)) >= 1.0


@pytest.mark.chaos
def test_retries_survive_worker_death(stage):
    """A worker dies with forty retries pending, and another worker sends them."""
    stage.receiver.on("a", lambda post: Reply(500 if post.attempt == 1 else 200))
    stage.endpoint(policy_overrides={**QUICK, "waits": [3], "jitter": 0.1})
    worker = stage.worker(concurrency=1)
    events = stage.emit(40)
    stage.until(lambda: stage.value("SELECT count(*) FROM webhooks_app_attempt") == 40, "all failed once")
    worker.kill()
    stage.worker(concurrency=1)
    stage.tick()
    stage.settle()
    report = check(stage.receiver.posts, events, endpoints=1)
    assert (report.attempts, report.unrecorded_requests) == (80, 0)


@pytest.mark.chaos
def test_overdue_deliveries_are_sent_oldest_first(stage):
    """No worker ran for an hour after the deliveries were due."""
    stage.endpoint(max_in_flight=1)
    events = stage.emit(5)
    inline.fan_out()
    stage.rows(
        """UPDATE webhooks_app_delivery d SET attempts = 0, priority = 1,
        due_at = now() - interval '1 hour' - (id %% 5) * interval '1 minute'"""
    )
    oldest_first = stage.rows(
        """SELECT e.public_id FROM webhooks_app_delivery d JOIN webhooks_app_event e ON e.id = d.event_id
        ORDER BY d.due_at"""
    )
    stage.worker(concurrency=1)
    stage.tick()
    stage.settle()
    check(stage.receiver.posts, events, endpoints=1)
    assert [(post.event_id,) for post in stage.receiver.posts] == oldest_first


def test_polling_skips_deliveries_in_flight(stage):
    """Each delivery is sent once, even if responses outlast the sweep interval and all slots are busy."""
    stage.receiver.on("a", Reply(delay=0.9))
    stage.endpoint(max_in_flight=8)
    stage.worker(concurrency=2)
    stage.tick(0.1)
    events = stage.emit(20)
    stage.settle()
    report = check(stage.receiver.posts, events, endpoints=1)
    assert (report.posts, report.attempts) == (20, 20)
    assert stage.receiver.peak["/a"] <= 8


def test_waiting_for_slot_does_not_use_attempts(stage):
    """With `max_in_flight=1`, deliveries wait for a slow first request and then follow in order."""
    stage.receiver.on("a", lambda post: Reply(delay=1.5 if b'"place":0' in post.body else 0.0))
    stage.endpoint(max_in_flight=1)
    stage.worker(concurrency=2)
    events = stage.emit(10)
    stage.settle()
    report = check(stage.receiver.posts, events, endpoints=1)
    assert (report.posts, report.attempts) == (10, 10)
    assert [post.event_id for post in stage.receiver.posts] == events
    assert stage.receiver.peak["/a"] == 1
    gaps = [later.at - earlier.at for earlier, later in pairwise(stage.receiver.posts[1:])]
    assert statistics.median(gaps) < 0.8, "an idle worker's look found them, a second apart"


@pytest.mark.chaos
def test_retries_of_a_burst_are_spread(stage):
    """When 200 deliveries fail in the same second, jitter spreads their retries over ±10% of the delay."""
    stage.receiver.on("a", Reply(500))
    stage.endpoint(policy_overrides={"waits": [60], "total_timeout": 5.0})
    stage.worker(concurrency=1)
    stage.emit(200)
    stage.until(lambda: stage.value("SELECT count(*) FROM webhooks_app_attempt") == 200, "all failed once")
    waits = [
        float(row[0])
        for row in stage.rows(
            "SELECT extract(epoch FROM next_attempt_at - created_at) FROM webhooks_app_attempt"
        )
    ]
    assert 54 <= min(waits) <= max(waits) <= 66
    assert statistics.pstdev(waits) > 2.5, "a uniform spread of ±6 s has 3.5"


@pytest.mark.chaos
def test_a_fan_out_that_fails_in_the_middle_skips_nothing(stage):
    """The fourth of ten events raises twice, in the batch and by itself. All ten are still delivered."""
    fault = {
        "at": "webhooks_app.pipeline.fan_out.batch:plan_batch",
        "when": "before",
        "do": "raise",
        "match": "fourth.event",
        "times": 2,
    }
    stage.endpoint()
    first = stage.emit(3)
    fourth = stage.emit(1, type="fourth.event")
    events = first + fourth + stage.emit(6)
    stage.worker(concurrency=1, faults=[fault])
    stage.tick()
    stage.settle()
    assert stage.struck(fault, 1)
    report = check(stage.receiver.posts, events, endpoints=1)
    assert (report.posts, report.attempts) == (10, 10)
    failures = stage.rows("SELECT event_id, failures FROM webhooks_app_outboxentry WHERE failures > 0")
    assert failures == [(fourth[0], 1)]


def test_receivers_that_close_idle_connections_cost_no_attempt(make_stage, redis_url):
    """Events are emitted just after the receiver closes the keep-alive connection."""
    stage = make_stage(redis_broker(redis_url), receiver=Receiver(idle_seconds=0.3))
    stage.endpoint()
    stage.worker(concurrency=1)
    events = []
    for round_number in range(1, 9):
        events += stage.emit(1)
        stage.until(lambda event=events[-1]: stage.seen(event), "it arrived")
        last = stage.receiver.posts[-1].at
        # Vary the timing so that requests find the connection open, closing or closed.
        stage.pause_until(last + 0.27 + 0.01 * round_number)
    stage.settle()
    report = check(stage.receiver.posts, events, endpoints=1)
    assert (report.attempts, report.unrecorded_requests) == (8, 0)
    assert stage.receiver.connections > 1
