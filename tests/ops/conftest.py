"""Fixtures that let these tests run without DNS or a broker."""

from tests.support.actions.fixtures import network

__all__ = ["network"]
