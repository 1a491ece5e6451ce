"""Fixtures for the tests that read code from the portal."""

from tests.support.pages.portal_fixtures import _resolver, _worker, visitor

__all__ = ["_resolver", "_worker", "visitor"]
