"""The pipeline's transactions with a project's own queries and database backend."""

from contextlib import suppress

import pytest
from django.contrib.auth.models import Group
from django.db import IntegrityError, connection, connections, transaction

from tests.support.pipeline.driving import ALIAS, committed
from webhooks_app import create_endpoint, emit
from webhooks_app.db.transactions import fetch_rows, run_transaction
from webhooks_app.models import Delivery
from webhooks_app.worker import inline

pytestmark = [pytest.mark.pg, committed]


def convert_with_failing_query(event_type, data, source, target):
    with connection.cursor() as cursor:
        cursor.execute("SELECT 1 / 0")


def convert_and_catch_failed_write(event_type, data, source, target):
    with suppress(IntegrityError):
        Group.objects.create(name=None)
    return data


@pytest.mark.parametrize("converter", [convert_with_failing_query, convert_and_catch_failed_write])
def test_failed_query_of_a_converter_does_not_block_the_fan_out(configure, caplog, converter):
    configure(DEV_RECEIVERS=True)
    create_endpoint("http://localhost/all", ["*"], tenant="acme")
    create_endpoint(
        "http://localhost/filtered", ["*"], tenant="acme", filter={"data.total": 1}, api_version="latest"
    )
    configure(API_VERSION="next", PAYLOAD_CONVERTER=f"{__name__}.{converter.__name__}")
    with transaction.atomic():
        emit("order.paid", {"total": 1}, tenant="acme")
    inline.fan_out()
    assert Delivery.objects.count() == 2
    assert ("its writes were rolled back" in caplog.text) == (converter is convert_and_catch_failed_write)


def test_backend_that_selects_a_schema_for_each_cursor_is_not_bypassed():
    shared = connections[ALIAS]

    class SchemaBackend(type(shared)):
        """Sets the search path in the same way as django-tenants."""

        def _cursor(self, name=None):
            cursor = super()._cursor(name)
            cursor.execute("SET search_path = shared")
            return cursor

    query = "SELECT current_setting('search_path')"
    connections[ALIAS] = SchemaBackend(shared.settings_dict, ALIAS)
    try:
        assert run_transaction(ALIAS, lambda tx: list(tx.query(query)), batched=True) == [("shared",)]
        connection.close()
        assert fetch_rows(ALIAS, query) == [("shared",)]
    finally:
        connection.close()
        connections[ALIAS] = shared
