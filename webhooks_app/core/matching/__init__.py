"""Which endpoints receive an event, in which order, and which events debouncing supersedes.

Conditions on an event's data are in `filters`.
"""
