"""Loading one endpoint's configuration does not read the secrets of the others."""

import pytest
from django.db import connection

from tests.support.pipeline.factories import EndpointFactory
from webhooks_app.db.batching import PREPARE_STATEMENTS
from webhooks_app.destinations.config import load_configs


@pytest.mark.pg
@pytest.mark.django_db(transaction=True)
def test_plan_for_small_tables_does_not_read_every_secret(monkeypatch):
    endpoint = EndpointFactory()
    connection.close()
    monkeypatch.setitem(connection.settings_dict, PREPARE_STATEMENTS, True)
    try:
        connection.cursor().execute("VACUUM ANALYZE webhooks_app_endpoint, webhooks_app_endpointsecret")
        load_configs("default", [endpoint.pk])
        last = EndpointFactory.create_batch(50)[-1]
        connection.cursor().execute("BEGIN")  # Unlike atomic(), this lets the prepared statement run.
        before = count_secrets_read()
        assert load_configs("default", [last.pk])[last.pk].keys
        assert 1 <= count_secrets_read() - before < 5
    finally:
        connection.close()


def count_secrets_read():
    with connection.cursor() as cursor:
        cursor.execute(
            """SELECT seq_tup_read + idx_tup_fetch FROM pg_stat_xact_user_tables
            WHERE relname = 'webhooks_app_endpointsecret'"""
        )
        return cursor.fetchone()[0]
