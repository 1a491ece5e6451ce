"""Notice that a project's code has broken a transaction, although it raised no exception.

If code catches a database error without its own `atomic()` block, the transaction can no longer commit.
Django then rolls it back silently. That is the project's decision for a block that it has opened, but the
caller of a block that the app has opened must find out.
"""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any, Final, Self

from django.db import DatabaseError, Error, connections
from django.db.transaction import TransactionManagementError

from .drivers import sqlstate
from .mysql.session import has_rolled_back

# libpq's status of a failed transaction, and the SQLSTATE of each further statement in it.
_STATUS_FAILED: Final = 3
_IN_FAILED_TRANSACTION: Final = "25P02"
_IS_EXPLAINED: Final = "webhooks_is_explained"


class ErrorWatch:
    """A context manager that sees the errors of a block's statements, even if the project catches them.

    Attributes:
        depth: The number of atomic blocks that were open before. The project's code opens any further ones.
        error: The last error, unless it only followed from an earlier one.
    """

    def __init__(self, alias: str) -> None:
        self.connection: Any = connections[alias]
        self.depth = len(self.connection.atomic_blocks)
        self.error: Error | None = None

    def __enter__(self) -> Self:
        # `execute_wrapper()` removes the last wrapper, so its block need not be nested with this one.
        self.connection.execute_wrappers.insert(0, self)
        return self

    def __exit__(self, *_: object) -> None:
        if self in self.connection.execute_wrappers:
            self.connection.execute_wrappers.remove(self)

    def __call__(self, execute: Callable[..., Any], sql: Any, *arguments: Any) -> Any:
        try:
            return execute(sql, *arguments)
        except Error as error:
            if not _is_consequence(error):
                self.error = error
                if self.connection.in_atomic_block and _has_ended_transaction(self.connection, error):
                    self.connection.set_rollback(True)
            raise


def count_watched_blocks(connection: Any) -> int:
    """Return how many of the outer atomic blocks must not roll back silently."""
    watches = [wrapper for wrapper in connection.execute_wrappers if isinstance(wrapper, ErrorWatch)]
    return max((watch.depth for watch in watches), default=0)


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
def require_intact_transaction(alias: str, message: str) -> Iterator[None]:
    """Raise `TransactionManagementError` with `message` if the block breaks the open transaction.

    The message also replaces the error of a later query, which would not say what to change.
    """
    if is_broken(connections[alias]):  # The block is not to blame, and Django rejects its queries.
        yield
        return
    with ErrorWatch(alias) as watch:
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
