"""Enabling, resuming and changing the URL or policy start a new generation of an endpoint's health."""

from datetime import timedelta
from typing import Any
from uuid import uuid4

import pytest
from django.utils import timezone

from tests.support.actions.builders import make_endpoint, tenant
from tests.support.pipeline.driving import due_endpoint_ids
from webhooks_app.actions.endpoints.lifecycle import disable, enable, pause, resume
from webhooks_app.actions.endpoints.update import update_endpoint
from webhooks_app.models import AuditEntry, Endpoint, EndpointState
from webhooks_app.pipeline.publisher import FAN_OUT
from webhooks_app.signals import breaker_changed

pytestmark = pytest.mark.django_db

AT = timezone.now() - timedelta(hours=1)
CLOSED = {
    "breaker": "closed",
    "breaker_at": None,
    "breaker_error": "",
    "breaker_successes": 0,
    "probe_at": None,
    "probe_token": None,
    "probe_until": None,
}
OPEN = {
    "breaker": "open",
    "breaker_at": AT,
    "breaker_error": "timeout",
    "breaker_successes": 1,
    "probe_at": AT,
    "probe_token": uuid4(),
    "probe_until": AT,
}
HEALTHY = {
    "window": 4,
    "hold_until": None,
    "consecutive_failures": 0,
    "first_failure_at": None,
    "failing_from": None,
    "warnings": 0,
    "warn_at": None,
    "health_warning": "",
}
FAILING = {
    "window": 1,
    "hold_until": AT,
    "consecutive_failures": 30,
    "first_failure_at": AT,
    "failing_from": AT,
    "warnings": 1,
    "warn_at": AT,
    "health_warning": "redirect",
}
COUNTS = {
    "delivered": 5,
    "retried": 6,
    "failed": 7,
    "dead_lettered": 8,
    "last_failure_at": AT,
    "last_success_at": AT,
    "last_error": "timeout",
    "tokens": 0.5,
    "tokens_at": AT,
}


def failing_endpoint(**values: Any) -> Endpoint:
    """An endpoint whose receiver fails, and whose breaker is open."""
    row = make_endpoint(policy="exponential")
    EndpointState.objects.update(**OPEN, **FAILING, **COUNTS, latency_ms=900, idle_latency_ms=800, **values)
    return row


def state(*names: str) -> dict[str, Any]:
    return EndpointState.objects.values(*names).get()


def audited() -> list[tuple[str, dict[str, Any]]]:
    return list(AuditEntry.objects.order_by("id").values_list("action", "details"))[1:]


def test_enabling_resets_health_and_keeps_counters():
    # A single failure after enabling must not disable the endpoint again.
    row = failing_endpoint(enabled=False, disabled_reason="failing", disabled_at=AT)
    enable(tenant(), row)
    assert state(*CLOSED) == CLOSED
    assert state(*HEALTHY) == HEALTHY
    assert state(*COUNTS) == COUNTS
    assert state("generation", "latency_ms") == {"generation": 2, "latency_ms": 900}
    assert audited() == [
        ("webhook.enabled", {"disabled_reason": "failing"}),
        ("webhook.breaker_closed", {"reason": "timeout", "cause": "enabled"}),
    ]


def test_enabling_an_enabled_endpoint_keeps_the_breaker_open():
    row = failing_endpoint()
    enable(tenant(), row)
    assert state(*OPEN, *FAILING) == {**OPEN, **FAILING}
    assert audited() == []


def test_disabling_does_not_change_the_breaker():
    row = failing_endpoint()
    disable(tenant(), row)
    assert state(*OPEN) == OPEN
    enable(tenant(), row)
    assert state(*CLOSED) == CLOSED


def test_url_change_resets_health_and_latency():
    row = failing_endpoint()
    update_endpoint(tenant(), row, {"url": "https://other.customer.com/"})
    assert state(*CLOSED, *HEALTHY) == {**CLOSED, **HEALTHY}
    # The new URL has never succeeded.
    assert state(*COUNTS) == {**COUNTS, "last_success_at": None}
    assert state("latency_ms", "idle_latency_ms", "generation") == {
        "latency_ms": None,
        "idle_latency_ms": None,
        "generation": 2,
    }
    assert ("webhook.breaker_closed", {"reason": "timeout", "cause": "url_changed"}) in audited()


