"""An open circuit breaker uses pings as probes when no delivery is due."""

import json
from typing import Any

import pytest

from tests.support.pipeline.breakers import OPEN_SECONDS, PROBES, breaker_of, health_of, opened
from tests.support.pipeline.driving import claim, due_endpoint_ids, seconds_until_poll, send
from tests.support.pipeline.fixtures import Clock
from tests.support.pipeline.receiver import OK, Receiver, headers_of, reply
from webhooks_app.actions.access.actor import operator
from webhooks_app.actions.endpoints.lifecycle import delete_endpoint
from webhooks_app.models import Attempt, Delivery, Event
from webhooks_app.worker import inline

pytestmark = pytest.mark.django_db

FAILED = reply(500)
SYSTEM = operator("system", "test")
EVERY_POLICY = pytest.mark.parametrize("policy", list(PROBES))


@EVERY_POLICY
def test_ping_lease_expires_when_worker_dies(policy: str, receiver: Receiver, clock: Clock):
    endpoint = opened(policy)
    assert [each.is_ping for each in claim(endpoint).deliveries] == [True]
    assert not claim(endpoint).deliveries
    assert endpoint.pk not in due_endpoint_ids()
    clock.advance(seconds=61)
    assert due_endpoint_ids() == [endpoint.pk]
    assert [each.is_ping for each in claim(endpoint).deliveries] == [True]


@EVERY_POLICY
def test_result_of_expired_ping_is_ignored(policy: str, receiver: Receiver, clock: Clock):
    for response in (OK, FAILED):
        endpoint = opened(policy)
        receiver.always(endpoint, response)
        late = send(claim(endpoint))
        clock.advance(seconds=61)
        assert claim(endpoint).deliveries
        before = health_of(endpoint)
        assert not late().attempts
        assert health_of(endpoint) == before
        assert not Attempt.objects.filter(endpoint=endpoint).exists()


@EVERY_POLICY
def test_signed_ping_is_sent_when_no_delivery_is_due(policy: str, receiver: Receiver):
    endpoint = opened(policy)
    inline.deliver([endpoint.pk])
    (request,) = receiver.to(endpoint)
    body = json.loads(request.body)
    assert (body["type"], body["sequence"]) == ("webhook.ping", None)
    assert body["id"] == headers_of(request)["webhook-id"]
    assert headers_of(request)["webhook-signature"].startswith("v1,")
    row = Attempt.objects.get()
    assert (row.delivery_id, row.trigger, row.event_type) == (None, "probe", "webhook.ping")
    assert not Delivery.objects.exists()
    assert not Event.objects.filter(type="webhook.ping").exists()
    assert Attempt.objects.count() == len(receiver.requests) == 1


@pytest.mark.once
@pytest.mark.parametrize("response", [OK, FAILED])
@EVERY_POLICY
def test_endpoint_deleted_during_ping(policy: str, response: Any, receiver: Receiver):
    endpoint = opened(policy)
    receiver.always(endpoint, response)
    before_sending, after_sending = claim(endpoint), None
    delete_endpoint(SYSTEM, endpoint)
    send(before_sending)()
    assert receiver.requests == []
    endpoint = opened(policy)
    receiver.always(endpoint, response)
    after_sending = send(claim(endpoint))
    delete_endpoint(SYSTEM, endpoint)
    before = health_of(endpoint)
    after_sending()
    omitted = ("probe_token", "probe_until")
    assert {k: v for k, v in health_of(endpoint).items() if k not in omitted} == {
        k: v for k, v in before.items() if k not in omitted
    }


@EVERY_POLICY
def test_endpoint_is_polled_when_ping_is_due(policy: str, clock: Clock):
    endpoint = opened(policy, due=False)
    claim(endpoint)
    clock.advance(seconds=OPEN_SECONDS[policy] - 5)
    assert due_endpoint_ids() == []
    clock.advance(seconds=5.5)
    assert due_endpoint_ids() == [endpoint.pk]
    claim(endpoint)
    assert due_endpoint_ids() == [], "it is on its way"
    clock.advance(seconds=61)
    assert due_endpoint_ids() == [endpoint.pk], "its worker has died"


@pytest.mark.parametrize("capacity", [{"senders": 0}, {"senders": 100, "slow_slots": 0}])
def test_ping_is_delayed_when_no_request_slot_is_free(capacity: dict[str, int], clock: Clock):
    """Polling again immediately would cause a busy loop."""
    endpoint = opened()
    lease = claim(endpoint, **capacity)
    assert (lease.groups, lease.has_more) == ((), False)
    assert seconds_until_poll(endpoint, lease) == pytest.approx(0.1)


def test_pings_repeat_until_success_threshold_is_reached(receiver: Receiver, clock: Clock):
    """With no delivery due, the periodic sweep finds the next probe round of a half-open breaker."""
    rule = {"failures": 5, "open_seconds": 10, "probe_seconds": 10, "successes_to_close": 3}
    endpoint = opened("standard", policy_overrides={"breaker": rule})
    for _ in range(4):
        inline.deliver()
        clock.advance(seconds=31)
    assert (breaker_of(endpoint), len(receiver.requests)) == ("closed", 3)
