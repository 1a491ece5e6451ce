"""Recognize a database that rejects writes, so that logs and checks can name it as the cause."""

from contextlib import suppress
from datetime import timedelta
from typing import Final

from django.db import Error, connections

from .. import conf
from .drivers import sqlstate
from .marks import read_marks, set_mark
from .transactions import db_now, run_transaction

READ_ONLY: Final = "read_only_sql_transaction"
# The names of the conditions, from Appendix A of the PostgreSQL manual, by SQLSTATE or SQLite result code.
# Unlike the database's message, a name contains no data.
_NAMES: Final = {
    "25006": READ_ONLY,
    "53100": "disk_full",
    "58030": "io_error",
    "SQLITE_READONLY": READ_ONLY,
    "SQLITE_FULL": "disk_full",
}
_MARKS: Final = {f"rejected:{name}": name for name in _NAMES.values()}
# Workers retry more often than this, so an older rejection has ended.
MAX_REJECTION_AGE: Final = timedelta(minutes=2)
_READ_ONLY_QUERIES: Final = {
    "postgresql": "SELECT current_setting('transaction_read_only')",
    "mysql": "SELECT @@read_only, @@innodb_read_only",
}


def get_rejection(error: Exception) -> str | None:
    """Return why the database rejected a write, or None for any other error."""
    return _NAMES.get(sqlstate(error) or str(getattr(error.__cause__, "sqlite_errorname", "")))


def describe_error(error: Exception) -> str:
    """Return an exception's type for the log, and the reason if the database has rejected a write."""
    name = get_rejection(error)
    return f"{type(error).__name__}: the database rejects writes, {name}" if name else type(error).__name__


def remember_rejection(error: Exception) -> None:
    """Try to store that a write was rejected. A full disk often still has room for one small row."""
    name = get_rejection(error)
    if name not in (None, READ_ONLY):
        with suppress(Error):
            now = db_now()
            run_transaction(
                conf.current().DATABASE, lambda tx: set_mark(tx, f"rejected:{name}", now), durable=False
            )


def is_read_only(alias: str) -> bool:
    """Return whether a PostgreSQL or MySQL server is read-only for this connection."""
    if (query := _READ_ONLY_QUERIES.get(connections[alias].vendor)) is None:
        return False
    with connections[alias].cursor() as cursor:
        cursor.execute(query)
        return any(str(value).lower() not in ("0", "off") for value in cursor.fetchone())


def find_rejection() -> str | None:
    """Return why the delivery database rejects the workers' writes, or None if it is not known to."""
    if is_read_only(conf.current().DATABASE):
        return READ_ONLY
    marks = read_marks(*_MARKS)
    return next((_MARKS[mark] for mark, at in marks.items() if db_now() - at < MAX_REJECTION_AGE), None)
