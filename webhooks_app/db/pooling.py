"""Return connections to Django's pool while a request waits for another server.

A few slow receivers could otherwise hold the whole pool, and block the project's other requests.
"""

from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Any

from django.db import connections

_is_waiting: ContextVar[bool] = ContextVar("webhooks_is_waiting", default=False)


@contextmanager
def wait_without_connections() -> Iterator[None]:
    """Return the pooled connections now, and again at each `release_connections()` in the block."""
    token = _is_waiting.set(True)
    try:
        release_connections()
        yield
    finally:
        _is_waiting.reset(token)


def release_connections() -> None:
    """Inside `wait_without_connections()`, return the idle pooled connections. The next query gets one."""
    if _is_waiting.get():
        for connection in connections.all(initialized_only=True):
            if _is_pooled(connection) and not _is_in_use(connection):
                connection.close()


def _is_pooled(connection: Any) -> bool:
    return connection.connection is not None and getattr(connection, "pool", None) is not None


def _is_in_use(connection: Any) -> bool:
    """Return whether the caller is in a transaction, or is reading a QuerySet with `iterator()`."""
    if connection.in_atomic_block or not connection.get_autocommit():
        return True
    if connection.vendor != "postgresql":
        return False
    with connection.cursor() as cursor:
        cursor.execute("SELECT 1 FROM pg_cursors WHERE is_holdable")
        return cursor.fetchone() is not None
