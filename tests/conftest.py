"""Suite-wide rules: use only loopback, leak no threads, and run `pg` tests on PostgreSQL."""

import os
import threading
import time
from collections.abc import Callable, Iterator
from importlib import import_module
from typing import Any

import pytest
from django.db import connections
from django.urls import get_resolver

from tests.support.plugins import network
from webhooks_app.runtime.imports import resolve_lazy_imports

pytest_plugins = [
    "tests.support.plugins.table_bloat",
    "tests.support.plugins.permissions",
    "tests.support.plugins.distribution",
    "tests.support.plugins.servers",
    "tests.support.plugins.node_verifier",
    "tests.support.plugins.process_state",
    "tests.support.plugins.properties",
    "tests.support.plugins.repeatable",
    "tests.support.plugins.tiers",
    "tests.support.plugins.frozen_clock",
    "tests.support.plugins.reports",
]
network.install()
# Enable pytest's detailed assertion messages in shared test code.
pytest.register_assert_rewrite(
    "tests.api.listing",
    "tests.conformance.format_checks",
    "tests.support.brokers.conformance",
    "tests.support.ops.scraping",
    "tests.support.brokers.reading",
)


# The fixtures that give a test database access.
DATABASE = {"db", "transactional_db", "postgres_url", "live_server"}


@pytest.hookimpl(tryfirst=True)
def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    """Mark tests without a database `once`; skip tests marked `pg` on SQLite."""
    for item in items:
        if not item.get_closest_marker("django_db") and not DATABASE & set(item.fixturenames):
            item.add_marker(pytest.mark.once)
    if os.environ.get("TEST_DATABASE_URL", "").startswith("postgres"):
        return
    skip = pytest.mark.skip(reason="needs PostgreSQL: python -m scripts.test PATH, or TEST_DATABASE_URL")
    for item in items:
        if item.get_closest_marker("pg"):
            item.add_marker(skip)


@pytest.fixture
def configure(settings: Any) -> Callable[..., None]:
    """Change values of the WEBHOOKS setting for this test."""

    def change(**values: Any) -> None:
        settings.WEBHOOKS = {**settings.WEBHOOKS, **values}

    return change


@pytest.fixture(autouse=True)
def celery_default_app() -> object:
    """Make the suite's Celery app the current one. Importing `project` or `bench` creates another app."""
    from tests.celeryapp import app

    app.set_current()
    app.set_default()
    # A task keeps the settings with which it was bound, so this must precede a test that overrides one.
    app.finalize()
    return app


@pytest.fixture(scope="session", autouse=True)
def loaded_urlconf() -> object:
    """Import the URLconf and the middleware before a test hides the auth app with `available_apps`."""
    import_module("django.contrib.auth.middleware")
    return get_resolver().url_patterns


@pytest.fixture(scope="session", autouse=True)
def resolved_imports(loaded_urlconf: object) -> None:
    """Resolve the lazy imports, because one that a test resolved could keep that test's mock."""
    resolve_lazy_imports()


@pytest.fixture(scope="session")
def django_db_setup(
    django_db_setup: None, django_db_blocker: Any, request: pytest.FixtureRequest
) -> Iterator[None]:
    """Close connections that test threads left open, because PostgreSQL cannot drop a database in use."""
    request.getfixturevalue("kept_permissions")  # It must start after the databases are created.
    yield
    connections.close_all()
    for connection in connections.all():
        if connection.vendor == "postgresql":
            with django_db_blocker.unblock(), connection.cursor() as cursor:
                cursor.execute(
                    """SELECT pg_terminate_backend(pid) FROM pg_stat_activity
                    WHERE datname = current_database() AND pid <> pg_backend_pid()"""
                )
            connection.close()


@pytest.fixture(autouse=True)
def loopback_only() -> Iterator[list[str]]:
    """Fail a test that attempts an external connection. A test that expects one clears the yielded list."""
    network.attempts.clear()
    yield network.attempts
    assert not network.attempts, f"the test tried to leave loopback: {network.attempts}"


@pytest.fixture(autouse=True)
def no_thread_left() -> Iterator[None]:
    """Fail a test that leaves a thread or worker running, because it could interfere with the next test."""
    before = set(threading.enumerate())
    yield
    deadline = time.monotonic() + 2
    while _new_threads(before) and time.monotonic() < deadline:
        time.sleep(0.01)
    assert not _new_threads(before), f"threads left: {_new_threads(before)}"


def _new_threads(before: set[threading.Thread]) -> list[str]:
    return [
        each.name
        for each in threading.enumerate()
        if each not in before and (not each.daemon or each.name == "webhooks-worker")
    ]
