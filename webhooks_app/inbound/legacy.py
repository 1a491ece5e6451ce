"""Markers for inbound events to which release 0.2.0 of this app gave an empty type.

The current release gives many such events a type. For example, a Slack command now has a type such as
`/weather`. The app stores a marker with each such event, so that handlers that match the empty type still
receive the event.
"""

# The key of the marker in `InboundEvent.headers`. The colon prevents a clash with a real header.
LEGACY_KEY = ":legacy"
# The event had an empty type, and its body is the same as before.
UNTYPED = "untyped"
# The event arrived in a JSON array of events, which release 0.2.0 stored as a single event. Each item is now
# stored separately, and its body is an array that contains only that item.
BATCH = "batch"
