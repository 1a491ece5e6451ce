"""django-tenants on psycopg2, without any extra."""

from contextlib import ExitStack
from pathlib import Path

import pytest

from tests.support.databases import made

from .host import (
    POLL,
    WSGI,
    CommandFailed,
    Host,
    locked_versions,
    tables,
)
from .scenarios import Scenarios

pytestmark = [pytest.mark.hosts, pytest.mark.once]


@pytest.fixture(scope="module")
def host(wheel: Path, postgres_url: str, stack: ExitStack) -> Host:
    host = Host("tenants", stack, DATABASE_URL=stack.enter_context(made(postgres_url)))
    packages = ["django-tenants>=3.8,<4", "psycopg2-binary>=2.9.5", "gunicorn"]
    host.install(wheel, *packages, extras=[], pins=locked_versions())
    host.manage("makemigrations", "customers")
    host.migrate()
    host.shell("Customer.objects.create(schema_name='acme').domains.create(domain='127.0.0.1')")
    host.start(WSGI, POLL)
    return host


class TestTenants(Scenarios):
    def test_project_keeps_its_driver(self, host: Host):
        assert (
            host.shell("from django.db import connection; print(connection.Database.__name__)") == "psycopg2"
        )

    def test_tenant_schema_has_none_of_the_app_tables(self, host: Host):
        assert tables(host.environment["DATABASE_URL"], "acme") == {"django_migrations", "shop_order"}

    def test_listing_the_app_in_tenant_apps_is_an_error(self, host: Host):
        with pytest.raises(CommandFailed, match=r"(?s)E017.*TENANT_APPS"):
            host.manage("check", TENANT_APPS="shop,webhooks_app")

    def test_error_codes_of_psycopg2_are_recognized(self, host: Host):
        with pytest.raises(CommandFailed, match=r"transactions\.StatementTimeout"):
            host.shell(
                "from django.db import connection\n"
                "from webhooks_app.db.transactions import statement_timeout\n"
                "with statement_timeout('default', 0.2): connection.cursor().execute('SELECT pg_sleep(60)')"
            )

    def test_notifications_arrive_with_psycopg2(self, host: Host):
        received = host.shell(
            "from django.db import connection, transaction\n"
            "from webhooks_app import emit\n"
            "from webhooks_app.db.notify import Subscription\n"
            "subscription = Subscription(connection.copy(), 'webhooks_app')\n"
            "with transaction.atomic(): emit('order.paid', {'item': 'notified'})\n"
            "print(*subscription.receive(10))"
        )
        assert "webhooks_app.fan_out" in received
