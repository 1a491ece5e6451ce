"""django-tenants on psycopg2, without any extra."""

import json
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

# Sessions stay in the public schema, so that every domain knows every session.
USER_APPS = "shop,django.contrib.auth,django.contrib.contenttypes,django.contrib.admin"
OPERATOR_ACCESS = {"operator": "all", "link of an operator": True, "link of a former operator": False}
CUSTOMER_ACCESS = {
    "customer": "none",
    "customer's own admin": True,
    "customer at the public schema": "none",
    "link of a namesake": False,
}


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

    @pytest.mark.parametrize(
        ("schema", "environment", "expected"),
        [
            ("shared_users", {}, {**OPERATOR_ACCESS, "operator at the tenant": "all"}),
            (
                "both_users",
                {"TENANT_APPS": USER_APPS},
                {**OPERATOR_ACCESS, **CUSTOMER_ACCESS, "operator at the tenant": "none"},
            ),
            ("own_users", {"TENANT_APPS": USER_APPS, "UNSHARED_APPS": USER_APPS}, CUSTOMER_ACCESS),
        ],
    )
    def test_only_staff_of_the_public_schema_operate_the_app(self, host: Host, schema, environment, expected):
        results = json.loads(host.manage("visit_as_staff", schema, **environment))
        assert results == {**expected, "customer's portal": True}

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
