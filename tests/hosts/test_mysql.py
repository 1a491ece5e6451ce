"""A MariaDB project that gives the app a PostgreSQL database behind PgBouncer."""

from contextlib import ExitStack
from pathlib import Path

import pytest

from scripts.services import MariaDB, PgBouncer
from tests.support.databases import made

from .host import (
    POLL,
    WSGI,
    CommandFailed,
    Host,
    locked_versions,
    started,
    tables,
)
from .scenarios import Scenarios

pytestmark = [pytest.mark.hosts, pytest.mark.once]


@pytest.fixture(scope="module")
def host(wheel: Path, postgres_url: str, stack: ExitStack) -> Host:
    database_url = stack.enter_context(made(postgres_url))
    host = Host(
        "mysql",
        stack,
        DATABASE_URL=stack.enter_context(started(MariaDB)).url,
        WEBHOOKS_DATABASE_URL=stack.enter_context(started(lambda: PgBouncer(database_url))).url,
    )
    host.install(wheel, "PyMySQL>=1.1,<2", "gunicorn", extras=["curl", "postgres"], pins=locked_versions())
    host.migrate("webhooks")
    host.start(WSGI, POLL)
    return host


class TestMySQL(Scenarios):
    def test_each_database_has_only_its_own_tables(self, host: Host):
        mysql = host.shell("from django.db import connection; print(connection.introspection.table_names())")
        assert "shop_order" in mysql
        assert "webhooks_app" not in mysql
        postgres = tables(host.environment["WEBHOOKS_DATABASE_URL"])
        assert {name for name in postgres if not name.startswith("webhooks_app_")} == {"django_migrations"}

    def test_connected_model_emits_after_the_mysql_commit(self, host: Host):
        host.shell(
            "from django.db.transaction import atomic\nwith atomic(): Order.objects.create(item='plain')"
        )
        host.wait_for(lambda: host.received("order.created", "plain"))

    def test_emit_names_the_transaction_that_it_needs(self, host: Host):
        with pytest.raises(CommandFailed, match=r"OutboxError: .*atomic\(using=.webhooks.\)"):
            host.shell(
                "from django.db.transaction import atomic; from webhooks_app import emit\n"
                "with atomic(): emit('order.paid', {})"
            )
