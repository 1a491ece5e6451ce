"""Notice that a project's code has broken a transaction, although it raised no exception.

If code catches a database error without its own `atomic()` block, the transaction can no longer commit.
Django then rolls it back silently. That is the project's decision for a block that it has opened, but the
caller of a block that the app has opened must find out.
"""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Any, Final

from django.db import DatabaseError, Error, connections
from django.db.transaction import TransactionManagementError

from .drivers import is_write_statement, sqlstate
from .mysql.session import has_rolled_back

# libpq's status of a failed transaction, and the SQLSTATE of each further statement in it.
_STATUS_FAILED: Final = 3
_IN_FAILED_TRANSACTION: Final = "25P02"
_IS_EXPLAINED: Final = "webhooks_is_explained"


@dataclass(eq=False, slots=True)
class ErrorWatch:
    """An execute wrapper that sees a statement's error, even if the project catches it.

    Attributes:
        error: The last error, unless it only followed from an earlier one.
        has_written: Whether a statement that changes rows has succeeded.
    """

    connection: Any
    error: Error | None = None
    has_written: bool = False

    def __call__(self, execute: Callable[..., Any], sql: Any, *arguments: Any) -> Any:
        try:
            result = execute(sql, *arguments)
        except Error as error:
            if not _is_consequence(error):
                self.error = error
                if self.connection.in_atomic_block and _has_ended_transaction(self.connection, error):
                    self.connection.set_rollback(True)
            raise
        self.has_written = self.has_written or is_write_statement(sql)
        return result

    def has_lost_writes(self) -> bool:
        """Return whether a caught error will roll back the rows that the block has written."""
        return self.has_written and self.error is not None and is_broken(self.connection)


def is_broken(connection: Any) -> bool:
    """Return whether the open atomic block can only be rolled back. This takes no query."""
    if not connection.in_atomic_block:
        return False
    if connection.get_rollback():
        return True
    # Django marks the block only after a failed write of the ORM, but any error stops PostgreSQL's commit.
    return bool(
        connection.vendor == "postgresql" and connection.connection.info.transaction_status == _STATUS_FAILED
    )


@contextmanager
def watch_errors(alias: str) -> Iterator[ErrorWatch]:
    """Observe the statements of a block. The block need not be nested with the project's own wrappers."""
    connection = connections[alias]
    watch = ErrorWatch(connection)
    connection.execute_wrappers.append(watch)
    try:
        yield watch
    finally:
        if watch in connection.execute_wrappers:
            connection.execute_wrappers.remove(watch)


@contextmanager
def require_intact_transaction(alias: str, message: str) -> Iterator[None]:
    """Raise `TransactionManagementError` with `message` if the block breaks the open transaction.

    The message also replaces the error of a later query, which would not say what to change.
    """
    with watch_errors(alias) as watch:
        try:
            yield
        except DatabaseError as error:
            is_explained = getattr(error, _IS_EXPLAINED, False)  # A nested block knows the cause better.
            if _is_consequence(error) and is_broken(watch.connection) and not is_explained:
                raise _build_error(message) from watch.error or error
            raise
        if is_broken(watch.connection):
            raise _build_error(message) from watch.error


def _build_error(message: str) -> TransactionManagementError:
    error = TransactionManagementError(message)
    setattr(error, _IS_EXPLAINED, True)
    return error


def _is_consequence(error: Error) -> bool:
    return isinstance(error, TransactionManagementError) or sqlstate(error) == _IN_FAILED_TRANSACTION


def _has_ended_transaction(connection: Any, error: Error) -> bool:
    """After some errors, MySQL and SQLite roll the whole transaction back, and accept further statements."""
    if connection.vendor == "sqlite":
        return not connection.connection.in_transaction
    return bool(connection.vendor == "mysql" and has_rolled_back(connection, error))
