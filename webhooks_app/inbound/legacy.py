"""Markers for inbound events to which release 0.2.0 of this app gave an empty type.

These events can now have a type. The marker lets handlers that match the empty type still receive them.
"""

# The key of the marker in `InboundEvent.headers`. The colon prevents a clash with a real header.
LEGACY_KEY = ":legacy"
# The event had an empty type, and its body is the same as before.
UNTYPED = "untyped"
# The event arrived in an array that was stored whole. Its body is now an array of only this event.
BATCH = "batch"
