"""A stopped or frozen RabbitMQ does not affect callers, and all events are delivered afterward."""

from tests.e2e.broker import rabbitmq_broker
from tests.e2e.invariants import check
from tests.support.net.receiver import Reply

from .broker_outages import emit_without_waiting


def test_delivery_survives_frozen_and_stopped_broker(make_stage, own_rabbitmq):
    """These scenarios share one test because RabbitMQ takes six seconds to start."""
    stage = make_stage(rabbitmq_broker(own_rabbitmq.url))
    stage.receiver.on("a", lambda post: Reply(500 if post.attempt == 1 else 200))
    stage.endpoint()
    worker = stage.worker()
    stage.tick()
    events = stage.emit(10)
    stage.settle()
    assert check(stage.receiver.posts, events, endpoints=1).attempts == 20

    with own_rabbitmq.frozen():
        more = emit_without_waiting(stage, 5)
    stage.settle()
    events += more
    assert check(stage.receiver.posts, events, endpoints=1).unrecorded_requests == 0

    own_rabbitmq.kill()
    more = emit_without_waiting(stage, 5)
    own_rabbitmq.start()
    stage.settle()
    assert worker.running
    report = check(stage.receiver.posts, events + more, endpoints=1)
    assert (report.attempts, report.unrecorded_requests) == (40, 0)
