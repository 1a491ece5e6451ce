"""Find out which `deleted` events were written between a `pre_delete` and a `post_delete` signal.

A project that sends these signals itself can save or delete any row in between, and need not be in a
transaction, so the transaction's history cannot answer this.
"""

from collections.abc import Hashable
from itertools import count
from typing import Any
from weakref import WeakValueDictionary

from django.db import connections

from .bindings import Binding


class _Log(dict[Hashable, int]):
    """The position of each row's last `deleted` event. Unlike a plain dictionary, it has weak references."""


_positions = count()
# A connection has a log only as long as an announcement refers to it.
_logs: WeakValueDictionary[Any, _Log] = WeakValueDictionary()


class Announcement:
    """The moment of a `pre_delete` signal."""

    def __init__(self, using: str) -> None:
        self._using = using
        self._log = _logs.setdefault(connections[using], _Log())
        self._position = next(_positions)

    def precedes_deleted_event(self, binding: Binding, pk: Any) -> bool:
        """Return whether the row's `deleted` event has been written since."""
        return self._log.get(binding.identify_row(pk, self._using), -1) > self._position


def log_deleted_event(binding: Binding, pk: Any, using: str) -> None:
    """Make a `deleted` event known to the current announcements."""
    if (log := _logs.get(connections[using])) is not None:
        log[binding.identify_row(pk, using)] = next(_positions)
