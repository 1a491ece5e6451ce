"""Fixtures that let these tests run without DNS or a broker."""

from tests.actions.conftest import network

__all__ = ["network"]
