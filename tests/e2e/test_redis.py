"""A stopped, frozen or flushed Redis does not affect callers, and all events are delivered afterward.

Tests that kill Redis restart their workers automatically. Celery 5.7 exits with an AttributeError from kombu
if it loses the broker while it holds unacknowledged messages.
"""

import socket
import time

import pytest
import redis

from scripts.servers.processes import ask
from tests.e2e.broker import Broker
from tests.e2e.invariants import check
from tests.e2e.stage import QUICK
from tests.support.manual import find_example
from tests.support.net.receiver import Reply

from .broker_outages import emit_without_waiting


@pytest.fixture
def redis_stage(make_stage, own_redis):
    return make_stage(Broker(own_redis.url))


def test_redis_stops_while_emitting(redis_stage, own_redis):
    stage = redis_stage
    stage.endpoint()
    worker = stage.worker().supervise()
    stage.tick()
    events = stage.emit(2)
    stage.until(lambda: stage.receiver.count("a") == 2, "the broker works")
    own_redis.kill()
    more = emit_without_waiting(stage, 5)
    own_redis.start()
    stage.settle()
    stage.until(lambda: worker.running, "the worker runs or has been restarted")
    report = check(stage.receiver.posts, events + more, endpoints=1)
    assert (report.attempts, report.unrecorded_requests) == (7, 0)


@pytest.mark.chaos
def test_redis_is_unavailable_at_startup(redis_stage, own_redis):
    """The process emits its first events during the outage."""
    own_redis.kill()
    redis_stage.endpoint()
    events = emit_without_waiting(redis_stage, 5)
    own_redis.start()
    redis_stage.worker(concurrency=1)
    redis_stage.tick()
    redis_stage.settle()
    assert check(redis_stage.receiver.posts, events, endpoints=1).unrecorded_requests == 0


def test_redis_is_frozen(redis_stage, own_redis):
    """Redis accepts connections but does not respond. The same worker continues when Redis resumes."""
    stage = redis_stage
    stage.endpoint()
    worker = stage.worker()
    stage.tick()
    events = stage.emit(2)
    stage.until(lambda: stage.receiver.count("a") == 2, "the broker works")
    with own_redis.frozen():
        more = emit_without_waiting(stage, 5)
    stage.settle()
    assert worker.running
    assert check(stage.receiver.posts, events + more, endpoints=1).unrecorded_requests == 0


@pytest.mark.long
@pytest.mark.parametrize("has_settings", [True, False])
def test_redis_becomes_a_replica(redis_stage, own_redis, has_settings):
    """This happens in a managed failover. With the manual's settings, the same worker keeps delivering."""
    stage = redis_stage
    if has_settings:
        names = {"WEBHOOKS": {}}
        find_example("howto/celery.md", "CELERY_BROKER_CHANNEL_ERROR_RETRY").run(names)
        stage.choice.celery |= {
            name.removeprefix("CELERY_"): value for name, value in names.items() if name.startswith("CELERY_")
        }
    stage.endpoint()
    worker = stage.worker(concurrency=1)
    stage.tick()
    events = stage.emit(2)
    stage.until(lambda: stage.receiver.count("a") == 2, "the broker works")
    # The primary is a port of this test that never responds.
    with socket.create_server(("127.0.0.1", 0)) as primary:
        ask(own_redis.port, b"REPLICAOF 127.0.0.1 %d\r\n" % primary.getsockname()[1])
        if not has_settings:
            stage.until(lambda: not worker.running, "the worker exits")
            return
        stage.until(lambda: "Connection to broker lost" in worker.log.read_text(), "the worker notices")
        events += emit_without_waiting(stage, 5)
        stage.until(lambda: stage.receiver.count("a") == 7, "events arrive during the failover")
        ask(own_redis.port, b"REPLICAOF NO ONE\r\n")
    events += stage.emit(2)
    stage.settle()
    assert worker.running
    assert check(stage.receiver.posts, events, endpoints=1).unrecorded_requests == 0


def test_redis_is_flushed(redis_stage, own_redis):
    """FLUSHALL with 30 deliveries waiting for a retry and 5 events queued."""
    stage = redis_stage
    stage.receiver.on("a", lambda post: Reply(500 if post.attempt == 1 else 200))
    stage.endpoint(policy_overrides={**QUICK, "waits": [2], "jitter": 0.2})
    worker = stage.worker(concurrency=1)
    events = stage.emit(30)
    stage.until(lambda: all(map(stage.seen, events)), "thirty have failed once")
    worker.freeze()
    events += stage.emit(5)
    own_redis.flush()
    worker.thaw()
    stage.tick()
    stage.settle()
    report = check(stage.receiver.posts, events, endpoints=1)
    assert (report.attempts, report.unrecorded_requests) == (70, 0)


@pytest.mark.chaos
def test_redis_restarts_without_data(redis_stage, own_redis):
    stage = redis_stage
    stage.receiver.on("a", lambda post: Reply(503 if post.attempt == 1 else 200))
    stage.endpoint()
    worker = stage.worker(concurrency=1).supervise()
    stage.tick()
    events = stage.emit(10)
    stage.until(lambda: stage.receiver.count("a") >= 5, "some have failed once")
    own_redis.kill()
    events += stage.emit(5)
    own_redis.start()
    stage.settle()
    assert worker.running
    report = check(stage.receiver.posts, events, endpoints=1)
    assert (report.attempts, report.unrecorded_requests) == (30, 0)


@pytest.mark.long
@pytest.mark.parametrize(("seconds", "options"), [(60, {}), (8, {"global_keyprefix": "shop:"})])
def test_wake_ups_do_not_fill_redis_without_a_worker(make_stage, own_redis, seconds, options):
    stage = make_stage(Broker(own_redis.url, options=options))
    key = options.get("global_keyprefix", "") + stage.broker.queue
    end = time.monotonic() + seconds
    while time.monotonic() < end:
        stage.emit()
        time.sleep(0.04)
    with redis.Redis.from_url(own_redis.url) as client:
        assert 0 < client.llen(key) <= 100
        client.delete(key)
        stage.emit()
        stage.until(lambda: client.llen(key), "wake-ups are published again")
