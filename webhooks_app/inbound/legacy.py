"""Markers for inbound events that had the type "" in version 0.2.0. Handlers for "" still receive them."""

# The key of the marker in `InboundEvent.headers`. It is not a valid header name.
LEGACY_KEY = ":legacy"
UNTYPED = "untyped"
# The event's body is an array that contains one event.
BATCH = "batch"
