"""Broker messages only wake workers. They contain no identifiers or payloads."""

import base64
import json
import re
import time
from functools import partial
from types import SimpleNamespace

import pytest
import redis
from celery import current_app
from celery.worker import strategy

from tests.support.timeouts import TIMEOUT_SECONDS
from webhooks_app import tasks
from webhooks_app.pipeline import celery_queue, publisher, wake_ups

LIMIT = 1024


def raw_messages(stage):
    with redis.Redis.from_url(stage.broker.url) as client:
        return client.lrange(stage.broker.queue, 0, -1)


def test_wakeup_message_has_no_payload(stage):
    """Twenty events of 200 kB for an endpoint, and a job."""
    stage.endpoint()
    stage.emit(20, data={"text": "secret " * 28_000})
    publisher.wake(publisher.RUN_JOBS)
    assert publisher.publisher().flush(TIMEOUT_SECONDS)
    messages = raw_messages(stage)
    assert len(messages) >= 2
    for message in messages:
        arguments, named, _ = json.loads(base64.b64decode(json.loads(message)["body"]))
        assert (arguments, named) == ([], {})
        assert len(message) < LIMIT


def test_wakeups_are_coalesced(stage):
    """A thousand commits need a few messages, not a thousand."""
    for _ in range(1000):
        publisher.wake()
    assert publisher.publisher().flush(TIMEOUT_SECONDS)
    assert 1 <= len(raw_messages(stage)) <= 100


@pytest.fixture
def queues(stage, monkeypatch):
    """The connections of eight processes, which publish at most once per second."""
    for module in (celery_queue, wake_ups):
        monkeypatch.setattr(module, "MIN_INTERVAL_SECONDS", 1.0)
    for name in ("socket_connect_timeout", "socket_timeout"):  # A busy machine can exceed the real values.
        monkeypatch.setitem(celery_queue._REDIS_TIMEOUTS, name, TIMEOUT_SECONDS)
    queues = [publisher.CeleryQueue() for _ in range(8)]
    yield queues
    for queue in queues:
        queue.close()


def wake_concurrently(queues):
    publishers = [publisher.Publisher(queue) for queue in queues]
    for sender in publishers:
        sender.wake(publisher.FAN_OUT)
    assert all(sender.flush(TIMEOUT_SECONDS) for sender in publishers)


def test_processes_take_turns_and_a_message_follows_each_commit(stage, queues):
    wake_concurrently(queues[:1])
    assert len(raw_messages(stage)) == 1
    started = time.monotonic()
    wake_concurrently(queues)
    assert 2 <= len(raw_messages(stage)) <= 2 + time.monotonic() - started


def test_message_is_published_if_redis_rejects_the_turn(stage, queues, monkeypatch):
    def reject(*_, **__):
        raise redis.exceptions.NoPermissionError

    monkeypatch.setattr(redis.Redis, "set", reject)
    wake_concurrently(queues)
    assert len(raw_messages(stage)) == len(queues)


@pytest.mark.parametrize("pool", ["prefork", "solo"])
def test_worker_merges_the_wakeups_of_many_processes_but_runs_the_last(stage, pool):
    stage.choice.constants["webhooks_app.tasks:MIN_INTERVAL_SECONDS"] = 3.0
    stage.choice.celery["worker_prefetch_multiplier"] = 1
    for _ in range(30):
        stage.send(publisher.FAN_OUT)
    last_id = json.loads(raw_messages(stage)[0])["headers"]["id"]
    worker = stage.worker(concurrency=1, pool=pool)
    started = time.monotonic()
    stage.until(lambda: worker.said(f"fan_out[{last_id}] succeeded"), "the last message has run")
    assert raw_messages(stage) == []
    assert len(re.findall(r"fan_out\[\S+\] succeeded", worker.text())) <= 3 + (time.monotonic() - started) / 3


def test_worker_does_not_merge_a_message_with_a_callback_or_a_countdown(stage):
    stage.choice.constants["webhooks_app.tasks:MIN_INTERVAL_SECONDS"] = 600.0
    callback = tasks.tick.si().set(queue=stage.broker.queue)
    stage.send(publisher.FAN_OUT)
    with current_app.connection_for_write(stage.broker.url) as connection:
        send = partial(current_app.send_task, queue=stage.broker.queue, connection=connection)
        results = [
            send(publisher.FAN_OUT, ignore_result=True, **options)
            for options in ({"link": callback}, {"chain": [callback]}, {"countdown": 0.1})
        ]
    stage.send(publisher.FAN_OUT)
    worker = stage.worker(concurrency=1, pool="solo")
    stage.until(lambda: all(worker.said(f"[{result.id}] succeeded") for result in results), "all have run")
    stage.until(lambda: len(re.findall(r"tick\[\S+\] succeeded", worker.text())) == 2, "callbacks have run")


def test_worker_without_an_event_loop_runs_every_wakeup(monkeypatch):
    """The timer of such a worker can be a second late."""
    messages = []
    monkeypatch.setattr(strategy, "default", lambda *_: lambda message, *_: messages.append(message))
    handle = tasks.wake_worker.start_strategy(current_app, SimpleNamespace(hub=None))
    for number in range(3):
        handle(number, None, None, None, [])
    assert messages == [0, 1, 2]
