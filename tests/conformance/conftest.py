"""Fixtures that run the whole app against a real TLS receiver with a simulated clock."""

from collections.abc import Callable, Iterator
from datetime import datetime, timedelta
from itertools import count
from typing import Any

import pytest

from tests.conformance.consumer import HOST, Consumer
from tests.conformance.driving import SECRET, emit_event
from tests.conformance.simulation import Simulation
from tests.support.actions.builders import make_endpoint
from tests.support.interruptions import ignore_interruptions
from tests.support.net.servers import Authority, Server
from tests.support.pipeline.fixtures import Clock
from webhooks_app.db import transactions as path_clock
from webhooks_app.destinations import https
from webhooks_app.models import Endpoint
from webhooks_app.pipeline.work import Lease

__all__ = ["ignore_interruptions"]


class Still(Clock):
    """A clock that moves only when advanced, so that machine load does not affect schedules."""

    def __init__(self) -> None:
        super().__init__()
        self._start: datetime | None = None

    def __call__(self, timestamp: datetime) -> datetime:
        self._start = self._start or timestamp
        return self._start + self.ahead


@pytest.fixture
def clock(monkeypatch: pytest.MonkeyPatch) -> Clock:
    """Control the delivery pipeline's clock."""
    moved = Still()
    monkeypatch.setattr(path_clock, "translate", moved)
    # A lease adds the real time since its start. Add a microsecond per reading instead, to keep the order.
    readings = count(1)
    monkeypatch.setattr(
        Lease, "now", lambda lease, _: lease.claimed_at + timedelta(microseconds=next(readings))
    )
    monkeypatch.setattr(Lease, "seconds", lambda lease, monotonic: lease.now(monotonic).timestamp())
    return moved


@pytest.fixture(scope="session")
def authority(tmp_path_factory: pytest.TempPathFactory) -> Authority:
    """The certificate authority that the app trusts."""
    return Authority(tmp_path_factory.mktemp("ca"))


@pytest.fixture(scope="session")
def certificate(authority: Authority) -> Any:
    """The consumer's TLS context."""
    return authority.context(HOST)


@pytest.fixture
def consumer(certificate: Any) -> Iterator[Consumer]:
    """A receiver that responds with 200 by default."""
    instance = Consumer(Server, certificate)
    yield instance
    instance.server.close()


@pytest.fixture(autouse=True)
def product(configure: Any, authority: Authority, consumer: Consumer) -> Iterator[Callable[..., None]]:
    """Run the pipeline inline in the test's thread. Call the result to override more settings."""
    configure(
        QUEUE="inline",
        ALLOW_NETWORKS=["127.0.0.0/8"],
        STATIC_HOSTS={"*.customer.com": ["127.0.0.1"]},
        EXTRA_PORTS=[consumer.server.port],
        CA_BUNDLE=str(authority.bundle),
        # Test the policies in isolation, because most of these receivers fail repeatedly from the start.
        UNPROVEN_RATE_LIMIT=None,
    )
    yield configure
    https.transport().close()


@pytest.fixture
def endpoint(db: None, product: Any, consumer: Consumer) -> Endpoint:
    """An endpoint of the tenant acme that subscribes to all events."""
    return make_endpoint(url=consumer.url, secret=SECRET)


@pytest.fixture
def emit(django_capture_on_commit_callbacks: Any) -> Callable[..., str]:
    """Return a function that commits an event, runs the pipeline and returns the event's ID."""

    def commit(data: Any = None, **values: Any) -> str:
        with django_capture_on_commit_callbacks(execute=True):
            return emit_event(data, **values)

    return commit


@pytest.fixture
def simulation(
    db: None, product: Any, consumer: Consumer, clock: Clock, django_capture_on_commit_callbacks: Any
) -> Simulation:
    """Return a driver that steps through a policy with the simulated clock."""
    return Simulation(consumer, clock, django_capture_on_commit_callbacks)
