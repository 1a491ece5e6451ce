"""Keep a view from confirming an event whose rows will be rolled back by accident.

A view may still roll back with `set_rollback()`, and catch a failed insert if it has written nothing else.
"""

import sys
from collections.abc import Callable
from typing import Any

from django.db.transaction import TransactionManagementError

from ..core.statements import may_have_written
from ..db.broken_transactions import ErrorWatch, is_broken


class WriteWatch(ErrorWatch):
    """Also sees whether a view has written rows that its own savepoints have not rolled back.

    Attributes:
        unnoticed_error: An error that was caught inside a nested block, whose writes were then rolled back
            without an exception.
    """

    def __init__(self, alias: str) -> None:
        super().__init__(alias)
        self.unnoticed_error: Exception | None = None
        self._write_count = 0
        self._write_counts_by_savepoint: dict[str, int] = {}
        # Django keeps the exception of the last failed write, even after its rollback.
        self._handled_failure = self.connection.rollback_exc

    def __call__(self, execute: Callable[..., Any], sql: Any, *arguments: Any) -> Any:
        result = super().__call__(execute, sql, *arguments)
        statement = self._read_text(sql).lstrip().upper()
        name = statement.rpartition(" ")[2]
        if statement.startswith("SAVEPOINT"):
            self._write_counts_by_savepoint[name] = self._write_count
        elif statement.startswith("ROLLBACK TO"):
            earlier_count = self._write_counts_by_savepoint.get(name, self._write_count)
            if earlier_count < self._write_count and sys.exception() is None:
                self.unnoticed_error = self.unnoticed_error or self.error
            self._write_count = earlier_count
            self._handled_failure = self.connection.rollback_exc
            self.error = None
        else:
            cursor = arguments[-1]["cursor"]
            # With RETURNING, SQLite counts the rows only when they are fetched.
            is_counted = self.connection.vendor != "sqlite" or cursor.description is None
            self._write_count += may_have_written(statement, cursor.rowcount if is_counted else None)
        return result

    def _read_text(self, sql: Any) -> str:
        """Return the text of a statement, which can also be composed with `psycopg.sql`."""
        return str(sql.as_string(self.connection.connection) if hasattr(sql, "as_string") else sql)

    def reject_lost_writes(self) -> None:
        """Raise an exception if an error that the view has caught will roll back its writes."""
        failure = self.connection.rollback_exc
        cause = self.error or (None if failure is self._handled_failure else failure)
        if cause is not None and self._write_count and is_broken(self.connection):
            raise TransactionManagementError(
                "The view or a signal receiver caught a database error, so the view's writes were rolled "
                "back. @webhook runs a view in one transaction. To keep those rows, give the failing query "
                "its own transaction.atomic() block, and catch the error outside it."
            ) from cause
