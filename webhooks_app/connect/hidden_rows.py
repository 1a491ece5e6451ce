"""Keep the events of rows that the database shows only in some states of a session, as with row security.

Waiting events are written before a statement that can change that state. A row that is hidden anyway is
logged.
"""

import logging
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import cached_property
from typing import Any, Final

from django.db import connections
from django.db.models import Model

from ..core.statements import may_change_session
from ..db.broken_transactions import is_broken
from ..db.schemas import get_active_tenant
from .bindings import registry
from .history import TransactionHistory
from .relations import get_concrete_model

logger = logging.getLogger("webhooks_app.pipeline")

MAX_LOGGED_ROWS: Final = 10
# A session's state can hide rows through a policy, a view, or a table of the same name in another schema.
_FIND_HIDING_TABLE: Final = """
    SELECT 1
    FROM pg_class AS own
    JOIN pg_class AS namesake ON namesake.relname = own.relname
    WHERE own.oid = to_regclass(%s)
        AND (row_security_active(own.oid) OR own.relkind = 'v' OR namesake.oid <> own.oid)
    LIMIT 1
"""
# A serializer can read any table, so any policy counts.
_FIND_POLICY_OR_VIEW: Final = """
    SELECT 1
    WHERE EXISTS (SELECT 1 FROM pg_policy)
        OR EXISTS (
            SELECT 1
            FROM unnest(%s::text[]) AS name
            JOIN pg_class ON pg_class.oid = to_regclass(name)
            WHERE relkind = 'v'
        )
"""

# The primary keys that the transaction has logged for each model.
_logged_keys: TransactionHistory[Any] = TransactionHistory()
# Whether the database can hide each model's rows. A transaction asks once, however many rows are missing.
_hiding_models: TransactionHistory[bool] = TransactionHistory()


class SessionWatch:
    """An execute wrapper that calls `flush` before each statement that can hide rows from the session."""

    def __init__(self, using: str, flush: Callable[[], None]) -> None:
        self._using = using
        self._flush = flush
        self._is_paused = False

    def start(self) -> None:
        connection: Any = connections[self._using]
        if connection.vendor == "postgresql":
            # `execute_wrapper()` removes the last wrapper, so its block need not be nested with this one.
            connection.execute_wrappers.insert(0, self)

    def stop(self) -> None:
        wrappers: list[Any] = connections[self._using].execute_wrappers
        if self in wrappers:
            wrappers.remove(self)

    @contextmanager
    def paused(self) -> Iterator[None]:
        """Ignore the statements of a block."""
        was_paused = self._is_paused
        self._is_paused = True
        try:
            yield
        finally:
            self._is_paused = was_paused

    def __call__(self, execute: Callable[..., Any], sql: Any, *arguments: Any) -> Any:
        if not self._is_paused and self._can_hide_rows(str(sql)):
            self._flush()
        return execute(sql, *arguments)

    def _can_hide_rows(self, sql: str) -> bool:
        if not may_change_session(sql) or "webhooks_app_" in sql or is_broken(connections[self._using]):
            return False
        if "search_path" in sql.lower():
            # The schema of django-tenants is kept with each row.
            return get_active_tenant(self._using) is None
        return self._depends_on_session

    @cached_property
    def _depends_on_session(self) -> bool:
        connection = connections[self._using]
        tables = [connection.ops.quote_name(model._meta.db_table) for model in registry]
        with self.paused(), connection.cursor() as cursor:
            cursor.execute(_FIND_POLICY_OR_VIEW, [tables])
            return cursor.fetchone() is not None


def report_missing_row(model: type[Model], pk: Any, using: str) -> None:
    """Log a row that Django has not deleted, and that cannot be read.

    If the database cannot hide the row, it was removed without signals, for example by SQL or `DB_CASCADE`.
    """
    logged_keys = list(_logged_keys.newest_first(using, model))
    if pk in logged_keys or len(logged_keys) >= MAX_LOGGED_ROWS or not _can_hide_rows(model, using):
        return
    _logged_keys.add(using, model, pk)
    is_last = len(logged_keys) + 1 == MAX_LOGGED_ROWS
    logger.warning(
        "The change of %s %r has no event, because the row could not be read. If a row security policy or "
        "the search path hides it, change the tenant only with cursor.execute() on Django's connection.%s",
        model._meta.label,
        pk,
        " Further rows of this model and transaction are not logged." if is_last else "",
    )


def _can_hide_rows(model: type[Model], using: str) -> bool:
    can_hide = next(_hiding_models.newest_first(using, model), None)
    if can_hide is None:
        can_hide = _has_hiding_table(model, using)
        _hiding_models.add(using, model, can_hide)
    return can_hide


def _has_hiding_table(model: type[Model], using: str) -> bool:
    connection = connections[using]
    if connection.vendor != "postgresql":
        return False
    concrete_model = get_concrete_model(model)
    with connection.cursor() as cursor:
        for table_model in (concrete_model, *concrete_model._meta.get_parent_list()):
            cursor.execute(_FIND_HIDING_TABLE, [connection.ops.quote_name(table_model._meta.db_table)])
            if cursor.fetchone():
                return True
    return False
