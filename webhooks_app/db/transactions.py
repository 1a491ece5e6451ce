"""Short transactions for the delivery pipeline, with retries after transient database errors.

On PostgreSQL, work that is safe to repeat commits asynchronously: fan-out, leases, the sweep and the batches
of jobs. Recording commits synchronously, which makes the earlier stages durable too. So does a fan-out from
an outbox in another database, because the event would be lost if that database marked it as processed and a
crash then undid its deliveries.
"""

import logging
import time
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import closing, contextmanager
from dataclasses import dataclass
from datetime import datetime
from functools import partial
from typing import Any

from django.db import DatabaseError, InterfaceError, InternalError, OperationalError, connections, transaction
from django.db.backends.base.base import BaseDatabaseWrapper
from django.utils import timezone

from .. import conf
from .batching import BatchCursor, Result, supports_batching
from .dialect import Dialect, Params, Row, get_dialect, postgresql
from .dialect.base import Table
from .dialect.postgresql import format_local_settings, get_transaction_settings
from .drivers import execute_directly, sqlstate
from .mysql.session import copy_with_timeouts, short_transaction

logger = logging.getLogger("webhooks_app.pipeline")

# A function that returns the result of a queued query. Calling it sends all queued statements in one round
# trip.
type Deferred[T] = Callable[[], T]

# These are SQLSTATE codes, from Appendix A of the PostgreSQL manual.
_LOCK_NOT_AVAILABLE = "55P03"
# Serialization failure, deadlock and lock timeout.
_RETRYABLE_STATES = frozenset({"40001", "40P01", _LOCK_NOT_AVAILABLE})
# The server closed the session: idle-in-transaction timeout, administrator command, crash, startup or
# shutdown.
_DISCONNECT_STATES = frozenset({"25P03", "57P01", "57P02", "57P03"})
# A write in a read-only session. After a failover, a session that started while the database was read-only
# can stay read-only, so the connection must be reopened.
_READ_ONLY = "25006"
# The query was canceled by statement_timeout or by an administrator.
_QUERY_CANCELED = "57014"
# Undefined table or column. SQLite has no code for these errors, so its messages are matched.
_UNDEFINED_STATES = frozenset({"42P01", "42703"})
_UNDEFINED_MESSAGES = ("no such table", "no such column", "has no column named")
UNMIGRATED_MESSAGE = "tables or columns are missing in the database: run manage.py migrate"
_MAX_UNION_PARTS = 100
_RETRY_DELAYS_SECONDS = (0.01, 0.05, 0.2, 0.5)
# The settings that `Dialect.timeouts_sql` and `Dialect.statement_timeout_sql` change.
_TIMEOUT_SETTINGS = (
    "lock_timeout",
    "statement_timeout",
    "idle_in_transaction_session_timeout",
    "synchronous_commit",
)
_READ_SETTINGS_SQL = "SELECT " + ", ".join(f"current_setting('{name}')" for name in _TIMEOUT_SETTINGS)
_RESTORE_SETTINGS_SQL = "SELECT " + ", ".join(f"set_config('{name}', %s, true)" for name in _TIMEOUT_SETTINGS)
TCP_TIMEOUT_SETTING = "tcp_user_timeout"
# These SQLSTATE classes say nothing about the setting: connection exceptions, insufficient resources, and
# operator intervention.
_TEMPORARY_STATE_CLASSES = ("08", "53", "57")

# Whether the setting has an effect, by alias, host and port. Asking on each new connection would add a round
# trip to web requests.
_tcp_timeout_support: dict[tuple[str, str, str], bool] = {}


class StatementTimeout(Exception):
    """A statement exceeded its timeout."""


