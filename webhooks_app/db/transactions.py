"""Short transactions of the path, repeated when the database asks for it."""

import logging
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from datetime import datetime
from typing import Any, TypeVar

from django.db import InterfaceError, InternalError, OperationalError, connections, transaction
from django.utils import timezone

from ..conf import current
from .dialect import Dialect, Row, dialect_of
from .drivers import execute_directly, sqlstate

logger = logging.getLogger("webhooks_app.pipeline")

T = TypeVar("T")

# PostgreSQL, Appendix A: serialization failure, deadlock, lock not available.
_NOT_AVAILABLE = "55P03"
_REPEATABLE = frozenset({"40001", "40P01", _NOT_AVAILABLE})
# The server ended the session: idle in a transaction, by an administrator, crash, start or shutdown.
_ENDED = frozenset({"25P03", "57P01", "57P02", "57P03"})
# After a failover: the session began while the database was read-only, and may stay so for good.
_READ_ONLY = "25006"
# Stopped by statement_timeout, or by an administrator.
_STOPPED = "57014"
# Undefined table or column; SQLite has words only.
_UNDEFINED = frozenset({"42P01", "42703"})
_UNDEFINED_WORDS = ("no such table", "no such column", "has no column named")
UNMIGRATED = "tables or columns are missing in the database: run manage.py migrate"
_PAUSES = (0.01, 0.05, 0.2, 0.5)
# The settings that `Dialect.limits` and `Dialect.stop_after` change.
_LIMITS = ("lock_timeout", "statement_timeout", "idle_in_transaction_session_timeout", "synchronous_commit")
_READ_LIMITS = "SELECT " + ", ".join(f"current_setting('{name}')" for name in _LIMITS)
_RESTORE_LIMITS = "SELECT " + ", ".join(f"set_config('{name}', %s, true)" for name in _LIMITS)


class TookTooLong(Exception):
    """A statement was stopped because it took too long."""


@dataclass(frozen=True, slots=True)
class Tx:
    """A running transaction of the path: its database, a cursor, and how that database says things.

    `skip`: leave out rows that somebody else has locked, instead of waiting for them.
    """

    alias: str
    cursor: Any
    dialect: Dialect
    skip: bool = False

    @property
    def lock(self) -> str:
        """The words that end a SELECT which locks its rows."""
        return f"{self.dialect.lock_row} {self.dialect.skip_locked}" if self.skip else self.dialect.lock_row

    def execute(self, statement: str, params: Sequence[Any] = ()) -> None:
        """Run one statement."""
        self.cursor.execute(statement, params)

    def insert(self, table: str, types: dict[str, str], rows: Sequence[Row], *, tail: str = "") -> None:
        """Insert rows in their order; see `Dialect.insert`."""
        self.dialect.insert(self.cursor, table, types, rows, tail=tail)

    def rows(self) -> list[Any]:
        """Return what the last statement found."""
        return list(self.cursor.fetchall())

    def row(self) -> Any:
        """Return the first row of what the last statement found, or None."""
        return self.cursor.fetchone()


@contextmanager
def reading(alias: str, *, skip: bool = False) -> Iterator[Tx]:
    """Give a `Tx` without a transaction of its own, for reads."""
    connection = connections[alias]
    with connection.cursor() as cursor:
        yield Tx(alias, cursor, dialect_of(connection), skip)


def run_transaction(
    alias: str, work: Callable[[Tx], T], *, durable: bool = True, skip_locked: bool = False
) -> T:
    """Run `work(tx)` in a transaction of its own and return its result.

    It is repeated after a deadlock, a serialization failure, a lock time-out or a lost connection, so `work`
    must start from the database each time. `durable=False` is for steps that a crash of the database may
    undo without harm. With `skip_locked` a lock is given up soon, and the work repeated with `tx.skip`: one
    row that somebody keeps locked is not to hold up the others.

    Raises:
        DatabaseError: what is not worth repeating, and the last error when repeating did not help.
    """
    skip = False
    for pause in _PAUSES:
        try:
            return _once(alias, work, durable=durable, brief=skip_locked, skip=skip)
        except (OperationalError, InterfaceError, InternalError) as error:
            if not is_transient_error(alias, error):
                raise
            close_if_broken(alias, error)
            skip = skip or (skip_locked and sqlstate(error) == _NOT_AVAILABLE)
            logger.info("Retrying a transaction after %s.", type(error.__cause__ or error).__name__)
            time.sleep(pause)
    return _once(alias, work, durable=durable, brief=skip_locked, skip=skip)


