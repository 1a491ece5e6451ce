"""Start a transaction on SQLite with its first write, because BEGIN can lock the whole database."""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

from django.db import connections, transaction

from ..core.statements import may_have_written


@contextmanager
def atomic_from_first_write(alias: str) -> Iterator[None]:
    """Run an atomic block that does not block other writers while it only waits or reads.

    On SQLite, a nested block starts the transaction with any query, so that it protects its reads as usual.
    The drivers of the other databases begin with the first query, and their reads block no writer.
    """
    connection = connections[alias]
    wrapper = _LateBegin()
    if connection.vendor == "sqlite" and connection.get_autocommit():
        connection.execute_wrappers.append(wrapper)
    try:
        with transaction.atomic(using=alias):
            yield
    finally:
        # `execute_wrapper()` would remove the last wrapper, which the block may have added.
        if wrapper in connection.execute_wrappers:
            connection.execute_wrappers.remove(wrapper)


def begin_with_next_query(alias: str) -> None:
    """Make a read that has to lock its rows start the transaction, if that has been held back."""
    for wrapper in connections[alias].execute_wrappers:
        if isinstance(wrapper, _LateBegin):
            wrapper.is_needed = True


class _LateBegin:
    """An execute wrapper that holds back the first BEGIN, and the savepoints that directly follow it."""

    def __init__(self) -> None:
        self.is_needed = False
        self._has_seen_begin = False
        self._held: list[str] = []

    def __call__(self, execute: Callable[..., Any], sql: str, *arguments: Any) -> Any:
        connection = arguments[-1]["connection"]
        if not self._has_seen_begin and sql.startswith("BEGIN"):
            self._has_seen_begin = True
            self._held.append(sql)
            return None
        if not connection.in_atomic_block:  # The statement is from an `on_commit()` callback.
            self._held.clear()
        if self._held and sql.startswith("SAVEPOINT"):
            self._held.append(sql)
            return None
        if self._held and (
            self.is_needed or self._held[-1].startswith("SAVEPOINT") or may_have_written(sql, None)
        ):
            while self._held:
                # `execute` belongs to the current statement, and may call `executemany()`.
                with connection.wrap_database_errors:
                    connection.connection.execute(self._held[0])
                del self._held[0]
        return execute(sql, *arguments)
