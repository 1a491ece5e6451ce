"""A long-running worker does not accumulate memory, even with DEBUG enabled."""

from collections.abc import Callable
from typing import Any

import pytest
from django.db.backends.signals import connection_created

from tests.conformance.consumer import Consumer
from tests.conformance.driving import emit_event
from tests.support.net.servers import reply
from tests.support.pipeline.driving import committed
from tests.support.pipeline.fixtures import until, worker
from webhooks_app.models import Attempt, Endpoint

__all__ = ["until", "worker"]


@committed
@pytest.mark.parametrize("debug", [False, True])
def test_worker_clears_query_log(
    endpoint: Endpoint,
    consumer: Consumer,
    worker: Any,
    until: Callable[..., None],
    settings: Any,
    debug: bool,
):
    """With DEBUG, Django keeps the last 9,000 queries, and one can contain half a megabyte of responses."""
    settings.DEBUG = debug
    consumer.always = reply("500 Oops", b"x" * 4096)
    connections: list[Any] = []

    def keep(connection: Any, **_: Any) -> None:
        connections.append(connection)

    connection_created.connect(keep)
    try:
        worker()
        for _ in range(3):
            emit_event()
        until(lambda: Attempt.objects.count() == 3)
    finally:
        connection_created.disconnect(keep)
    assert connections
    until(lambda: not any(each.queries_log for each in connections))
