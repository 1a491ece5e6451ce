"""A 503 response can mean a rate limit, an outage or one faulty server."""

import pytest
from django.utils import timezone

from tests.support.pipeline.driving import attempt, waiting
from tests.support.pipeline.factories import EndpointFactory
from tests.support.pipeline.receiver import reply
from webhooks_app.models import Attempt, EndpointState

pytestmark = pytest.mark.django_db


def fail_after_success(receiver, clock, status, seconds, *, count=1, **values):
    """Deliver an event, and then fail others after `seconds`. Return the endpoint's state."""
    endpoint = EndpointFactory(state__window=15, max_in_flight=64, **values)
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
def test_policy_can_hold_after_one_503(status, seconds, is_limited, receiver, clock):
    state = fail_after_success(receiver, clock, status, seconds, policy_overrides={"holds_on_503": True})
    assert (state.hold_until is not None, state.window) == (is_limited, 8 if is_limited else 16)
    failure = Attempt.objects.get(http_status=status)
    assert 26 <= (failure.next_attempt_at - failure.created_at).total_seconds() <= 34


@pytest.mark.parametrize(
    ("policy", "count", "is_limited"),
    [
        ("standard", 1, False),
        ("standard", 7, False),
        ("standard", 8, True),
        ("exponential", 7, False),
        ("exponential", 8, True),
        ("strict", 4, False),
        ("strict", 5, True),
    ],
)
def test_only_many_503_responses_slow_the_endpoint_down(policy, count, is_limited, receiver, clock):
    state = fail_after_success(receiver, clock, 503, 0, count=count, policy=policy)
    assert (state.hold_until is not None, state.window) == (is_limited, 8 if is_limited else 16)


@pytest.mark.parametrize(("failures", "is_limited"), [(19, False), (20, True)])
def test_failures_must_be_most_of_the_concurrent_requests(failures, is_limited, receiver):
    endpoint = EndpointFactory(state__window=30, state__last_success_at=timezone.now())
    receiver.script(endpoint, *[reply(503)] * failures)
    waiting(endpoint, 30)
    attempt(endpoint)
    assert len(receiver.requests) == 30
    assert bool(EndpointState.objects.get().hold_until) == is_limited


def test_event_after_one_503_is_sent_immediately(receiver):
    endpoint = EndpointFactory()
    receiver.script(endpoint, reply(200), reply(503))
    for _ in range(3):
        waiting(endpoint)
        attempt(endpoint)
    assert len(set(receiver.ids())) == 3


def test_endpoint_that_never_succeeded_is_not_held(receiver):
    endpoint = EndpointFactory(policy_overrides={"holds_on_503": True})
    receiver.always(endpoint, reply(503))
    waiting(endpoint)
    attempt(endpoint)
    assert EndpointState.objects.get().hold_until is None


@pytest.mark.parametrize(
    ("status", "seconds", "breaker"), [(503, 0, "open"), (503, 6, "open"), (429, 0, "closed")]
)
def test_outage_opens_the_breaker_even_just_after_a_success(status, seconds, breaker, receiver, clock):
    assert fail_after_success(receiver, clock, status, seconds, count=12, policy="strict").breaker == breaker
