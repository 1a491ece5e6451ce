"""Protect the app's transactions from the queries of a project's callbacks."""

import logging
from collections.abc import Iterator
from contextlib import contextmanager

from django.db import connections, transaction

from ..runtime.logs import LogLimiter

logger = logging.getLogger("webhooks_app.pipeline")
_warnings = LogLimiter(seconds=60)


@contextmanager
def savepoint_if_atomic(alias: str) -> Iterator[None]:
    """Run a block in which a failed query does not abort the open transaction, if there is one.

    If a callback catches a failed write, its result is still used, because deliveries depend on it.
    """
    if not connections[alias].in_atomic_block:
        yield
        return
    with transaction.atomic(using=alias):
        yield
        if transaction.get_rollback(using=alias) and _warnings.allow(alias):
            logger.warning(
                "A callback, such as a payload converter or the TENANCY class, caught a database error, so "
                "its writes were rolled back. Give the query its own transaction.atomic() block."
            )
