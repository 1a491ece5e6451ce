"""Control the queries of a serializer that reads a table to build its fields."""

from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from typing import NoReturn

from django.core.exceptions import ObjectDoesNotExist
from django.db import Error, connections, transaction


class QueryAttempted(BaseException):
    """A block needs the database. A serializer's `except Exception` does not catch this."""


@contextmanager
def interrupt_queries() -> Iterator[None]:
    """Raise QueryAttempted at this thread's first query. Unlike `execute_wrapper()`, do not connect first."""

    def interrupt() -> NoReturn:
        raise QueryAttempted

    with ExitStack() as stack:
        for connection in connections.all():
            vars(connection)["ensure_connection"] = interrupt
            stack.callback(vars(connection).pop, "ensure_connection", None)
        yield


@contextmanager
def protect_transactions() -> Iterator[None]:
    """Keep the caller's transactions usable if a query fails."""
    with ExitStack() as stack:
        for connection in connections.all(initialized_only=True):
            if connection.in_atomic_block:
                stack.enter_context(transaction.atomic(using=connection.alias))
        yield


def is_database_error(error: BaseException) -> bool:
    """Return whether an error or its cause is a failed query or a missing row, as before `migrate`."""
    return any(isinstance(cause, Error | ObjectDoesNotExist) for cause in (error, error.__cause__))
