"""Report a changed row that gets no event, because the database hides it when the event is written."""

import logging
from typing import Any, Final

from django.db import connections
from django.db.models import Model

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

# The primary keys that the transaction has logged for each model.
_logged_keys: TransactionHistory[Any] = TransactionHistory()
# Whether the database can hide each model's rows. A transaction asks once, however many rows are missing.
_hiding_models: TransactionHistory[bool] = TransactionHistory()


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
        "the search path hides it, use one transaction for each tenant, and keep the tenant's parameters "
        "until that transaction has ended.%s",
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