def _once(alias: str, work: Callable[[Tx], T], *, durable: bool, brief: bool, skip: bool) -> T:
    connection = connections[alias]
    limits = dialect_of(connection).limits(durable=durable, brief=brief)
    if limits and _is_ours(connection):
        with _begun(connection, limits), reading(alias, skip=skip) as tx:
            return work(tx)
    with _atomic_with_own_limits(connection), reading(alias, skip=skip) as tx:
        if limits:
            tx.cursor.execute(limits)
        return work(tx)


@contextmanager
def _atomic_with_own_limits(connection: Any) -> Iterator[None]:
    """Run an atomic block whose SET LOCAL statements do not affect the caller's transaction.

    PostgreSQL undoes SET LOCAL when it rolls back to a savepoint, but not when it releases one.
    """
    is_nested = connection.vendor == "postgresql" and not connection.get_autocommit()
    with transaction.atomic(using=connection.alias):
        if not is_nested:
            yield
            return
        with connection.cursor() as cursor:
            cursor.execute(_READ_LIMITS)
            previous = cursor.fetchone()
            yield
            if not connection.needs_rollback:
                cursor.execute(_RESTORE_LIMITS, previous)


def _is_ours(connection: Any) -> bool:
    """Whether only the path uses the transaction: no caller's is open, no host's class is asked in it."""
    return not connection.in_atomic_block and connection.get_autocommit() and current().TENANCY is None


@contextmanager
def _begun(connection: Any, limits: str) -> Iterator[None]:
    """A transaction without Django's book-keeping: begun, with its limits, in one message."""
    execute_directly(connection, f"BEGIN; {limits}")
    try:
        yield
    except BaseException:
        with suppress(Exception):  # the session may be gone; then so is the transaction
            execute_directly(connection, "ROLLBACK")
        raise
    execute_directly(connection, "COMMIT")


@contextmanager
def stopped_after(alias: str, seconds: float) -> Iterator[None]:
    """Run a transaction whose statements the database stops after so long. Raises TookTooLong."""
    connection = connections[alias]
    try:
        with _atomic_with_own_limits(connection):
            if limit := dialect_of(connection).stop_after(seconds):
                with connection.cursor() as cursor:
                    cursor.execute(limit)
            yield
    except OperationalError as error:
        if sqlstate(error) != _STOPPED:
            raise
        raise TookTooLong from error


def is_transient_error(alias: str, error: Exception) -> bool:
    """Return whether a retry may succeed: the error is a lock conflict, a lost connection or a failover.

    To retry, call `close_if_broken()` as well.
    """
    if _is_lock_conflict(error):
        return True
    connection = connections[alias]
    if connection.in_atomic_block:
        return False
    # Django may have reconnected when it left the broken transaction, so a usable connection proves nothing.
    return _was_lost(error, sqlstate(error)) or _is_broken(connection, error)


def close_if_broken(alias: str, error: Exception) -> None:
    """Close the connection if `error` left it unusable or read-only, so that the next query reconnects."""
    connection = connections[alias]
    if not _is_lock_conflict(error) and not connection.in_atomic_block and _is_broken(connection, error):
        connection.close()


def is_passing(alias: str, error: Exception) -> bool:
    """Call `is_transient_error()` and `close_if_broken()`."""
    transient = is_transient_error(alias, error)
    close_if_broken(alias, error)
    return transient


def _is_lock_conflict(error: Exception) -> bool:
    return sqlstate(error) in _REPEATABLE or "database is locked" in str(error)


def _is_broken(connection: Any, error: Exception) -> bool:
    return sqlstate(error) == _READ_ONLY or not connection.is_usable()


def lacks_tables(error: Exception) -> bool:
    """Whether a statement failed because migrations were not applied."""
    return sqlstate(error) in _UNDEFINED or any(words in str(error) for words in _UNDEFINED_WORDS)


def _was_lost(error: Exception, state: str | None) -> bool:
    """Whether PostgreSQL ended the session, or libpq found it gone (an error without a code)."""
    if state is None:
        return isinstance(error, OperationalError | InterfaceError)
    return state in _ENDED or state.startswith("08")


def _as_read(moment: datetime) -> datetime:
    return moment


# Tests replace this to move time; everything that asks the clock goes through it.
translate: Callable[[datetime], datetime] = _as_read


def read(value: object) -> datetime:
    """Turn what a statement returned for `Dialect.now_sql` into the current moment."""
    return translate(value if isinstance(value, datetime) else timezone.now())


def db_now(alias: str) -> datetime:
    """Return the current time of the database `alias` (SQLite: of this machine)."""
    connection = connections[alias]
    with connection.cursor() as cursor:
        cursor.execute(f"SELECT {dialect_of(connection).now_sql}")
        return read(cursor.fetchone()[0])
