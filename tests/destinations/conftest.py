"""Fixtures for all destination tests."""

import threading
from collections.abc import Iterator
from typing import Any

import pytest

from tests.support.brokers.reading import until
from tests.support.interruptions import ignore_interruptions
from webhooks_app.destinations.broker import Connections
from webhooks_app.destinations.kafka_errors import CLIENT_ID

__all__ = ["ignore_interruptions"]


@pytest.fixture(autouse=True)
def close_pooled_connections(monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    """Close the pools that a test has used, and wait for the threads of its Kafka clients to exit."""
    before, pools, give_back = set(threading.enumerate()), set[Connections[Any]](), Connections.give_back

    def record_pool(pool: Connections[Any], *arguments: Any) -> None:
        pools.add(pool)
        give_back(pool, *arguments)

    monkeypatch.setattr(Connections, "give_back", record_pool)
    yield
    for pool in pools:
        pool.close()
    until(lambda: not any(CLIENT_ID in each.name for each in set(threading.enumerate()) - before))
