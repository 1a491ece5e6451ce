"""The grid of published schemas: each source of a schema, with each feature that changes a body.

`traffic.py` sends the events. `tests/event_types/test_sent_bodies.py` validates the bodies, and
`tests/customers/generated_types` parses them with generated types.
"""
