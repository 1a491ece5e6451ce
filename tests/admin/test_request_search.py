"""Staff can find out what became of a request whose `Request-Id` a customer quotes."""

import logging

import pytest
from django.db import connection

from tests.support.api.fixtures import api, known_hosts, mine, tenants
from tests.support.plans import count_rows, list_nodes

__all__ = ["api", "known_hosts", "mine", "tenants"]

pytestmark = pytest.mark.django_db

WEBHOOK = {"url": "https://a.hooks.test/in", "events": ["*"]}
FILL = """
INSERT INTO webhooks_app_auditentry (public_id, action, actor_kind, actor_id, target_type, target_id,
  request_id, details, created_at)
SELECT 'aud_' || n, 'webhook.updated', 'key', 'key_1', 'webhook', 'whk_1', 'req_' || n, '{}',
  now() + n * interval '1 minute' FROM generate_series(%s, %s) n
"""


def search(client, text):
    response = client.get("/admin/webhooks_app/auditentry/", {"q": text})
    return [entry.target_id for entry in response.context["cl"].result_list]


def test_audit_log_is_searched_by_request_id(admin_client, mine):
    created = mine.post("/webhooks", WEBHOOK)
    mine.post("/webhooks", WEBHOOK)
    for text in (created["Request-Id"], f" {created['Request-Id'].lower()} "):
        assert search(admin_client, text) == [created.json()["id"]]
    for text in ("req_" + "0" * 26, "req_7" + "Z" * 25, "req_x"):
        assert search(admin_client, text) == []


@pytest.mark.pg
def test_search_reads_few_entries(admin_client, mine):
    with connection.cursor() as cursor:
        cursor.execute(FILL, [-10_000, -1])
        created = mine.post("/webhooks", WEBHOOK)
        cursor.execute(FILL, [1, 10_000])
        cursor.execute("ANALYZE webhooks_app_auditentry")
        assert search(admin_client, created["Request-Id"]) == [created.json()["id"]]
        response = admin_client.get("/admin/webhooks_app/auditentry/", {"q": created["Request-Id"]})
        sql, params = response.context["cl"].queryset[:100].query.sql_with_params()
        cursor.execute(f"EXPLAIN (FORMAT JSON, ANALYZE) {sql}", params)
        assert max(map(count_rows, list_nodes(cursor.fetchone()[0][0]["Plan"]))) < 200


def test_rejected_request_is_logged_without_its_content(mine, caplog):
    with caplog.at_level(logging.INFO, "webhooks_app.api"):
        response = mine.post("/webhooks?marker=1", {"marker": "marker"})
    (record,) = (record for record in caplog.records if record.name == "webhooks_app.api")
    assert record.request_id == response["Request-Id"]
    assert record.getMessage() == (
        f"Request {record.request_id} was rejected with 400 invalid_request: POST /webhooks/v1/webhooks"
    )
