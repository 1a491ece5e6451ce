"""Deliveries that wait for their event's `deliver_at` or for debouncing.

`waiting` starts the wait, and `release` or `cancellation` ends it.
"""
