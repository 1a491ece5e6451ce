"""Samples show a caller's recent events as a new endpoint would receive them."""

import json
from datetime import timedelta

import pytest
from django.db import connection, transaction
from django.utils import timezone

from tests.support.api import rows
from tests.support.net.receiver import Receiver
from tests.support.plans import count_rows, list_nodes
from webhooks_app import emit, endpoints, event_type
from webhooks_app.actions.deliveries import samples
from webhooks_app.models import Event, OutboxEntry, Tenant
from webhooks_app.worker import inline

pytestmark = pytest.mark.django_db

PATH = "/event-types/order.paid/samples"
ORDER = {"total": 7, "email": "ann@example.com", "card": "4242", "phone": "555"}
DAY = timedelta(days=1)


@pytest.fixture(autouse=True)
def order_paid(configure, tenants):
    configure(REDACT={"order.*": {"card": "drop", "phone": "hash"}})
    event_type("order.paid", personal=["email"], example=ORDER)


def store(name="order.paid", tenant="a", **options):
    with transaction.atomic():
        event_id = emit(name, ORDER, tenant=tenant, **options).id
    inline.fan_out()
    return event_id


def list_ids(client, path=PATH):
    body = client.get(path).json()
    return [] if body["is_example"] else [sample["id"] for sample in body["data"]]


def test_sample_is_the_body_that_a_new_endpoint_receives(api, configure):
    with Receiver() as receiver:
        configure(REQUIRE_HTTPS=False, EXTRA_PORTS=[receiver.port])
        endpoints.create(f"http://a.hooks.test:{receiver.port}/in", ["order.paid"], "a")
        store(owner=("order", 7))
        inline.run()
    (sent,) = (json.loads(post.body) for post in receiver.posts)
    assert list(sent["data"]) == ["total", "phone"]
    for scope in ("tenant:a", "partner:p", "platform"):
        assert api(scope).get(PATH).json() == {"is_example": False, "data": [sent]}


def test_newest_three_of_the_type(mine):
    ids = [store() for _ in range(4)]
    store("order.sent")
    assert list_ids(mine) == ids[:0:-1]


def test_scope_and_environment(api):
    own, sibling, foreign = (store(tenant=tenant) for tenant in "abc")
    in_test = store(environment="test")
    assert list_ids(api("tenant:a")) == [own]
    assert list_ids(api("tenant:d")) == []
    assert list_ids(api("partner:p")) == [sibling, own]
    assert list_ids(api("platform")) == [foreign, sibling, own]
    for scope in ("tenant:a", "partner:p", "platform"):
        assert list_ids(api(scope, environment="test")) == [in_test]


@pytest.mark.parametrize(
    ("column", "offset"),
    [
        ("erased_at", -DAY),
        ("cancelled_at", -DAY),
        ("expires_at", -DAY),
        ("deliver_at", DAY),
        ("occurred_at", -8 * DAY),
    ],
)
def test_unavailable_event_is_omitted(api, column, offset):
    Tenant.objects.filter(pk="a").update(retention_days=7)
    available = store()
    Event.objects.filter(public_id=store()).update(**{column: timezone.now() + offset})
    assert list_ids(api("tenant:a")) == list_ids(api("platform")) == [available]


def test_replay_copy_and_removed_payload_are_omitted(mine):
    original = store()
    endpoints.replay(rows.endpoint("a"), [original], webhook_id="new")
    assert Event.objects.count() == 2
    OutboxEntry.objects.filter(event_id=store()).delete()
    assert list_ids(mine) == [original]


def test_example_replaces_missing_events(mine):
    body = mine.get(PATH).json()
    (sample,) = body["data"]
    assert (body["is_example"], sample["type"]) == (True, "order.paid")
    assert list(sample["data"]) == ["total", "phone"]
    assert mine.get("/event-types/webhook.disabled/samples").json()["is_example"]


def test_unregistered_type(mine):
    path = "/event-types/shop/order.sent/samples"
    assert mine.get(path).json() == {"is_example": False, "data": []}
    event_id = store("shop/order.sent")
    assert list_ids(mine, path) == list_ids(mine, "/event-types/shop~order.sent/samples") == [event_id]


@pytest.mark.parametrize("name", ["*", "order.*", "%00", "a%20b", "x" * 300])
def test_invalid_name(mine, name):
    assert mine.get(f"/event-types/{name}/samples").status_code == 404


@pytest.mark.parametrize("name", ["salary.paid", "salary.payed"])
def test_sensitive_type_needs_its_permission(api, name):
    event_type("salary.paid", permission="salaries:read")
    event_id = store(name)
    path = f"/event-types/{name}/samples"
    assert api().get(path).json()["details"] == {"required": ["salaries:read"]}
    assert list_ids(api(permissions=["webhooks:read", "salaries:read"]), path) == [event_id]


FILL = """
INSERT INTO webhooks_app_event (public_id, type, tenant_id, partner_id, environment, occurred_at, recorded_at,
  fanned_out_at, fan_out_cursor, outbox_alias)
SELECT 'evt_many' || n, 'order.sent', CASE WHEN n > 30000 THEN 'c' ELSE 'a' END,
  CASE WHEN n > 30000 THEN 'q' ELSE 'p' END, CASE WHEN mod(n, 3) = 0 THEN 'live' ELSE 'test' END,
  now() + n * interval '1 ms', now(), now(), 0, 'default'
FROM generate_series(1, 60000) n
"""


@pytest.mark.pg
def test_query_reads_a_bounded_number_of_events(api, monkeypatch):
    monkeypatch.setattr(samples, "MAX_SCANNED_EVENTS", 50)
    with connection.cursor() as cursor:
        cursor.execute(FILL)
        cursor.execute("ANALYZE webhooks_app_event")
    row_counts = []

    def explain(execute, sql, params, many, context):
        if 'FROM "webhooks_app_event"' in sql:
            execute(f"EXPLAIN (FORMAT JSON, ANALYZE) {sql}", params, many, context)
            row_counts.append(max(map(count_rows, list_nodes(context["cursor"].fetchone()[0][0]["Plan"]))))
        return execute(sql, params, many, context)

    for scope in ("tenant:a", "tenant:d", "partner:p", "platform"):
        for environment in ("live", "test"):
            with connection.execute_wrapper(explain):
                for name in ("order.paid", "order.sent"):
                    api(scope, environment=environment).get(f"/event-types/{name}/samples")
    assert len(row_counts) == 16
    assert max(row_counts) <= 100, row_counts
