"""A real MariaDB or MySQL server as the outbox database `shop`. Deliveries are in the test database.

The server, the Django connection and the project each have a different time zone, and the database's default
collation ignores case, accents and trailing spaces.
"""

from collections.abc import Iterator
from importlib.util import find_spec

import environ
import pymysql
import pytest
from django.core.management.sql import emit_pre_migrate_signal
from django.db import connections
from django.test import override_settings

from scripts.services import MariaDB, MySQL, Server
from tests import settings as test_settings
from tests.support.connect.models import registry
from tests.support.pipeline.fixtures import clock, receiver, until, wakes, worker
from tests.support.plugins.servers import private

from .shop import SHOP, execute

__all__ = ["clock", "receiver", "until", "wakes", "worker"]

if find_spec("MySQLdb") is None:  # mysqlclient needs a compiler, so it is tested only if it is installed.
    pymysql.install_as_MySQLdb()


@pytest.fixture(scope="session", params=[MariaDB, MySQL], ids=["mariadb", "mysql"])
def server(request: pytest.FixtureRequest) -> Iterator[Server]:
    for started in private(request.param):
        if isinstance(started, MariaDB):
            # A new data directory can recover from a crash only after one clean shutdown.
            started.stop_seconds = started.start_seconds = 120
            started.restart()
        yield started


@pytest.fixture(scope="module", autouse=True)
def shop(server: Server, django_db_setup: None, django_db_blocker) -> Iterator[None]:
    """Add the database alias, with the outbox tables and those of `tests.support.connect.models`."""
    database = {**environ.Env.db_url_config(server.url), "TIME_ZONE": "America/Chicago"}
    connections.settings[SHOP] = connections.configure_settings({"default": database})["default"]
    outboxes = {"OUTBOX_DATABASES": ["default", SHOP], "EMIT_DATABASE": SHOP}
    with override_settings(WEBHOOKS=test_settings.WEBHOOKS | outboxes, TIME_ZONE="Asia/Kolkata"):
        with django_db_blocker.unblock():
            execute("SET GLOBAL time_zone = '+09:00'")
            execute("DROP DATABASE shop")
            execute("CREATE DATABASE shop CHARACTER SET utf8mb4 COLLATE utf8mb4_general_ci")
            connections[SHOP].close()
            emit_pre_migrate_signal(0, False, SHOP)
            with connections[SHOP].schema_editor() as editor:
                for model in registry.get_models():
                    if not model._meta.proxy:
                        editor.create_model(model)
        yield
    connections[SHOP].close()
    del connections[SHOP]
    del connections.settings[SHOP]


@pytest.fixture(params=["read committed", "repeatable read"], autouse=True)
def isolation(request: pytest.FixtureRequest, shop: None) -> Iterator[str]:
    connections[SHOP].close()
    connections.settings[SHOP]["OPTIONS"] = {"isolation_level": request.param}
    return request.param
