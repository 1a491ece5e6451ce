"""Remember values until the current transaction ends or their savepoint is rolled back.

Django has no transaction-local storage, but it discards `on_commit()` callbacks on every kind of rollback.
Each value is therefore paired with a callback. The value is valid while the callback is still registered.
"""

from collections.abc import Callable, Hashable, Iterator
from contextlib import AbstractContextManager, contextmanager, nullcontext, suppress
from dataclasses import dataclass, field
from typing import Any, Generic, TypeVar
from weakref import WeakKeyDictionary

from django.db import connections, transaction

T = TypeVar("T")
# The connections that are inside `_simulate_transaction()`, each with a value that identifies the call.
_simulated: WeakKeyDictionary[Any, object] = WeakKeyDictionary()


@dataclass(frozen=True)
class _Entry(Generic[T]):
    value: T
    callback: Callable[[], None]
    # The position of the callback in `connection.run_on_commit`. The position never changes, because a
    # rollback removes callbacks only from the end of that list.
    index: int

    def is_rolled_back(self, connection: Any) -> bool:
        registered = connection.run_on_commit[self.index : self.index + 1]
        return not any(callback is self.callback for _, callback, *_ in registered)


@dataclass(frozen=True)
class _State(Generic[T]):
    """The values of one transaction. `block` is the result of `_identify_outermost_block()`."""

    block: object
    entries: dict[Hashable, list[_Entry[T]]] = field(default_factory=dict)


class TransactionHistory(Generic[T]):
    """A list of values for each key, local to the current transaction of a database connection."""

    def __init__(self) -> None:
        self._states: WeakKeyDictionary[Any, _State[T]] = WeakKeyDictionary()

    def add(self, using: str, key: Hashable, value: T) -> None:
        """Append a value. Outside a transaction, this has no effect."""
        connection = connections[using]
        if state := self._get_state(connection):
            entry = _Entry(value, lambda: state.entries.clear(), len(connection.run_on_commit))
            state.entries.setdefault(key, []).append(entry)
            connection.on_commit(entry.callback)

    def newest_first(self, using: str, key: Hashable) -> Iterator[T]:
        """Return the values of `key` that have not been rolled back."""
        connection = connections[using]
        state = self._get_state(connection)
        entries = state.entries.get(key, []) if state else []
        return (entry.value for entry in reversed(entries) if not entry.is_rolled_back(connection))

    def _get_state(self, connection: Any) -> _State[T] | None:
        block = _identify_outermost_block(connection)
        if block is None:
            return None
        if connection not in self._states or self._states[connection].block != block:
            self._states[connection] = _State(block)
        return self._states[connection]


def is_in_transaction(using: str) -> bool:
    """Return whether a history would keep a value that is added now."""
    return _identify_outermost_block(connections[using]) is not None


def ensure_transaction(using: str) -> AbstractContextManager[Any]:
    """Return a context manager inside which there is a transaction. It creates no savepoint."""
    if is_in_transaction(using):
        return nullcontext()
    if connections[using].in_atomic_block:
        return _simulate_transaction(using)
    return transaction.atomic(using=using)


@contextmanager
def finally_unless_rolled_back(using: str, record: Callable[[], None]) -> Iterator[None]:
    """Call `record` after a write, even if a signal receiver raised, because the project can still commit."""
    try:
        yield
    except Exception:
        if connections[using].in_atomic_block and not transaction.get_rollback(using):
            with suppress(Exception):  # The project must see the first error.
                record()
        raise
    record()


@contextmanager
def _simulate_transaction(using: str) -> Iterator[None]:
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
    for depth, block in enumerate(connection.atomic_blocks):
        if not getattr(block, "_from_testcase", False):
            return block, connection.savepoint_ids[:depth]
    return None
