"""A real worker survives silent connections, and does not blame receivers for its own stalls."""

import time
from urllib.parse import urlsplit

import pytest

from tests.e2e.broker import rabbitmq_broker, redis_broker
from tests.e2e.invariants import check
from tests.support.net.receiver import Reply
from tests.support.net.relay import Relay
from webhooks_app.pipeline import celery_queue, publisher

from .recovering import begin, fanned_out, missed, state

POLICY = {"waits": [1] * 12, "jitter": 0.0, "connect_timeout": 2.0, "total_timeout": 2.0}
STALL_SECONDS = 3.0


@pytest.fixture
def relay(postgres_url):
    with Relay(urlsplit(postgres_url).port) as relay:
        yield relay


@pytest.mark.parametrize(
    ("transport", "cause"),
    [("curl", "database"), ("requests", "signal"), pytest.param("curl", "signal", marks=pytest.mark.chaos)],
)
def test_response_during_a_stall_is_recorded_as_a_success(transport, cause, make_stage, redis_url, relay):
    stage = make_stage(redis_broker(redis_url), TRANSPORT=transport)
    stage.choice.constants.clear()
    stage.choice.database = relay.url(stage.choice.database)
    names = list("abcde")
    for name in names:
        stage.receiver.on(name, Reply(delay=1.0))
        stage.endpoint(name, policy_overrides=POLICY)
    worker = stage.worker(concurrency=1)
    events = stage.emit()
    stage.until(lambda: len(stage.receiver.posts) == len(names), "requests are open")
    stall, resume = (relay.silence, relay.resume) if cause == "database" else (worker.freeze, worker.thaw)
    stall()
    time.sleep(STALL_SECONDS)
    resume()
    stage.settle()
    assert stage.rows("SELECT error, duration_ms < 2000 FROM webhooks_app_attempt") == [("", True)] * 5
    assert check(stage.receiver.posts, events, endpoints=5).unrecorded_requests == 0
    assert not stage.value("SELECT count(*) FROM webhooks_app_endpointstate WHERE latency_ms > 2000")


@pytest.mark.chaos
def test_deliveries_and_jobs_resume_within_a_minute_of_silence(stage, relay):
    """The deadlines have their real values."""
    stage.choice.database = relay.url(stage.choice.database)
    row, events = missed(stage)
    worker = stage.worker(concurrency=1)
    stage.tick()
    stage.send(publisher.RUN_JOBS)
    stage.until(lambda: fanned_out(stage), "the events are fanned out")
    time.sleep(6)  # Every thread has polled, and has a connection.
    relay.silence()
    job = begin(stage, row)
    stage.until(lambda: state(stage, job)[1] > 0 and stage.receiver.posts, "work resumes", seconds=60)
    stage.until(lambda: state(stage, job)[0] == "succeeded", "the job ends")
    stage.settle()
    check(stage.receiver.posts, events, endpoints=1)
    for thread in ("webhooks-worker", "webhooks-jobs"):
        assert worker.said(f"did not respond to thread {thread}")
    relay.silence()
    worker.terminate()
    assert worker.wait(60) == 0
    assert not worker.said("did not finish")


@pytest.mark.parametrize("kind", ["redis", pytest.param("rabbitmq", marks=pytest.mark.chaos)])
def test_publisher_abandons_a_silent_broker(kind, request, monkeypatch):
    monkeypatch.setattr(celery_queue, "AMQP_TIMEOUT_SECONDS", 2.0)
    for name in ("socket_connect_timeout", "socket_timeout"):  # A busy machine can exceed the real values.
        monkeypatch.setitem(celery_queue._REDIS_TIMEOUTS, name, 2.0)
    if kind == "redis":
        url = redis_broker(request.getfixturevalue("redis_url")).url
    else:
        url = rabbitmq_broker(request.getfixturevalue("own_rabbitmq").url).url
    queue = publisher.CeleryQueue()
    with Relay(urlsplit(url).port) as relay:
        monkeypatch.setenv("CELERY_BROKER_URL", relay.url(url))  # This overrides every other setting.
        queue.publish(publisher.FAN_OUT)
        assert relay.connections
        relay.silence()
        with pytest.raises(Exception, match=r"(?i)time"):
            queue.publish(publisher.FAN_OUT)
        before = relay.connections
        queue.publish(publisher.FAN_OUT)
        assert relay.connections > before
        queue.close()