@dataclass(frozen=True, slots=True)
class Tx:
    """The database alias, cursor and SQL dialect of an open transaction.

    Statements take named parameters; see `Dialect.bind()`. Datetimes and UUIDs are converted for the
    database, but a datetime in a result must be read with `dialect.parse_datetime()`.

    If `skip_locked` is true, queries skip rows that other transactions have locked instead of waiting for
    them.
    """

    alias: str
    cursor: Any
    dialect: Dialect
    skip_locked: bool = False

    @property
    def lock_clause(self) -> str:
        """The locking clause to append to a SELECT."""
        return (
            f"{self.dialect.row_lock_sql} {self.dialect.skip_locked_sql}"
            if self.skip_locked
            else self.dialect.row_lock_sql
        )

    def execute(self, statement: str, params: Params = ()) -> None:
        """Run one statement. In a batched transaction, it is queued until a result is needed."""
        self.cursor.execute(*self.dialect.bind(statement, params))

    def query(self, statement: str, params: Params = ()) -> Iterable[Any]:
        """Run a query. In a batched transaction, it is queued until its rows are iterated over."""
        if isinstance(self.cursor, BatchCursor):
            return self.cursor.query(*self.dialect.bind(statement, params))
        self.execute(statement, params)
        return self.fetchall()

    def query_for_each(self, query: str, params: Mapping[str, Any], *tables: Table) -> list[Any]:
        """Run a query for each combination of the rows of `tables`, and return all of its rows.

        The query refers to the columns of the tables as named parameters. PostgreSQL runs one lateral join.
        """
        if not all(rows for _, rows in tables):
            return []
        statements = self.dialect.bind_for_each(query, params, *tables)
        return [row for statement in statements for row in self.query(*statement)]

    def query_union(self, query: str, params: Mapping[str, Any], table: Table) -> list[Any]:
        """Return the rows of `query_for_each()` in any order, with few statements on SQLite too."""
        statements = self.dialect.bind_for_each(query, params, table) if table[1] else []
        rows: list[Any] = []
        for start in range(0, len(statements), _MAX_UNION_PARTS):
            parts = statements[start : start + _MAX_UNION_PARTS]
            sql = " UNION ALL ".join(f"SELECT * FROM ({part.sql}) AS part" for part in parts)
            rows += self.query(sql, [value for part in parts for value in part.params])
        return rows

    def prefetch(self, statement: str, params: Params) -> Result:
        """Try to run a query right after the commit, in the same round trip.

        If that is not possible or the query fails, the result's `rows` remain None.
        """
        if not isinstance(self.cursor, BatchCursor):
            return Result()
        return self.cursor.query_after_commit(*self.dialect.bind(statement, params))

    def insert(self, table: str, types: Mapping[str, str], rows: Sequence[Row], *, suffix: str = "") -> None:
        """Insert rows in their order; see `Dialect.insert`."""
        self.dialect.insert(self.cursor, table, types, rows, suffix=suffix)

    @property
    def rowcount(self) -> int:
        """The number of rows that the last statement changed."""
        return int(self.cursor.rowcount)

    def fetchall(self) -> list[Any]:
        """Fetch all rows of the last query."""
        return list(self.cursor.fetchall())

    def fetchone(self) -> Any:
        """Fetch the next row of the last query, or None."""
        return self.cursor.fetchone()


@contextmanager
def open_cursor(alias: str | None = None, *, skip_locked: bool = False) -> Iterator[Tx]:
    """Yield a `Tx` without starting a transaction, for reads or for use inside the caller's transaction.

    `alias` defaults to the delivery database.
    """
    alias = alias or conf.current().DATABASE
    connection = connections[alias]
    with connection.cursor() as cursor:
        yield Tx(alias, cursor, get_dialect(connection), skip_locked)


@contextmanager
def open_committed_cursor(alias: str) -> Iterator[Tx]:
    """Yield a `Tx` for a read that must see exactly the rows that are committed now.

    Inside a MySQL transaction, this takes a second connection. Under REPEATABLE READ, the transaction could
    see newer rows only by locking them and the gaps between them.
    """
    connection = connections[alias]
    if connection.vendor == "mysql" and not connection.get_autocommit():
        with closing(copy_with_timeouts(connection)) as other, other.cursor() as cursor:
            yield Tx(alias, cursor, get_dialect(other))
    else:
        with open_cursor(alias) as tx:
            yield tx


