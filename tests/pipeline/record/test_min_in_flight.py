"""How `min_in_flight` sets the concurrency limit. `tests/receivers/pacing` checks whole backlogs."""

import pytest

from tests.support.actions.builders import OPERATOR, URL, make_endpoint
from tests.support.actions.fixtures import network
from tests.support.pipeline.driving import ALIAS, claim, send, waiting
from tests.support.pipeline.factories import EndpointFactory
from tests.support.pipeline.receiver import TIMEOUT, Receiver, reply
from webhooks_app.actions.endpoints.update import update_endpoint
from webhooks_app.db.transactions import db_now
from webhooks_app.models import Endpoint, EndpointState
from webhooks_app.pipeline.lease.claim import claim_deliveries
from webhooks_app.pipeline.scheduling.admission import Capacity

__all__ = ["network"]

pytestmark = pytest.mark.django_db

SLOW = reply(200, duration_ms=7_000)


def read_limit() -> int:
    return EndpointState.objects.get().window


def send_round(endpoint: Endpoint) -> int:
    lease = claim(endpoint)
    send(lease)()
    return len(lease.groups)


def test_limit_has_no_ramp_and_survives_slow_responses(receiver: Receiver):
    endpoint = EndpointFactory(state__window=7, state__latency_ms=7_000, state__idle_latency_ms=100)
    update_endpoint(OPERATOR, endpoint, {"min_in_flight": 12})
    receiver.always(endpoint, SLOW)
    waiting(endpoint, 36)
    assert [send_round(endpoint) for _ in range(3)] == [12, 12, 12]


def test_limit_returns_gradually_after_timeouts(receiver: Receiver):
    endpoint = EndpointFactory(
        min_in_flight=16, state__window=16, state__latency_ms=7_000, state__idle_latency_ms=100
    )
    EndpointState.objects.update(last_success_at=db_now(ALIAS))
    receiver.always(endpoint, TIMEOUT)
    waiting(endpoint)
    send_round(endpoint)
    receiver.always(endpoint, SLOW)
    waiting(endpoint, 27)
    assert [send_round(endpoint) for _ in range(3)] == [8, 9, 10]


def test_endpoint_that_has_only_failed_keeps_its_rate_limit(receiver: Receiver):
    endpoint = EndpointFactory(min_in_flight=16, state__window=16)
    receiver.always(endpoint, reply(500))
    waiting(endpoint)
    send_round(endpoint)
    waiting(endpoint, 16)
    assert (read_limit(), len(claim(endpoint).groups)) == (16, 5)


def test_requests_that_were_already_open_do_not_undo_the_change(receiver: Receiver):
    endpoint = EndpointFactory(state__window=7, state__latency_ms=7_000, state__idle_latency_ms=100)
    receiver.always(endpoint, SLOW)
    waiting(endpoint, 7)
    record = send(claim(endpoint))
    update_endpoint(OPERATOR, endpoint, {"min_in_flight": 30})
    record()
    assert read_limit() == 30


@pytest.mark.parametrize(("state", "limit"), [({"window": 80}, 80), ({"window": 4, "breaker": "open"}, 4)])
def test_higher_limit_and_open_breaker_stay(state, limit):
    endpoint = EndpointFactory(state__latency_ms=100)
    EndpointState.objects.update(**state)
    update_endpoint(OPERATOR, endpoint, {"min_in_flight": 30})
    assert EndpointState.objects.values_list("window", "generation").get() == (
        limit,
        endpoint.state.generation,
    )


@pytest.mark.parametrize(
    ("enabled", "changes", "limit"),
    [
        (True, {"url": f"{URL}/new"}, 30),
        (True, {"url": f"{URL}/new", "min_in_flight": None}, 4),
        (False, {"enabled": True}, 30),
        (True, {"description": "Orders"}, 2),
    ],
)
def test_limit_starts_again_when_the_health_is_reset(network, enabled, changes, limit):
    endpoint = make_endpoint(min_in_flight=30, enabled=enabled)
    assert read_limit() == 30
    EndpointState.objects.update(window=2, latency_ms=15_000)
    update_endpoint(OPERATOR, endpoint, changes)
    assert read_limit() == limit


@pytest.mark.parametrize("min_in_flight", [30, 10, None])
def test_new_endpoint_uses_only_the_slots_of_new_endpoints(network, min_in_flight):
    endpoint = make_endpoint(min_in_flight=40)
    update_endpoint(OPERATOR, endpoint, {"min_in_flight": min_in_flight})
    waiting(endpoint, 10)
    lease = claim_deliveries(ALIAS, Capacity(slots=100, slow_slots=2), db_now(ALIAS), [endpoint.pk])
    assert len(lease.groups) == 2


@pytest.mark.parametrize(
    ("stored_limit", "corrected", "limit"),
    [(80, 8, 8), (80, None, 4), (40, 8, 8), (2, None, 2), (90, 8, 90), (90, None, 90), (80, 85, 85)],
)
def test_lowering_the_minimum_takes_back_what_it_granted(stored_limit, corrected, limit):
    endpoint = EndpointFactory(min_in_flight=80, state__window=stored_limit, state__latency_ms=2_000)
    update_endpoint(OPERATOR, endpoint, {"min_in_flight": corrected})
    assert read_limit() == limit
