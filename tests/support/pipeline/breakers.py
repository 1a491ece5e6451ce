"""Helpers that create and inspect endpoints with an open circuit breaker."""

from datetime import timedelta
from typing import Any

from django.utils import timezone

from webhooks_app.models import Attempt, AuditEntry, Delivery, Endpoint, EndpointState

from .factories import EndpointFactory

# Counters and poll times change regardless of the endpoint's health.
COUNTERS = ("delivered", "retried", "failed", "dead_lettered", "latency_ms", "last_success_at")
HINTS = ("progress_at", "next_at", "due_at", "claims")
PROBES = {"strict": 3, "exponential": 1}
OPEN_SECONDS = {"strict": 30, "exponential": 60}


def opened(policy: str = "strict", *, due: bool = True, **values: Any) -> Endpoint:
    """Create an endpoint with an open breaker. Its probe is due now if `due`, or after the policy's delay."""
    ago = timedelta(seconds=OPEN_SECONDS.get(policy, 30))
    at = timezone.now() - (ago if due else timedelta())
    failures = {"consecutive_failures": 30, "first_failure_at": at, "last_failure_at": at, "failing_from": at}
    breaker = {
        "breaker": "open",
        "breaker_at": at,
        "breaker_error": "timeout",
        "probe_at": at + ago,
        "next_at": at,
    }
    state = {f"state__{name}": value for name, value in (failures | breaker).items()}
    return EndpointFactory(policy=policy, **{**state, **values})


def state_of(endpoint: Endpoint) -> EndpointState:
    """Return the endpoint's state row."""
    return EndpointState.objects.get(pk=endpoint.pk)


def breaker_of(endpoint: Endpoint) -> str:
    """Return the state of the endpoint's breaker."""
    return state_of(endpoint).breaker


def health_of(endpoint: Endpoint) -> dict[str, Any]:
    """Return the endpoint's state row without counters and poll times."""
    row = EndpointState.objects.filter(pk=endpoint.pk).values().get()
    return {name: value for name, value in row.items() if name not in (*COUNTERS, *HINTS)}


def set_state(endpoint: Endpoint, **values: Any) -> None:
    """Update the endpoint's state row directly, bypassing the actions."""
    EndpointState.objects.filter(pk=endpoint.pk).update(**values)


def changes(endpoint: Endpoint) -> list[str]:
    """Return the breaker changes in the endpoint's audit log, oldest first."""
    rows = AuditEntry.objects.filter(target_id=endpoint.public_id, action__startswith="webhook.breaker_")
    return [row.action.removeprefix("webhook.breaker_") for row in rows.order_by("id")]


def triggers(endpoint: Endpoint) -> list[str]:
    """Return the trigger of each of the endpoint's attempts, oldest first."""
    return list(
        Attempt.objects.filter(endpoint=endpoint).order_by("created_at").values_list("trigger", flat=True)
    )


def untouched(endpoint: Endpoint) -> int:
    """Return the number of pending deliveries that have no attempts."""
    return Delivery.objects.filter(endpoint=endpoint, state="pending", attempts=0).count()
