"""Events without an owner are ordered and numbered by their subject."""

import json
from datetime import timedelta
from typing import Any

from tests.conformance.consumer import Consumer
from tests.support.actions.builders import make_endpoint
from tests.support.net.servers import reply
from tests.support.pipeline.driving import tick
from tests.support.pipeline.fixtures import Clock


def test_failed_event_holds_back_only_its_own_subject(db: None, consumer: Consumer, emit: Any, clock: Clock):
    make_endpoint(url=consumer.url, ordering="subject", format="cloudevents")
    consumer.answer(reply(500))
    for subject in ("order/7", "order/7", "order/7", "order/8"):
        emit(subject=subject)
    clock.ahead += timedelta(minutes=10)
    tick()
    bodies = [json.loads(request.body) for request in consumer.requests]
    assert [f"{body['subject']} {body['seq']}" for body in bodies] == [
        "order/7 1",
        "order/8 1",
        "order/7 1",
        "order/7 2",
        "order/7 3",
    ]
