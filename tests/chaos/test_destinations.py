"""A customer's broker is frozen and killed while a worker sends to it: nothing is lost, and order is kept."""

import json
from collections.abc import Callable, Iterator
from typing import Any

import pytest
from django.db import transaction

from scripts.servers.processes import wait_until
from scripts.services import Server
from tests.support.actions.builders import tenant
from tests.support.brokers.conformance import Conformance
from tests.support.brokers.nats import NatsCase
from tests.support.brokers.rabbitmq import RabbitMQCase
from tests.support.brokers.redis_streams import RedisStreamsCase
from tests.support.pipeline.fixtures import worker
from tests.support.plugins.servers import private
from webhooks_app import emit
from webhooks_app.actions.endpoints.register import register_endpoint
from webhooks_app.models import Attempt
from webhooks_app.worker.loop import Worker

__all__ = ["worker"]

EVENTS, OWNERS = 3_000, 40
CASES = [NatsCase(), RabbitMQCase(), RedisStreamsCase()]


@pytest.fixture
def server(case: Conformance) -> Iterator[Server]:
    yield from private(case.start)


def until(status: str, count: int) -> None:
    """Wait for a number of attempts with the given result."""
    assert wait_until(lambda: Attempt.objects.filter(status=status).count() >= count, seconds=90)


@pytest.mark.django_db(transaction=True)
@pytest.mark.parametrize(("ordering", "transport"), [("none", "requests"), ("subject", "auto")])
@pytest.mark.parametrize("case", CASES, ids=lambda case: case.kind)
def test_destination_is_frozen_and_killed_during_delivery(
    case: Conformance,
    server: Server,
    worker: Callable[[], Worker],
    settings: Any,
    *,
    ordering: str,
    transport: str,
):
    chosen = {"DEV_RECEIVERS": True, "DESTINATIONS": [case.kind], "TRANSPORT": transport}
    settings.WEBHOOKS = {**settings.WEBHOOKS, **chosen}
    login = case.login()
    register_endpoint(
        tenant(),
        {
            "url": case.make(server, "orders"),
            "events": ["*"],
            "ordering": ordering,
            "authentication": {"login": {"username": login.username, "password": login.password}},
            "policy_overrides": {"waits": [3] * 20, "total_timeout": 2, "connect_timeout": 2},
        },
    )
    with transaction.atomic():
        for number in range(EVENTS):
            emit("order.paid", {"n": number}, tenant="acme", owner=("order", str(number % OWNERS)))
    worker().wake()
    until("succeeded", EVENTS // 10)
    with server.frozen():
        until("failed", 1)
    until("succeeded", EVENTS // 2)
    server.kill()
    until("failed", Attempt.objects.filter(status="failed").count() + 1)
    server.start()
    case.make(server, "orders")
    until("succeeded", EVENTS)
    arrived = dict.fromkeys(json.loads(each.body)["data"]["n"] for each in case.read(server, "orders"))
    assert sorted(arrived) == list(range(EVENTS))
    for owner in range(OWNERS if ordering == "subject" else 0):
        assert [each for each in arrived if each % OWNERS == owner] == list(range(owner, EVENTS, OWNERS))
