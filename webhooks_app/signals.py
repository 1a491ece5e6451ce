"""Public signals. Each is sent after the transaction commits. An exception in a signal handler is logged."""

from django.dispatch import Signal

__all__ = [
    "attempt_recorded",
    "breaker_changed",
    "delivery_ended",
    "endpoint_disabled",
    "endpoint_recovered",
    "endpoint_warned",
    "entry_set_aside",
]

# An attempt was recorded. The sender is Attempt.
# Arguments: endpoint_id, event_id, event_type, number, status, error, http_status, duration_ms.
attempt_recorded = Signal()

# A delivery finished without being delivered. The sender is Delivery.
# Arguments: endpoint_id, event_id, state, error, attempts.
delivery_ended = Signal()

# A circuit breaker changed state. The sender is Endpoint.
# Arguments: endpoint_id, state ("open", "half_open" or "closed"), reason (an error code).
breaker_changed = Signal()

# An endpoint was disabled automatically. The sender is Endpoint.
# Arguments: endpoint_id, reason.
endpoint_disabled = Signal()

# An endpoint accepts deliveries again after a warning or an open circuit breaker. The sender is Endpoint.
# Arguments: endpoint_id, reason ("delivered" or "breaker_closed").
endpoint_recovered = Signal()

# An endpoint's receiver responded with a redirect, or the endpoint has been failing for a long time but is
# not disabled yet. The sender is Endpoint.
# Arguments: endpoint_id, reason ("failing" or "redirect").
endpoint_warned = Signal()

# An outbox entry was quarantined because creating its deliveries (fan-out) failed three times, or because a
# different event has its ID. Workers skip the entry until an operator releases it. The sender is OutboxEntry.
# Arguments: event_id, outbox_alias.
entry_set_aside = Signal()
