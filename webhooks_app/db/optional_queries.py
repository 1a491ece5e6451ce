"""Do without an administrative function or view that the server rejects, as some hosted servers do."""

import logging
import math
from collections.abc import Sequence
from contextlib import nullcontext
from typing import Any, Final

from django.db import DatabaseError, transaction

from ..runtime.cache import ExpiringCache
from .drivers import sqlstate

logger = logging.getLogger("webhooks_app.pipeline")

# In this order: not supported, permission denied, no such function, not available in the server's state, an
# exception in a provider's replacement, and the code of an error for which none was chosen.
_REJECTION_STATES: Final = frozenset({"0A000", "42501", "42883", "55000", "P0001", "XX000"})

_logged: ExpiringCache[tuple[str, str], bool] = ExpiringCache(max_entries=1_000)


def is_rejection(error: Exception) -> bool:
    """Return whether the server is working, but does not allow a statement."""
    return sqlstate(error) in _REJECTION_STATES


def log_rejection(alias: str, purpose: str, error: Exception) -> None:
    """Log that a query was rejected, once in each process. `purpose` completes "the query to"."""
    if _logged.add((alias, purpose), True, math.inf):
        message = "Database %s rejects the query to %s (%s). The app continues without it."
        logger.warning(message, alias, purpose, str(error).partition("\n")[0])


def fetch_optional_value(connection: Any, sql: str, params: Sequence[object] = (), *, purpose: str) -> Any:
    """Return a query's only value, or None if the server rejects it. An open transaction stays usable."""
    savepoint = transaction.atomic(using=connection.alias) if connection.in_atomic_block else nullcontext()
    try:
        with savepoint, connection.cursor() as cursor:
            cursor.execute(sql, params)
            return cursor.fetchone()[0]
    except DatabaseError as error:
        if not is_rejection(error):
            raise
        log_rejection(connection.alias, purpose, error)
        return None


def is_direct(connection: Any) -> bool:
    """Return whether a connection is known to bypass poolers, which report their own process IDs."""
    server_pid = fetch_optional_value(connection, "SELECT pg_backend_pid()", purpose="detect a pooler")
    return bool(server_pid == connection.connection.info.backend_pid)
