"""Helpers for the tests of brokers and cloud services."""
