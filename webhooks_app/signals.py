"""Public signals. Each is sent after the transaction commits. An exception in a signal handler is logged."""

from typing import Any

from django.dispatch import Signal

from .runtime.instrumentation import instrumentation

__all__ = [
    "attempt_recorded",
    "breaker_changed",
    "delivery_ended",
    "endpoint_disabled",
    "endpoint_recovered",
    "endpoint_warned",
    "entry_set_aside",
]


class _WorkerSignal(Signal):
    """A signal whose receivers are traced, although the worker's polling is not."""

    def send_robust(self, sender: Any, **named: Any) -> Any:
        with instrumentation(is_enabled=True):
            return super().send_robust(sender, **named)


# An attempt was recorded. The sender is Attempt.
# Arguments: endpoint_id, event_id, event_type, number, status, error, http_status, duration_ms.
attempt_recorded = _WorkerSignal()

# A delivery finished without being delivered. The sender is Delivery.
# Arguments: endpoint_id, event_id, state, error, attempts.
delivery_ended = _WorkerSignal()

# A circuit breaker changed state. The sender is Endpoint.
# Arguments: endpoint_id, state ("open", "half_open" or "closed"), reason (an error code).
breaker_changed = _WorkerSignal()

# An endpoint was disabled automatically. The sender is Endpoint.
# Arguments: endpoint_id, reason.
endpoint_disabled = _WorkerSignal()

# An endpoint accepts deliveries again after a warning or an open circuit breaker. The sender is Endpoint.
# Arguments: endpoint_id, reason ("delivered" or "breaker_closed").
endpoint_recovered = _WorkerSignal()

# An endpoint's receiver responded with a redirect, or the endpoint has been failing for a long time but is
# not disabled yet. The sender is Endpoint.
# Arguments: endpoint_id, reason ("failing" or "redirect").
endpoint_warned = _WorkerSignal()

# An outbox entry was quarantined because creating its deliveries (fan-out) failed three times, or because a
# different event has its ID. Workers skip the entry until an operator releases it. The sender is OutboxEntry.
# Arguments: event_id, outbox_alias.
entry_set_aside = _WorkerSignal()