@contextmanager
def open_prepared_cursor(alias: str) -> Iterator[Tx]:
    """Yield a `Tx` for one frequent query. On the worker's connection, the query is prepared."""
    connection = connections[alias]
    if supports_batching(connection) and connection.autocommit:
        yield Tx(alias, BatchCursor(connection), get_dialect(connection))
    else:
        with open_cursor(alias) as tx:
            yield tx


def fetch_rows(alias: str, statement: str, params: Params = ()) -> list[Any]:
    """Return the rows of a frequent query. See `open_prepared_cursor()`."""
    with open_prepared_cursor(alias) as tx:
        return list(tx.query(statement, params))


def run_transaction[T](
    alias: str,
    work: Callable[[Tx], T],
    *,
    durable: bool = True,
    skip_locked: bool = False,
    batched: bool = False,
    retry_lock_timeout: bool = True,
) -> T:
    """Run `work(tx)` in a transaction and return its result.

    The transaction is retried after a deadlock, serialization failure, lock timeout or lost connection, so
    `work` must read its state from the database each time.

    Args:
        durable: Pass False for changes that are safe to lose in a database crash.
        skip_locked: Wait only briefly for locks. After a lock timeout, retry with `tx.skip_locked` set, so
            that one locked row does not delay the work on the other rows.
        batched: Queue statements until a result is needed, to save round trips. See `db.batching`.
        retry_lock_timeout: Pass False in frequent web requests, which would otherwise occupy every thread.

    Raises:
        DatabaseError: The error is not transient, or the last retry failed.
    """
    run = partial(_run_once, alias, work, durable=durable, short_lock_timeout=skip_locked, batched=batched)
    had_lock_timeout = False
    for delay in _RETRY_DELAYS_SECONDS:
        try:
            return run(skip_locked=had_lock_timeout)
        except (OperationalError, InterfaceError, InternalError) as error:
            is_lock_timeout = sqlstate(error) == _LOCK_NOT_AVAILABLE
            if not is_transient_error(alias, error) or (is_lock_timeout and not retry_lock_timeout):
                raise
            close_if_broken(alias, error)
            had_lock_timeout = had_lock_timeout or (skip_locked and is_lock_timeout)
            logger.info("Retrying a transaction after %s.", type(error.__cause__ or error).__name__)
            time.sleep(delay)
    return run(skip_locked=had_lock_timeout)


def _run_once[T](
    alias: str,
    work: Callable[[Tx], T],
    *,
    durable: bool,
    short_lock_timeout: bool,
    skip_locked: bool,
    batched: bool = False,
) -> T:
    connection = connections[alias]
    dialect = get_dialect(connection)
    is_outermost = connection.get_autocommit()
    if connection.vendor == "mysql" and is_outermost:
        with short_transaction(connection), open_cursor(alias, skip_locked=skip_locked) as tx:
            return work(tx)
    settings: dict[str, str] = {}
    if connection.vendor == "postgresql":
        settings = get_transaction_settings(durable=durable, short_lock_timeout=short_lock_timeout)
        if is_outermost:
            settings |= _get_tcp_settings(connection)
    if batched and is_outermost and supports_batching(connection):
        # `atomic()` sends nothing here, because the cursor sends BEGIN and COMMIT with other statements.
        with _forget_rejected_tcp_timeout(), transaction.atomic(using=alias):
            cursor = BatchCursor(connection)
            cursor.begin(settings)
            with connection.execute_wrapper(cursor.flush_before):
                result = work(Tx(alias, cursor, dialect, skip_locked))
            connection.validate_no_broken_transaction()
            cursor.commit()
            return result
    timeouts_sql = format_local_settings(settings)
    with _atomic_with_local_timeouts(connection), open_cursor(alias, skip_locked=skip_locked) as tx:
        if timeouts_sql and is_outermost:
            with _forget_rejected_tcp_timeout():
                execute_directly(
                    connection, f"SET TRANSACTION ISOLATION LEVEL READ COMMITTED; {timeouts_sql}"
                )
        elif timeouts_sql:
            tx.cursor.execute(timeouts_sql)
        return work(tx)


