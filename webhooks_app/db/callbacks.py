"""Protect the app's transactions from the queries of a project's callbacks."""

from contextlib import AbstractContextManager, nullcontext

from django.db import connections, transaction


def savepoint_if_atomic(alias: str) -> AbstractContextManager[None]:
    """Return a block in which a failed query does not abort the open transaction, if there is one."""
    return transaction.atomic(using=alias) if connections[alias].in_atomic_block else nullcontext()
