"""Fixtures that send the grid's events."""

from tests.support.pipeline.fixtures import clock, configure, receiver, wait, wakes
from tests.support.schema_grid.traffic import bodies

__all__ = ["bodies", "clock", "configure", "receiver", "wait", "wakes"]