@contextmanager
def _atomic_with_local_timeouts(connection: Any) -> Iterator[None]:
    """Run an atomic block whose SET LOCAL statements do not affect the caller's transaction.

    PostgreSQL undoes SET LOCAL when it rolls back to a savepoint, but not when it releases the savepoint. A
    nested block therefore restores the previous values itself.
    """
    is_nested = connection.vendor == "postgresql" and not connection.get_autocommit()
    with transaction.atomic(using=connection.alias):
        if not is_nested:
            yield
            return
        with connection.cursor() as cursor:
            cursor.execute(_READ_SETTINGS_SQL)
            previous_values = cursor.fetchone()
            yield
            if not connection.needs_rollback:
                cursor.execute(_RESTORE_SETTINGS_SQL, previous_values)


@contextmanager
def atomic_with_client_timeouts(delivery_alias: str) -> Iterator[None]:
    """Run an atomic block whose locks are released if this process dies or freezes.

    Unlike `run_transaction()`, this neither limits nor retries statements. Inside a transaction of the
    caller, it changes no settings.
    """
    connection = connections[delivery_alias]
    settings: dict[str, str] = {}
    if connection.vendor == "postgresql" and connection.get_autocommit():
        settings["idle_in_transaction_session_timeout"] = postgresql.IDLE_TRANSACTION_TIMEOUT
        settings |= _get_tcp_settings(connection)
    with transaction.atomic(using=delivery_alias):
        if settings:
            with _forget_rejected_tcp_timeout():
                execute_directly(connection, format_local_settings(settings))
        yield


def _get_tcp_settings(connection: BaseDatabaseWrapper) -> dict[str, str]:
    """Return the setting that limits the server's wait to send a response, if the server supports it.

    `idle_in_transaction_session_timeout` applies while the server waits for a statement. If a response does
    not fit into the socket's buffer, the server waits for the client to read it instead. `statement_timeout`
    does not interrupt that wait either.

    The connection to PostgreSQL must be open and outside a transaction.
    """
    server = (connection.alias, connection.settings_dict["HOST"], connection.settings_dict["PORT"])
    is_supported = _tcp_timeout_support.get(server)
    if is_supported is None:
        is_supported = _try_tcp_timeout(connection)
        _tcp_timeout_support[server] = is_supported
    return {TCP_TIMEOUT_SETTING: postgresql.IDLE_TRANSACTION_TIMEOUT} if is_supported else {}


@contextmanager
def _forget_rejected_tcp_timeout() -> Iterator[None]:
    """Make the next transaction ask again if the setting is rejected. The server may have been replaced."""
    try:
        yield
    except DatabaseError as error:
        if TCP_TIMEOUT_SETTING in str(error):
            _tcp_timeout_support.clear()
        raise


def _try_tcp_timeout(connection: BaseDatabaseWrapper) -> bool:
    """Set the timeout for one statement, and return whether it took effect.

    PostgreSQL reports 0 for a Unix socket, and on a system without the socket option, such as macOS or
    Windows. There, it also logs each attempt to set it.
    """
    statement = f"SELECT set_config('{TCP_TIMEOUT_SETTING}', '{postgresql.IDLE_TRANSACTION_TIMEOUT}', true)"
    try:
        # The driver's own cursor keeps this statement out of the query counts in a project's tests.
        with connection.wrap_database_errors, connection.connection.cursor() as cursor:
            cursor.execute(statement)
            (value,) = cursor.fetchone()
    except DatabaseError as error:
        state = sqlstate(error)
        if not state or state.startswith(_TEMPORARY_STATE_CLASSES):
            raise
        message = "Database %s rejects %s (SQLSTATE %s), so transactions run without it."
        logger.info(message, connection.alias, TCP_TIMEOUT_SETTING, state)
        return False
    return value not in ("0", "-1")  # -1 means that the server could not read the socket option.


