"""Turn outbox entries into events, with a delivery for each matching endpoint.

`batch` is the entry point.
"""
