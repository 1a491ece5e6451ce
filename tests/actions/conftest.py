"""Fixtures for the tests of the actions."""

from tests.support.actions.fixtures import endpoint, long_scan_timeout, network, receiver, wakes

__all__ = ["endpoint", "long_scan_timeout", "network", "receiver", "wakes"]
