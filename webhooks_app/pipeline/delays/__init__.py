"""Deliveries that wait for their event's `deliver_at` or for debouncing.

`waiting` starts the wait, and `release` or `withdrawal` ends it. `cancellation` requests the latter.
"""
