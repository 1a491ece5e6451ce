"""Helpers that the tests of several packages share.

A helper that only one folder uses stays in that folder. No test module imports another.
"""
