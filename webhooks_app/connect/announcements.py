"""Find out which `deleted` events were written between a `pre_delete` and a `post_delete` signal.

A project that sends these signals itself can save or delete any row in between, and need not be in a
transaction, so the transaction's history cannot answer this.
"""

from collections.abc import Hashable
from dataclasses import dataclass, field
from typing import Any
from weakref import ref

from .bindings import Binding
from .state import get_state


@dataclass
class DeletionLog:
    """The number of `deleted` events so far, and the position of each row's last one, starting at 0."""

    count: int = 0
    positions: dict[Hashable, int] = field(default_factory=dict)


class Announcement:
    """The moment of a `pre_delete` signal."""

    def __init__(self, using: str) -> None:
        self._using = using
        self._log = _find_log(using) or DeletionLog()
        self._position = self._log.count
        get_state(using).deletion_log = ref(self._log)

    def precedes_deleted_event(self, binding: Binding, pk: Any) -> bool:
        """Return whether the row's `deleted` event has been written since."""
        return self._log.positions.get(binding.identify_row(pk, self._using), -1) >= self._position


def log_deleted_event(binding: Binding, pk: Any, using: str) -> None:
    """Make a `deleted` event known to the current announcements."""
    if log := _find_log(using):
        log.positions[binding.identify_row(pk, using)] = log.count
        log.count += 1


def _find_log(using: str) -> DeletionLog | None:
    reference = get_state(using).deletion_log
    return reference() if reference else None