@contextmanager
def statement_timeout(alias: str, seconds: float) -> Iterator[None]:
    """Run a transaction with a statement timeout. Raise StatementTimeout if a statement exceeds it."""
    connection = connections[alias]
    try:
        with _atomic_with_local_timeouts(connection):
            if timeout_sql := get_dialect(connection).statement_timeout_sql(seconds):
                with connection.cursor() as cursor:
                    cursor.execute(timeout_sql)
            yield
    except OperationalError as error:
        if sqlstate(error) != _QUERY_CANCELED:
            raise
        raise StatementTimeout from error


def is_transient_error(alias: str, error: Exception) -> bool:
    """Return whether a retry may succeed: the error is a lock conflict, a lost connection or a failover.

    Call `close_if_broken()` before the retry.
    """
    if _is_lock_conflict(error):
        return True
    connection = connections[alias]
    if connection.in_atomic_block:
        return False
    # Django may already have reconnected when it left the failed transaction. A usable connection therefore
    # does not rule out a disconnect, and the error code is checked too.
    return _is_disconnect(error, sqlstate(error)) or _is_broken(connection, error)


def close_if_broken(alias: str, error: Exception) -> None:
    """Close the connection if `error` left it unusable or read-only, so that the next query reconnects."""
    connection = connections[alias]
    if not _is_lock_conflict(error) and not connection.in_atomic_block and _is_broken(connection, error):
        connection.close()


def is_lock_timeout(error: Exception) -> bool:
    """Return whether a statement gave up waiting for a lock on PostgreSQL."""
    return sqlstate(error) == _LOCK_NOT_AVAILABLE


def _is_lock_conflict(error: Exception) -> bool:
    return sqlstate(error) in _RETRYABLE_STATES or "database is locked" in str(error)


def _is_broken(connection: Any, error: Exception) -> bool:
    # After a failed attempt to connect, there is no connection, which MySQL's `is_usable()` does not expect.
    return sqlstate(error) == _READ_ONLY or connection.connection is None or not connection.is_usable()


def is_missing_schema_error(error: Exception) -> bool:
    """Return whether a statement failed because migrations have not been applied."""
    return sqlstate(error) in _UNDEFINED_STATES or any(
        message in str(error) for message in _UNDEFINED_MESSAGES
    )


def _is_disconnect(error: Exception, state: str | None) -> bool:
    """Return whether PostgreSQL closed the session or libpq lost the connection (an error without a code)."""
    if state is None:
        return isinstance(error, OperationalError | InterfaceError)
    # Codes of class 08 are connection exceptions.
    return state in _DISCONNECT_STATES or state.startswith("08")


def _return_unchanged(value: datetime) -> datetime:
    return value


# Every reading of the database clock passes through this function. Tests replace it to shift the time.
translate: Callable[[datetime], datetime] = _return_unchanged


def parse_db_time(value: object) -> datetime:
    """Convert the result of `Dialect.now_sql` to the current datetime."""
    return translate(value if isinstance(value, datetime) else timezone.now())


def db_now(alias: str | None = None) -> datetime:
    """Return the database server's current time. On SQLite, this is the time of the local machine.

    `alias` defaults to the delivery database.
    """
    connection = connections[alias or conf.current().DATABASE]
    with connection.cursor() as cursor:
        cursor.execute(f"SELECT {get_dialect(connection).now_sql}")
        (now,) = cursor.fetchone()
        return parse_db_time(get_dialect(connection).parse_datetime(now))
