"""Fixtures for real servers. Shared ones come from `scripts.test`; a test may also have its own.

Shared for the run (never kill these): `postgres_url`, `redis_url`.
Private to one test, to kill, freeze and restart: `own_postgres`, `own_redis`, `own_rabbitmq`.
"""

import os
from collections.abc import Callable, Iterator

import pytest

from scripts.servers.kafka import OptionalServerError
from scripts.services import PACKAGES, Postgres, RabbitMQ, Redis, Server, ServerError, missing


def requires(package: str) -> pytest.MarkDecorator:
    """Mark a test that starts its own server. It is skipped if that Debian package is not installed."""
    return pytest.mark.requires(package)


def pytest_configure(config: pytest.Config) -> None:
    """Register the marker."""
    config.addinivalue_line("markers", "requires(package): starts a server from this Debian package")


def pytest_itemcollected(item: pytest.Item) -> None:
    """Skip a test whose server is not installed."""
    for marker in list(item.iter_markers("requires")):
        [package] = marker.args
        reason = f"not run: {PACKAGES[package]} is not installed (package {package})"
        item.add_marker(pytest.mark.skipif(package in missing(), reason=reason))


def private(make: Callable[[], Server]) -> Iterator[Server]:
    """Start a server and stop it afterward. Skip the tests if it is not installed."""
    try:
        server = make()
    except OptionalServerError as error:
        pytest.skip(f"not run, optional: {error}")
    except ServerError as error:
        pytest.skip(f"not run: {error}")
    with server:
        yield server


def _shared(variable: str, make: Callable[[], Server]) -> Iterator[str]:
    url = os.environ.get(variable, "")
    if url and not url.startswith("sqlite"):
        yield url
        return
    for server in private(make):
        yield server.url


@pytest.fixture(scope="session")
def postgres_url() -> Iterator[str]:
    """The shared PostgreSQL server. Tests must create their own databases in it."""
    yield from _shared("TEST_DATABASE_URL", lambda: Postgres(durable=False))


@pytest.fixture(scope="session")
def redis_url() -> Iterator[str]:
    """The shared Redis server."""
    yield from _shared("TEST_REDIS_URL", Redis)


@pytest.fixture
def own_postgres() -> Iterator[Server]:
    """A durable PostgreSQL for one test."""
    yield from private(Postgres)


@pytest.fixture
def own_redis() -> Iterator[Server]:
    """A Redis without persistence for one test."""
    yield from private(Redis)


@pytest.fixture
def own_rabbitmq() -> Iterator[Server]:
    """A RabbitMQ for one test; takes 5 to 8 s to start."""
    yield from private(RabbitMQ)
