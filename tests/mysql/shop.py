"""Helpers for the MySQL outbox."""

import json
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from typing import Any

import pytest
from django.db import connections, transaction

from tests.support.timeouts import TIMEOUT_SECONDS
from webhooks_app.models import OutboxEntry

SHOP = "shop"
# Look-alikes under MySQL's default collations.
SIMILAR = ["acme", "ACME", "acmé", "acme ", "acme😀", "acme😁"]

committed = pytest.mark.django_db(
    transaction=True, available_apps=["webhooks_app", "tests.testapp"], databases="__all__"
)
entries = OutboxEntry.objects.using(SHOP)


def atomic() -> transaction.Atomic:
    return transaction.atomic(using=SHOP)


def execute(statement: str, *params: Any) -> list[Any]:
    with connections[SHOP].cursor() as cursor:
        cursor.execute(statement, params)
        return list(cursor.fetchall())


def sent(receiver: Any, endpoint: Any) -> list[dict[str, Any]]:
    """Return the envelopes that an endpoint has received."""
    return [json.loads(request.body) for request in receiver.to(endpoint)]


@contextmanager
def other_transaction() -> Iterator[Callable[..., Any]]:
    """Yield a function that calls its argument in a second transaction, which commits after the block."""
    block = atomic()
    with ThreadPoolExecutor(1) as thread:

        def call(function: Callable[..., Any], *args: Any, **kwargs: Any) -> Any:
            return thread.submit(function, *args, **kwargs).result(TIMEOUT_SECONDS)

        call(block.__enter__)
        try:
            yield call
        finally:
            call(block.__exit__, None, None, None)
            call(connections.close_all)
