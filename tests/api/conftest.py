"""Fixtures for the tests of the REST API."""

from tests.support.api.fixtures import api, known_hosts, mine, tenants

__all__ = ["api", "known_hosts", "mine", "tenants"]
