"""Let PostgreSQL end a transaction whose client has died or frozen, and so release its locks.

`idle_in_transaction_session_timeout` applies while the server waits for a statement. If a response does not
fit into the socket's buffer, the server waits for the client to read it instead. Only `tcp_user_timeout` ends
that wait: `statement_timeout` does not interrupt it.
"""

import logging
from collections.abc import Iterator
from contextlib import contextmanager

from django.db import DatabaseError, connections, transaction
from django.db.backends.base.base import BaseDatabaseWrapper

from .dialect import postgresql
from .drivers import execute_directly, sqlstate

logger = logging.getLogger("webhooks_app.pipeline")

TCP_TIMEOUT_SETTING = "tcp_user_timeout"
# These SQLSTATE classes say nothing about the setting: connection exceptions, insufficient resources, and
# operator intervention.
_TEMPORARY_STATE_CLASSES = ("08", "53", "57")

# Whether the setting has an effect, by alias, host and port. Asking on each new connection would add a round
# trip to web requests.
_tcp_timeout_support: dict[tuple[str, str, str], bool] = {}


@contextmanager
def atomic_with_client_timeouts(alias: str) -> Iterator[None]:
    """Run an atomic block whose locks are released if this process dies or freezes.

    Unlike `run_transaction()`, this neither limits nor retries statements. Inside a transaction of the
    caller, it changes no settings.
    """
    connection = connections[alias]
    settings: dict[str, str] = {}
    if connection.vendor == "postgresql" and connection.get_autocommit():
        settings["idle_in_transaction_session_timeout"] = postgresql.IDLE_TRANSACTION_TIMEOUT
        settings |= get_tcp_settings(connection)
    with transaction.atomic(using=alias):
        if settings:
            execute_directly(connection, postgresql.format_local_settings(settings))
        yield


def get_tcp_settings(connection: BaseDatabaseWrapper) -> dict[str, str]:
    """Return the setting that limits the server's wait to send a response, if the server supports it.

    The connection to PostgreSQL must be open and outside a transaction.
    """
    server = (connection.alias, connection.settings_dict["HOST"], connection.settings_dict["PORT"])
    if server not in _tcp_timeout_support:
        _tcp_timeout_support[server] = _try_tcp_timeout(connection)
    return {TCP_TIMEOUT_SETTING: postgresql.IDLE_TRANSACTION_TIMEOUT} if _tcp_timeout_support[server] else {}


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
