"""Return connections to Django's pool while a request waits for another server.

A few slow receivers could otherwise hold the whole pool, and block the project's other requests.
"""

from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Any, Final

from django.db import connections

from .optional_queries import fetch_optional_value

_is_waiting: ContextVar[bool] = ContextVar("webhooks_is_waiting", default=False)

# The excluded parameters are those that Django and PgBouncer set on every connection, and those that
# SET TRANSACTION leaves marked. PostgreSQL does not list custom parameters, such as `app.tenant`, so a row
# security policy counts as a sign that the project sets one.
_DETECT_SESSION_STATE: Final = """
    SELECT current_user <> COALESCE(%s, session_user)
        OR EXISTS (SELECT FROM pg_cursors WHERE is_holdable)
        OR EXISTS (SELECT FROM pg_locks WHERE locktype = 'advisory' AND pid = pg_backend_pid())
        OR pg_my_temp_schema() <> 0
        OR EXISTS (SELECT FROM pg_policy)
        OR EXISTS (
            SELECT
            FROM pg_settings
            WHERE source = 'session'
                AND name NOT IN (
                    'TimeZone',
                    'application_name',
                    'client_encoding',
                    'transaction_isolation',
                    'transaction_read_only',
                    'transaction_deferrable'
                )
        )
"""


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
    """Return whether the connection has a transaction or session state.

    The request would lose that state, and the next user of the connection would inherit it.
    """
    if connection.in_atomic_block or not connection.get_autocommit():
        return True
    if connection.vendor != "postgresql":
        return False
    role = connection.settings_dict["OPTIONS"].get("assume_role")
    has_state = fetch_optional_value(
        connection, _DETECT_SESSION_STATE, [role], purpose="return pooled connections early"
    )
    return has_state is not False
