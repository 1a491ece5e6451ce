"""Loading one endpoint's configuration does not read the secrets of the others."""

import pytest
from django.db import connection

from tests.support.pipeline.factories import EndpointFactory
from webhooks_app.db.batching import PREPARE_STATEMENTS
from webhooks_app.destinations.config import load_configs


@pytest.mark.pg
@pytest.mark.django_db(transaction=True)
def test_worker_keeps_no_plan_for_configurations(monkeypatch):
    """A plan that is made while there are few endpoints would later read every secret."""
    endpoint = EndpointFactory()
    connection.close()
    monkeypatch.setitem(connection.settings_dict, PREPARE_STATEMENTS, True)
    try:
        connection.ensure_connection()
        assert load_configs("default", [endpoint.pk])[endpoint.pk].keys
        with connection.cursor() as cursor:
            cursor.execute("SELECT statement FROM pg_prepared_statements")
            assert not [sql for (sql,) in cursor.fetchall() if "webhooks_app_endpointsecret" in sql]
    finally:
        connection.close()
