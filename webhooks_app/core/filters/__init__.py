"""Payload filters: compile and evaluate their conditions, and explain why one does not match.

`conditions` is the entry point.
"""
