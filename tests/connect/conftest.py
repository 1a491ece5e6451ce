"""Fixtures for the tests of model events."""

from tests.support.connect.fixtures import _reset_process_state, listen, table_names, tables

__all__ = ["_reset_process_state", "listen", "table_names", "tables"]
