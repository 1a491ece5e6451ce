"""Differences between psycopg 3 and psycopg2."""

from typing import Any

from .mysql.errors import STATE_BY_NUMBER, get_error_number


def is_psycopg3(connection: Any) -> bool:
    """Return whether a Django connection uses psycopg 3."""
    return bool(connection.Database.__name__ == "psycopg")


def sqlstate(error: BaseException) -> str | None:
    """Return the SQLSTATE code behind one of Django's database errors.

    The result is None if PostgreSQL sent no code, and "" if the error did not come from PostgreSQL. A
    MySQL error that the app handles gets the code of the equivalent PostgreSQL error.
    """
    if (number := get_error_number(error)) is not None:
        return STATE_BY_NUMBER.get(number, "")
    cause = error.__cause__
    return getattr(cause, "sqlstate", getattr(cause, "pgcode", ""))


def fetch_last_row(connection: Any, statements: str) -> Any:
    """Send statements to PostgreSQL in a single round trip, and return the first row of the last one."""
    with connection.cursor() as cursor:
        if not is_psycopg3(connection):
            cursor.execute(statements)
            return cursor.fetchone()
        driver = connection.connection
        threshold = driver.prepare_threshold
        driver.prepare_threshold = None  # A prepared statement cannot contain several.
        try:
            cursor.execute(statements)
        finally:
            driver.prepare_threshold = threshold
        while cursor.nextset():
            pass
        return cursor.fetchone()


def execute_directly(connection: Any, statements: str) -> None:
    """Send one or more statements to PostgreSQL in a single round trip, without preparing them."""
    with connection.wrap_database_errors:
        if is_psycopg3(connection):
            connection.connection.execute(statements, prepare=False)
        else:
            with connection.connection.cursor() as cursor:
                cursor.execute(statements)
