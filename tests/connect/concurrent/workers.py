"""Threads with their own connections, which record their statements."""

import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from dataclasses import dataclass

import psycopg
from django.db import connection, connections
from django.db.backends.signals import connection_created

from tests.support.timeouts import TIMEOUT_SECONDS

DEADLOCK_TIMEOUT_SECONDS = 0.1
KEY_CHECK = "SET CONSTRAINTS ALL IMMEDIATE"


@dataclass(kw_only=True)
class Statement:
    """A round trip to the database.

    Attributes:
        transaction: A number that the statements of one transaction share.
        tables: The tables that the project's current call can write.
        has_emitted: Whether the transaction has called `emit()`, or is doing so.
        is_round_trip: False for the first part of a round trip, which only the test sends separately.
        deadlock: The detail and the context of the error, if PostgreSQL ended a deadlock with it.
    """

    pid: int
    sql: str
    transaction: int
    tables: frozenset
    has_emitted: bool
    start: float
    end: float = float("inf")
    row_count: int = 0
    is_round_trip: bool = True
    deadlock: tuple | None = None


class Worker:
    """A thread whose connection stays open between its tasks. The tasks set `tables` and `has_emitted`."""

    def __init__(self):
        self.pid = None
        self.statements = []
        self.tables = frozenset()
        self.has_emitted = False
        self._transaction = 0
        self._executor = ThreadPoolExecutor(1)
        self.submit(self._connect).result(TIMEOUT_SECONDS)

    def submit(self, function, *arguments):
        return self._executor.submit(function, *arguments)

    def kill(self):
        """Terminate the worker's connection, using that of the calling thread."""
        with connection.cursor() as cursor:
            cursor.execute(
                """SELECT pg_terminate_backend(pid) FROM pg_stat_activity
                WHERE pid = %s AND datname = current_database()""",
                [self.pid],
            )

    def close(self):
        closed = self.submit(connections.close_all)
        try:
            closed.result(TIMEOUT_SECONDS)
        finally:
            connection_created.disconnect(self._prepare_connection)
            self._executor.shutdown(wait=closed.done())

    def _connect(self):
        self._connection = connections["default"]
        connection_created.connect(self._prepare_connection)
        self._connection.ensure_connection()

    def _prepare_connection(self, connection, **_):
        """Record in the driver, because `execute_wrapper()` misses commits, and the app reacts to it."""
        if connection is not self._connection:
            return
        driver = connection.connection
        driver.execute(f"SET deadlock_timeout = {DEADLOCK_TIMEOUT_SECONDS * 1000:.0f}")
        driver.execute(f"SET lock_timeout = {TIMEOUT_SECONDS * 1000:.0f}")
        record = self._record
        commit = driver.commit

        class RecordingCursor(driver.cursor_factory):
            def execute(self, query, *arguments, **options):
                if str(query).startswith(KEY_CHECK):  # Its waits must be told from those for the app's locks.
                    with record(driver, KEY_CHECK) as statement:
                        statement.is_round_trip = False
                        super().execute(KEY_CHECK)
                with record(driver, query) as statement:
                    super().execute(query, *arguments, **options)
                    statement.row_count = self.rowcount
                return self

            def executemany(self, query, *arguments, **options):
                with record(driver, query):
                    super().executemany(query, *arguments, **options)

        def record_commit():
            with record(driver, "COMMIT"):
                commit()

        driver.cursor_factory = RecordingCursor
        driver.commit = record_commit
        self.pid = driver.info.backend_pid

    @contextmanager
    def _record(self, driver, query):
        if driver.info.transaction_status == psycopg.pq.TransactionStatus.IDLE:
            self._transaction += 1
        statement = Statement(
            pid=self.pid,
            sql=query.decode() if isinstance(query, bytes) else str(query),
            transaction=self._transaction,
            tables=self.tables,
            has_emitted=self.has_emitted,
            start=time.monotonic(),
        )
        self.statements.append(statement)
        try:
            yield statement
        except psycopg.errors.DeadlockDetected as error:
            statement.deadlock = (error.diag.message_detail, error.diag.context or "")
            raise
        finally:
            statement.end = time.monotonic()
