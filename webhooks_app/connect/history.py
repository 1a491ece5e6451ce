"""Remember values until the current transaction ends or their savepoint is rolled back.

Django has no transaction-local storage, but it discards `on_commit()` callbacks on every kind of rollback.
Each value is therefore paired with a callback. The value is valid while the callback is still registered.
"""

from collections.abc import Callable, Hashable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from typing import Any
from weakref import WeakKeyDictionary

from django.db import connections

from ..db.broken_transactions import count_watched_blocks, is_broken
from .internals import transactions

# The connections that are inside `simulate_transaction()`, each with a value that identifies the call.
_simulated: WeakKeyDictionary[Any, object] = WeakKeyDictionary()


@dataclass(frozen=True, slots=True)
class _Marker:
    """A registered callback. The values that are added before the next savepoint share it."""

    callback: Callable[[], None]
    position: int
    savepoint_count: int

    def is_rolled_back(self, connection: Any) -> bool:
        return not transactions.has_callback(connection, self.position, self.callback)

    def is_current(self, connection: Any) -> bool:
        is_same_savepoint = self.savepoint_count == transactions.count_savepoints(connection)
        return is_same_savepoint and not self.is_rolled_back(connection)


@dataclass(slots=True)
class _State[T]:
    """The values of one transaction. `block` is the result of `_identify_outermost_block()`."""

    block: object
    entries: dict[Hashable, list[tuple[T, _Marker]]] = field(default_factory=dict)
    marker: _Marker | None = None

    def get_marker(self, connection: Any) -> _Marker:
        """Return a marker that is rolled back together with a write that is made now."""
        marker = self.marker
        if marker and marker.is_current(connection):
            return marker
        using = connection.alias

        def release_values() -> None:
            if not is_in_transaction(using):  # A test can run the callbacks before its block ends.
                self.entries.clear()

        position = transactions.count_callbacks(connection)
        self.marker = _Marker(release_values, position, transactions.count_savepoints(connection))
        connection.on_commit(release_values)
        # After a direct call of `savepoint_rollback()`, a waiting save would otherwise emit although it was
        # undone, and an event that `emit()` has written early would be lost.
        transactions.tie_last_callback_to_all_savepoints(connection)
        return self.marker

    def list_entries(self, connection: Any, key: Hashable) -> list[tuple[T, _Marker]]:
        """Return the entries of `key`, after removing the newest ones if they were rolled back."""
        entries = self.entries.get(key, [])
        while entries and entries[-1][1].is_rolled_back(connection):
            entries.pop()
        return entries


class TransactionHistory[T]:
    """A list of values for each key, local to the current transaction of a database connection."""

    def __init__(self) -> None:
        self._states: WeakKeyDictionary[Any, _State[T]] = WeakKeyDictionary()

    def add(self, using: str, key: Hashable, value: T) -> None:
        """Append a value. Outside a transaction, this has no effect."""
        connection = connections[using]
        if state := self._get_state(connection):
            entries = state.entries[key] = state.list_entries(connection, key)
            entries.append((value, state.get_marker(connection)))

    def newest_first(self, using: str, key: Hashable) -> Iterator[T]:
        """Return the values of `key` that have not been rolled back."""
        connection = connections[using]
        state = self._get_state(connection)
        entries = state.list_entries(connection, key) if state else []
        return (value for value, _ in reversed(entries))

    def _get_state(self, connection: Any) -> _State[T] | None:
        block = _identify_outermost_block(connection)
        if block is None:
            return None
        state = self._states.get(connection)
        if state is None or state.block != block:
            state = self._states[connection] = _State(block)
        return state


def is_in_transaction(using: str) -> bool:
    """Return whether a history would keep a value that is added now."""
    return _identify_outermost_block(connections[using]) is not None


def is_abandoned(using: str) -> bool:
    """Return whether a block of the project will roll back the writes so far, so that they need no events.

    A query for those events would raise an exception, and the block would then end differently than without
    the app. The app's own blocks do not count. Neither do Django's for a deletion or a many-to-many change,
    which have no savepoint: there, that exception is the only sign of the rollback.
    """
    connection = connections[using]
    if not is_broken(connection):
        return False
    blocks = transactions.get_blocks(connection)[count_watched_blocks(connection) :]
    return any(map(transactions.wants_savepoint, blocks))


@contextmanager
def simulate_transaction(using: str) -> Iterator[None]:
    """Keep values for the duration of a block that, in a `TestCase`, has no transaction of its own."""
    connection = connections[using]
    _simulated[connection] = object()
    try:
        yield
    finally:
        del _simulated[connection]


def _identify_outermost_block(connection: Any) -> object:
    """Return a value that identifies the outermost atomic block, or None outside an atomic block.

    The blocks that `TestCase` opens are skipped, so that tests behave like production code.

    All calls of a function that is decorated with `atomic` use the same `Atomic` instance. The value includes
    the savepoint IDs to tell those calls apart.
    """
    if connection in _simulated:
        return _simulated[connection]
    for depth, block in enumerate(transactions.get_blocks(connection)):
        if not transactions.is_opened_by_test_case(block):
            return block, transactions.list_savepoint_ids(connection, depth)
    return None
