"""Differences between psycopg 3, psycopg 3 with a connection pool, and psycopg2."""

from typing import Any

from django.db import connections


def is_psycopg3(connection: Any) -> bool:
    """Return whether a Django connection uses psycopg 3."""
    return bool(connection.Database.__name__ == "psycopg")


def sqlstate(error: BaseException) -> str | None:
    """Return the SQLSTATE code behind one of Django's database errors.

    The result is None if PostgreSQL sent no code, and "" if the error did not come from PostgreSQL.
    """
    cause = error.__cause__
    return getattr(cause, "sqlstate", getattr(cause, "pgcode", ""))


def execute_directly(connection: Any, statements: str) -> None:
    """Send one or more statements to PostgreSQL in a single round trip, without preparing them."""
    with connection.wrap_database_errors:
        if is_psycopg3(connection):
            connection.connection.execute(statements, prepare=False)
        else:
            with connection.connection.cursor() as cursor:
                cursor.execute(statements)


def bypass_pools() -> None:
    """Make the calling thread connect without psycopg's pool. Call this when a background thread starts.

    Celery's prefork workers close the pools before and after every task, but the app's threads keep running
    and need their connections. A long-lived thread would also occupy a pooled connection permanently.
    """
    for alias, settings in connections.settings.items():
        if settings["OPTIONS"].get("pool") and not connections[alias].in_atomic_block:
            pooled = connections[alias]
            pooled.close()
            options = {name: value for name, value in settings["OPTIONS"].items() if name != "pool"}
            connections[alias] = type(pooled)({**pooled.settings_dict, "OPTIONS": options}, alias)
