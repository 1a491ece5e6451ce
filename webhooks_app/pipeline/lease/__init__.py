"""Claim the due deliveries that a worker sends next.

`claim` is the entry point.
"""