@pytest.mark.parametrize(
    "change", [{"policy": "standard"}, {"policy_overrides": {"breaker": {"failures": 50}}}]
)
@pytest.mark.parametrize("breaker", ["open", "half_open"])
def test_policy_change_resets_only_the_breaker(change, breaker):
    row = failing_endpoint()
    EndpointState.objects.update(breaker=breaker)
    update_endpoint(tenant(), row, change)
    assert state(*CLOSED) == CLOSED
    assert state(*FAILING, *COUNTS) == {**FAILING, **COUNTS}
    # Results of requests under the old policy no longer affect the circuit breaker.
    assert state("generation") == {"generation": 2}
    closed, updated = audited()
    assert closed == ("webhook.breaker_closed", {"reason": "timeout", "cause": "policy_changed"})
    assert updated[0] == "webhook.updated"


def test_policy_change_does_not_affect_a_closed_breaker():
    row = make_endpoint(policy="exponential")
    update_endpoint(tenant(), row, {"policy": "strict"})
    assert state("generation", "breaker_at") == {"generation": 1, "breaker_at": None}
    assert [action for action, _ in audited()] == ["webhook.updated"]


@pytest.mark.parametrize(
    "change", [{"policy": "exponential"}, {"policy_overrides": {}}, {"description": "x"}]
)
def test_other_updates_do_not_affect_the_breaker(change):
    row = failing_endpoint()
    update_endpoint(tenant(), row, change)
    assert state(*OPEN, "generation") == {**OPEN, "generation": 1}


def test_changing_policy_and_url_closes_the_breaker_once():
    row = failing_endpoint()
    update_endpoint(tenant(), row, {"policy": "strict", "url": "https://other.customer.com/"})
    assert [action for action, _ in audited()] == ["webhook.breaker_closed", "webhook.updated"]


@pytest.mark.parametrize("breaker", ["open", "half_open"])
def test_resuming_closes_the_breaker_and_keeps_failure_counts(breaker):
    row = failing_endpoint()
    EndpointState.objects.update(breaker=breaker)
    resumed = resume(tenant(), row)
    assert state(*CLOSED) == CLOSED
    assert state(*FAILING, *COUNTS) == {**FAILING, **COUNTS, "window": 4}
    assert (state("generation"), resumed.revision) == ({"generation": 2}, row.revision + 1)
    assert audited() == [("webhook.breaker_closed", {"reason": "timeout", "cause": "resumed"})]
    resume(tenant(), row)
    assert len(audited()) == 1


def test_resuming_ends_the_pause_and_closes_the_breaker():
    row = failing_endpoint()
    pause(tenant(), row)
    resume(tenant(), row)
    assert state("breaker", "paused_at", "enabled") == {
        "breaker": "closed",
        "paused_at": None,
        "enabled": True,
    }
    assert [action for action, _ in audited()] == [
        "webhook.paused",
        "webhook.resumed",
        "webhook.breaker_closed",
    ]


def test_resuming_a_pause_keeps_the_generation():
    row = make_endpoint(policy="exponential")
    EndpointState.objects.update(window=2)
    pause(tenant(), row)
    resume(tenant(), row)
    assert state("generation", "window") == {"generation": 1, "window": 2}


def test_closing_the_breaker_manually_wakes_workers(wakes, django_capture_on_commit_callbacks):
    row = failing_endpoint()
    with django_capture_on_commit_callbacks(execute=True):
        resume(tenant(), row)
    assert (set(wakes), due_endpoint_ids()) == ({FAN_OUT}, [row.pk])


@pytest.mark.parametrize("act", [resume, lambda by, row: update_endpoint(by, row, {"policy": "strict"})])
def test_signal_is_sent_after_commit(act, django_capture_on_commit_callbacks):
    row, received = failing_endpoint(), []

    def listen(*, endpoint_id, state, reason, **_):
        received.append((endpoint_id, state, reason))

    breaker_changed.connect(listen)
    try:
        with django_capture_on_commit_callbacks() as callbacks:
            act(tenant(), row)
        assert received == []
        for callback in callbacks:
            callback()
    finally:
        breaker_changed.disconnect(listen)
    assert received == [(row.public_id, "closed", "timeout")]
