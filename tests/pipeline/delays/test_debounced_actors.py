"""A receiver that ignores its own events still learns of every other change, despite debouncing."""

import json
from itertools import product

import pytest
from django.utils import timezone

from tests.support.actions.builders import OPERATOR
from tests.support.actions.jobs import finished
from tests.support.pipeline.driving import check_invariants, committed
from tests.support.pipeline.factories import EndpointFactory, emit_for
from tests.support.pipeline.receiver import OK, reply
from webhooks_app import endpoints, event_context
from webhooks_app.actions.jobs.recover import recover

pytestmark = [committed, pytest.mark.usefixtures("wait")]
BURSTS = ["".join(actors) for actors in product("ab-", repeat=3)] + ["abcabc", "baaaaa"]


def make_endpoint():
    debounce = {"quiet_seconds": 30, "max_seconds": 1_000}
    return EndpointFactory(tenant_id="t", debounce=debounce, policy_overrides={"waits": [500] * 3})


def publish(burst, index, event_type="order.updated"):
    actor = None if burst[index] == "-" else burst[index]
    with event_context(actor=actor, request_id=index):
        emit_for("t", type=event_type, subject=burst, data={"burst": burst, "index": index})


def list_received(receiver, burst, start=0):
    data = [json.loads(request.body)["data"] for request in receiver.requests[start:]]
    return [item["index"] for item in data if item["burst"] == burst]


def get_expected(burst):
    last = len(burst) - 1
    others = [index for index, actor in enumerate(burst) if actor != burst[last]]
    return [last] if burst[last] == "-" else [*others[-1:], last]


@pytest.mark.parametrize("seconds_between", [0, 20])
def test_last_event_of_another_actor_is_kept(receiver, wait, seconds_between):
    make_endpoint()
    for index in range(6):
        for burst in BURSTS:
            if (position := index - (6 - len(burst))) >= 0:
                publish(burst, position)
        wait(seconds=seconds_between)
    assert receiver.requests == []
    wait(seconds=31)
    assert {burst: list_received(receiver, burst) for burst in BURSTS} == {
        burst: get_expected(burst) for burst in BURSTS
    }
    check_invariants()


def test_failed_event_of_another_actor_is_not_replaced(receiver, wait):
    endpoint = make_endpoint()
    receiver.always(endpoint, reply(500))
    for index in range(3):
        publish("baa", index)
        wait(seconds=31)
    start = len(receiver.requests)
    receiver.always(endpoint, OK)
    wait(seconds=1_000)
    assert list_received(receiver, "baa", start) == [0, 2]


def test_kept_event_precedes_a_newer_one_of_another_type(receiver, wait):
    make_endpoint()
    publish("b-a", 0)
    publish("b-a", 1, "order.paid")
    wait(seconds=20)
    publish("b-a", 2)
    wait(seconds=11)
    assert list_received(receiver, "b-a") == [0, 1]
    wait(seconds=20)
    assert list_received(receiver, "b-a") == [0, 1, 2]


@pytest.mark.parametrize(("has_filter", "expected"), [(True, [0]), (False, [1])])
def test_only_a_filter_keeps_a_recovered_event_from_being_superseded(receiver, wait, has_filter, expected):
    endpoint = make_endpoint()
    since = timezone.now()
    own_filter = {"context.actor": {"$ne": "a"}} if has_filter else None
    endpoints.update(endpoint, filter=own_filter, policy_overrides={"waits": []})
    receiver.script(endpoint, reply(500))
    for index in range(2):
        publish("ba", index)
        wait(seconds=31)
    finished(recover(OPERATOR, endpoint, since=since))
    wait(seconds=31)
    assert list_received(receiver, "ba", 1) == expected
