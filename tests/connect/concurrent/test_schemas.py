"""Rows of two schemas that have the same primary key are not confused."""

from contextlib import closing
from types import SimpleNamespace

import pytest
from django.db import connection, connections, transaction

from tests.support.connect.model_events import connect, events
from tests.support.timeouts import TIMEOUT_SECONDS
from webhooks_app import suppress_model_events

from .models import Customer, Order
from .shop import change
from .workers import Worker

pytestmark = pytest.mark.pg
PUBLIC, FIRST, SECOND = (SimpleNamespace(schema_name=name) for name in ("public", "first", "second"))


def set_tenant(wrapper, tenant):
    wrapper.tenant = tenant
    wrapper.schema_name = tenant.schema_name
    wrapper.ensure_connection()
    wrapper.connection.execute(f"SET search_path = {tenant.schema_name}, public")


@pytest.fixture
def schemas(tables, monkeypatch):
    """Two schemas, with the interface that django-tenants gives a connection."""
    for name, value in {"set_tenant": set_tenant, "tenant": PUBLIC, "schema_name": "public"}.items():
        monkeypatch.setattr(type(connections["default"]), name, value, raising=False)
    with connection.cursor() as cursor:
        for schema in ("first", "second"):
            cursor.execute(f"CREATE SCHEMA {schema}")
            for table in (Order._meta.db_table, Customer._meta.db_table):
                cursor.execute(f"CREATE TABLE {schema}.{table} (LIKE public.{table} INCLUDING ALL)")
    yield
    connection.set_tenant(PUBLIC)
    del connection.tenant, connection.schema_name
    with connection.cursor() as cursor:
        cursor.execute("DROP SCHEMA first, second CASCADE")


def test_late_row_is_not_taken_for_a_row_of_the_active_schema(schemas):
    def attach_draft():
        connection.set_tenant(FIRST)
        Order.objects.create(pk=1, customer_id=1, name="draft")

    connect(
        lambda order: order.name,
        Order,
        tenant=lambda _: connection.schema_name,
        owner="customer",
        related=["customer__email"],
        condition=lambda order: order.name != "draft",
    )
    with suppress_model_events():
        for tenant in (FIRST, SECOND):
            connection.set_tenant(tenant)
            Customer.objects.create(pk=1)
        order = Order.objects.create(pk=1, customer_id=1)
    with transaction.atomic(), closing(Worker()) as other:
        connection.set_tenant(FIRST)
        change(Customer.objects.get(), email="new")
        other.submit(attach_draft).result(TIMEOUT_SECONDS)
        connection.set_tenant(SECOND)
        change(order, name="secret")
    assert events() == [("updated", "secret")]
