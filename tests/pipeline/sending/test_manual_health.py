"""Manual resends do not open or close the circuit breaker, and do not disable the endpoint."""

import pytest
from django.utils import timezone

from tests.support.actions.builders import OPERATOR
from tests.support.pipeline.driving import tick, waiting
from tests.support.pipeline.factories import EndpointFactory, emit_for
from tests.support.pipeline.fixtures import Clock
from tests.support.pipeline.receiver import OK, TIMEOUT, Receiver, reply
from webhooks_app.actions.deliveries.attempt import resend
from webhooks_app.models import EndpointState

pytestmark = pytest.mark.django_db

HEALTH = ("breaker", "enabled", "consecutive_failures", "failing_from", "warn_at", "generation")


@pytest.mark.slow
@pytest.mark.parametrize("failure", [reply(422), reply(500), TIMEOUT])
@pytest.mark.parametrize("policy", ["standard", "strict", "exponential", "quick"])
def test_failed_resends_do_not_count(policy: str, failure, receiver: Receiver, clock: Clock):
    endpoint = EndpointFactory(policy=policy)
    receiver.always(endpoint, failure)
    (delivery,) = waiting(endpoint)
    tick()
    before = EndpointState.objects.values(*HEALTH).get()
    for _ in range(12):
        assert resend(OPERATOR, delivery).status == "failed"
        clock.advance(days=2)
    assert EndpointState.objects.values(*HEALTH).get() == before


def test_live_event_is_sent_after_failed_resends(receiver: Receiver):
    endpoint = EndpointFactory(policy="strict")
    receiver.always(endpoint, reply(422))
    (delivery,) = waiting(endpoint)
    tick()
    for _ in range(12):
        resend(OPERATOR, delivery)
    receiver.always(endpoint, OK)
    (event,) = emit_for(endpoint)
    tick()
    assert receiver.ids()[-1] == event.id


@pytest.mark.parametrize("response", [OK, reply(500)])
def test_resends_leave_a_half_open_breaker_unchanged(response, receiver: Receiver):
    endpoint = EndpointFactory(policy="strict")
    receiver.always(endpoint, response)
    (delivery,) = waiting(endpoint)
    EndpointState.objects.update(breaker="half_open", breaker_at=timezone.now())
    for _ in range(6):
        resend(OPERATOR, delivery)
    assert EndpointState.objects.values_list("breaker", "breaker_successes").get() == ("half_open", 0)
