"""The lowest version of every dependency, with a lagging replica, namespaces and a custom admin site."""

from contextlib import ExitStack
from pathlib import Path

import psycopg
import pytest
from openapi_spec_validator import validate

from scripts.services import Redis
from tests.support.databases import made

from .clients import Client
from .host import (
    ALL_EXTRAS,
    CELERY,
    WSGI,
    Host,
    lowest_versions,
    started,
    tables,
)
from .scenarios import API, CeleryAndSchemaScenarios

pytestmark = [pytest.mark.hosts, pytest.mark.once]


@pytest.fixture(scope="module")
def host(wheel: Path, postgres_url: str, stack: ExitStack) -> Host:
    primary, replica, analytics = (stack.enter_context(made(postgres_url)) for _ in range(3))
    host = Host(
        "oldest",
        stack,
        DATABASE_URL=primary,
        REPLICA_URL=primary,
        ANALYTICS_URL=analytics,
        BROKER_URL=stack.enter_context(started(Redis)).url,
    )
    host.install(wheel, "gunicorn", extras=ALL_EXTRAS, pins=lowest_versions())
    host.migrate("analytics")
    # From here on, the replica is a read-only copy that never catches up.
    source, copy = (url.rpartition("/")[2] for url in (primary, replica))
    with psycopg.connect(analytics, autocommit=True) as connection:
        connection.execute(f"DROP DATABASE {copy}")
        connection.execute(f"CREATE DATABASE {copy} TEMPLATE {source}")
        connection.execute(f"ALTER DATABASE {copy} SET default_transaction_read_only = on")
    host.environment["REPLICA_URL"] = replica
    host.start(WSGI, CELERY)
    return host


class TestOldest(CeleryAndSchemaScenarios):
    def test_second_database_has_none_of_the_app_tables(self, host: Host):
        assert tables(host.environment["ANALYTICS_URL"]) == {"django_migrations", "shop_order"}

    def test_openapi_document_is_valid(self, host: Host):
        validate(Client(host).get(f"{API}/openapi.json").json())

    def test_every_module_imports_from_the_wheel(self, host: Host):
        location = host.shell(
            "import pkgutil, webhooks_app\n"
            "for module in pkgutil.walk_packages(webhooks_app.__path__, 'webhooks_app.'):\n"
            "    if module.name != 'webhooks_app.testing.fixtures':\n"
            "        __import__(module.name)\n"
            "print(webhooks_app.__file__)"
        )
        assert Path(location).resolve().is_relative_to(host.folder.resolve())
