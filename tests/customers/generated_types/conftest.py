"""Fixtures that send the grid's events, and log in to the portal."""

from tests.support.pages.portal_fixtures import _resolver, visitor
from tests.support.pipeline.fixtures import clock, receiver, wait, wakes
from tests.support.schema_grid.traffic import bodies

__all__ = ["_resolver", "bodies", "clock", "receiver", "visitor", "wait", "wakes"]
