"""An interruption of the worker leaves the endpoint's health and the delivery's retries as they were."""

import pytest

from tests.support.pipeline.driving import attempt, waiting
from tests.support.pipeline.factories import EndpointFactory
from webhooks_app.core.retries.interruptions import discount_interruption
from webhooks_app.core.states import AttemptResult
from webhooks_app.destinations.memory import Memory
from webhooks_app.models import Attempt, EndpointState
from webhooks_app.net.interruptions import process_clock

pytestmark = pytest.mark.django_db

HEALTH = {"latency_ms": 400, "window": 8, "consecutive_failures": 0, "retried": 0}


def create_endpoint(**values):
    return EndpointFactory(**{f"state__{name}": value for name, value in HEALTH.items()}, **values)


def read_health(endpoint):
    return EndpointState.objects.values(*HEALTH).get(pk=endpoint.pk)


@pytest.mark.parametrize(
    ("result", "error"),
    [
        (AttemptResult(http_status=200, duration_ms=18_000), ""),
        (AttemptResult(error="timeout", detail="send", duration_ms=18_000), "internal_error"),
        (AttemptResult(error="tls", detail="tls_timeout", duration_ms=18_000), "internal_error"),
        (AttemptResult(error="reset", detail="closed", duration_ms=18_000), "internal_error"),
        (AttemptResult(error="status_4xx", http_status=408, duration_ms=18_000), "internal_error"),
    ],
)
def test_stalled_request_changes_no_health(result, error, receiver, monkeypatch):
    monkeypatch.setattr(
        receiver, "post", lambda _: discount_interruption(result, 17.5, was_delayed=True, timeout=15)
    )
    endpoint = create_endpoint()
    (delivery,) = waiting(endpoint)
    attempt(endpoint)
    delivery.refresh_from_db()
    assert Attempt.objects.values_list("error", "duration_ms").get() == (error, 500)
    assert (delivery.state, delivery.step) == ("pending" if error else "delivered", 0)
    assert read_health(endpoint) == HEALTH


@pytest.mark.parametrize(
    "result",
    [
        AttemptResult(error="status_5xx", http_status=500),
        AttemptResult(error="connect", detail="refused"),
        AttemptResult(error="tls", detail="expired"),
    ],
)
def test_interruption_does_not_excuse_other_failures(result):
    assert discount_interruption(result, 17.5, was_delayed=True, timeout=15).error == result.error


@pytest.mark.parametrize(
    "result",
    [
        AttemptResult(error="connect", detail="connect_timeout", duration_ms=5_000),
        AttemptResult(error="tls", detail="tls_timeout", duration_ms=5_000),
        AttemptResult(error="timeout", detail="wait", duration_ms=15_000),
        AttemptResult(error="reset", detail="closed", duration_ms=10_000),
    ],
)
def test_brief_interruption_does_not_excuse_a_hanging_receiver(result, receiver, monkeypatch):
    """A busy worker can be interrupted briefly during every long request."""
    monkeypatch.setattr(
        receiver, "post", lambda _: discount_interruption(result, 0.8, was_delayed=True, timeout=15)
    )
    endpoint = create_endpoint()
    (delivery,) = waiting(endpoint)
    attempt(endpoint)
    delivery.refresh_from_db()
    assert (delivery.last_error, delivery.step) == (result.error, 1)
    assert read_health(endpoint)["consecutive_failures"] == 1


@pytest.mark.usefixtures("receiver")
def test_stalled_broker_batch_changes_no_health(configure, monkeypatch):
    def time_out(*args):
        monkeypatch.setattr(process_clock.get(), "read", lambda: 1e6)
        raise TimeoutError

    configure(DEV_RECEIVERS=True, DESTINATIONS=["memory"])
    monkeypatch.setattr(Memory, "send", time_out)
    endpoint = create_endpoint(url="memory://localhost/queue", kind="memory")
    waiting(endpoint, 2)
    attempt(endpoint)
    assert list(Attempt.objects.values_list("error", "detail")) == [("internal_error", "worker_stalled")] * 2
    assert read_health(endpoint) == HEALTH
