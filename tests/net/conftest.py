"""Fixtures for the tests of the transports."""

from tests.support.net.fixtures import authority, dns, ignore_interruptions, serve, transport_to

__all__ = ["authority", "dns", "ignore_interruptions", "serve", "transport_to"]
