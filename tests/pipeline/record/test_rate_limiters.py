"""A 503 response means a rate limit if the endpoint has just succeeded, and otherwise an outage."""

import pytest

from tests.support.pipeline.driving import attempt, waiting
from tests.support.pipeline.factories import EndpointFactory
from tests.support.pipeline.receiver import reply
from webhooks_app.models import Attempt, EndpointState

pytestmark = pytest.mark.django_db


def fail_after_success(receiver, clock, status, seconds, *, count=1, **values):
    """Deliver an event, and then fail others after `seconds`. Return the endpoint's state."""
    endpoint = EndpointFactory(state__window=8, max_in_flight=64, **values)
    waiting(endpoint)
    attempt(endpoint)
    clock.advance(seconds=seconds)
    receiver.always(endpoint, reply(status))
    waiting(endpoint, count)
    attempt(endpoint)
    return EndpointState.objects.get(pk=endpoint.pk)


@pytest.mark.parametrize(
    ("status", "seconds", "is_limited"),
    [(503, 0, True), (503, 3, True), (503, 6, False), (500, 0, False), (502, 0, False), (429, 600, True)],
)
def test_only_a_rate_limiter_slows_the_endpoint_down(status, seconds, is_limited, receiver, clock):
    state = fail_after_success(receiver, clock, status, seconds)
    assert (state.hold_until is not None, state.window) == (is_limited, 8 if is_limited else 32)
    failure = Attempt.objects.get(http_status=status)
    assert 26 <= (failure.next_attempt_at - failure.created_at).total_seconds() <= 34


def test_endpoint_that_never_succeeded_is_not_held(receiver):
    endpoint = EndpointFactory()
    receiver.always(endpoint, reply(503))
    waiting(endpoint)
    attempt(endpoint)
    assert EndpointState.objects.get().hold_until is None


@pytest.mark.parametrize(
    ("status", "seconds", "breaker"), [(503, 0, "open"), (503, 6, "open"), (429, 0, "closed")]
)
def test_outage_opens_the_breaker_even_just_after_a_success(status, seconds, breaker, receiver, clock):
    assert fail_after_success(receiver, clock, status, seconds, count=12, policy="strict").breaker == breaker
