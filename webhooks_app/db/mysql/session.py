"""Timeouts, isolation and error handling for MySQL connections, which the app shares with the project."""

from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import Any

from django.db import DatabaseError, Error, transaction

from ..options import override_options
from .errors import LOCK_WAIT_TIMEOUT, NO_SUCH_SAVEPOINT, TRANSACTION_ROLLBACKS, get_error_number

# The options, in seconds, of the connections that the app opens itself. The project's own options take
# precedence. MySQL's client library can try a read three times, which must still take less than a minute.
TIMEOUTS = {"connect_timeout": 3, "read_timeout": 15, "write_timeout": 15}

# `wait_timeout` releases the locks of a process that freezes in the middle of the transaction.
_SET_TIMEOUTS_SQL = """SET @webhooks_lock_timeout = @@SESSION.innodb_lock_wait_timeout,
@webhooks_wait_timeout = @@SESSION.wait_timeout,
SESSION innodb_lock_wait_timeout = 2, SESSION wait_timeout = 10"""
_RESTORE_TIMEOUTS_SQL = """SET SESSION innodb_lock_wait_timeout = @webhooks_lock_timeout,
SESSION wait_timeout = @webhooks_wait_timeout"""


def copy_with_timeouts(connection: Any) -> Any:
    """Return a new connection to the same database, on which no call waits indefinitely."""
    return type(connection)(override_options(connection, defaults=TIMEOUTS), connection.alias)


@contextmanager
def short_transaction(connection: Any) -> Iterator[None]:
    """Run an outermost transaction with short timeouts, and restore the session's settings afterward.

    It uses READ COMMITTED, because the gap locks of REPEATABLE READ would make `emit()` wait.
    """
    with connection.cursor() as cursor:
        cursor.execute(_SET_TIMEOUTS_SQL)
    session = connection.connection
    try:
        with transaction.atomic(using=connection.alias):
            with connection.cursor() as cursor:
                cursor.execute("SET TRANSACTION ISOLATION LEVEL READ COMMITTED")
            yield
    finally:
        # Django reconnects after a lost connection, and the new session has nothing to restore.
        if connection.connection is session:
            with suppress(Error), connection.cursor() as cursor:
                cursor.execute(_RESTORE_TIMEOUTS_SQL)


def has_rolled_back(connection: Any, error: Error) -> bool:
    """Return whether the server has rolled back the whole transaction, instead of the failed statement."""
    number = get_error_number(error)
    if number != LOCK_WAIT_TIMEOUT:
        return number in TRANSACTION_ROLLBACKS
    with connection.cursor() as cursor:
        cursor.execute("SELECT @@innodb_rollback_on_timeout")
        return bool(cursor.fetchone()[0])


@contextmanager
def roll_back_on_error(connection: Any) -> Iterator[None]:
    """Prevent the caller's MySQL transaction from committing after a database error in the block.

    MySQL continues a transaction after a failed statement, and starts a new one after a deadlock. A caller
    that catches the error could otherwise commit a sequence number, or a part of its changes, without the
    event.
    """
    try:
        yield
    except DatabaseError as error:
        if connection.vendor != "mysql":
            raise
        transaction.set_rollback(True, using=connection.alias)
        # A deadlock also removes the savepoints. The caller needs the original error to decide on a retry.
        original = error.__cause__ and error.__cause__.__context__
        if get_error_number(error) == NO_SUCH_SAVEPOINT and isinstance(original, DatabaseError):
            raise original from original.__cause__
        raise
