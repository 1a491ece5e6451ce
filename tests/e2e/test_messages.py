"""Broker messages only wake workers. They contain no identifiers or payloads."""

import base64
import json

import redis

from tests.support.timeouts import TIMEOUT_SECONDS
from webhooks_app.pipeline import publisher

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
