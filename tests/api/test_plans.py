"""List queries read rows in index order and never sort, regardless of table size."""

from collections.abc import Callable
from datetime import timedelta
from itertools import chain

import pytest
from django.db import connection
from django.test.utils import CaptureQueriesContext

from tests.api.listing import walk
from tests.support.api import rows
from tests.support.api.client import Api
from tests.support.plans import explained
from webhooks_app.actions.deliveries import newest
from webhooks_app.db import keyset
from webhooks_app.models import Tenant

pytestmark = [pytest.mark.django_db, pytest.mark.pg, pytest.mark.usefixtures("truncated_tables")]


LISTS = [
    ("/webhooks/{id}/deliveries", {}, "webhooks_app_delivery", "webhooks_delivery_once"),
    ("/webhooks/{id}/deliveries", {"status": "dead"}, "webhooks_app_delivery", "webhooks_delivery_dead"),
    ("/webhooks/{id}/deliveries", {"state": "expired"}, "webhooks_app_delivery", "webhooks_delivery_dead"),
    ("/webhooks/{id}/attempts", {}, "webhooks_app_attempt", "webhooks_attempt_endpoint"),
    ("/events", {}, "webhooks_app_event", "webhooks_event_by_tenant"),
]


@pytest.mark.parametrize(("path", "query", "table", "index"), LISTS)
def test_a_list_is_read_in_the_order_of_its_index(
    mine: Api, path: str, query: dict[str, str], table: str, index: str
) -> None:
    endpoint = rows.endpoint()
    for n in range(5):
        about = rows.event(occurred_at=rows.NOW + timedelta(seconds=n))
        rows.attempt(endpoint, rows.delivery(endpoint, about, state="expired" if query else "delivered"))
    path, query = path.format(id=endpoint.public_id), {**query, "limit": "2"}
    query["cursor"] = mine.get(path, query).json()["next_cursor"]
    with CaptureQueriesContext(connection) as queries:
        mine.get(path, query)
    statements = [query["sql"] for query in queries if f'FROM "{table}"' in query["sql"]]
    assert statements
    for sql in statements:
        plan = plan_of(sql)
        assert f"Index Scan Backward using {index}" in plan or f"Only Scan Backward using {index}" in plan, (
            plan
        )
        # Rows with equal timestamps must not need sorting either, because customers choose `occurred_at`.
        assert "Sort" not in plan, plan


def test_delivery_list_scans_event_index(api: Callable[..., Api], monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(newest, "MAX_MERGED_OWNERS", 1)
    for endpoint in (rows.endpoint("a"), rows.endpoint("b")):
        rows.delivery(endpoint)
    with CaptureQueriesContext(connection) as queries:
        assert len(api("platform").get("/deliveries").json()["data"]) == 2
    page = [query["sql"] for query in queries if 'FROM "webhooks_app_delivery"' in query["sql"]][-1]
    assert "webhooks_delivery_event" in plan_of(page)


FILL = """
INSERT INTO webhooks_app_event (public_id, type, tenant_id, environment, occurred_at, recorded_at,
  fanned_out_at, fan_out_cursor)
SELECT 'evt_many' || n, CASE WHEN n %% 100 = 0 THEN 'order.rare' ELSE 'order.paid' END, 'acme', 'live',
  now(), now(), now(), 0 FROM generate_series(1, 20000) n;
INSERT INTO webhooks_app_delivery (endpoint_id, event_id, state, priority, attempts, step, deferrals, lapses,
  position, last_error, occurred_at, created_at, finished_at)
SELECT endpoint, id, 'delivered', 0, 1, 0, 0, 0, id, '', now(), now(), now()
FROM webhooks_app_event, unnest(%s::bigint[]) AS endpoint
"""


@pytest.mark.slow
@pytest.mark.parametrize("query", [{"event_type": "order.rare"}, {"event_type": "no.such"}, {"error": "dns"}])
@pytest.mark.parametrize("path", ["/webhooks/{id}/deliveries", "/deliveries"])
def test_filter_scans_a_bounded_range(
    mine: Api, path: str, query: dict[str, str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(keyset, "MAX_SCANNED_ROWS", 400)
    endpoints = [rows.endpoint(), rows.endpoint()]
    with connection.cursor() as cursor:
        cursor.execute(FILL, [[each.pk for each in endpoints]])
        cursor.execute("ANALYZE webhooks_app_event, webhooks_app_delivery")
    path = path.format(id=endpoints[0].public_id)
    cursor = mine.get(path, query).json()["next_cursor"]
    with explained(analyze=True) as plans:
        assert mine.get(path, {**query, "cursor": cursor}).json()["next_cursor"]
    plans.check()
    assert plans.most_read("webhooks_app_event") <= 450
    assert plans.most_read("webhooks_app_delivery") <= 900


@pytest.mark.slow
@pytest.mark.parametrize("scope", ["tenant:acme", "partner:p"])
def test_a_key_for_tests_reads_no_live_events(api: Callable[..., Api], scope: str) -> None:
    test = api(scope, environment="test")
    with connection.cursor() as cursor:
        cursor.execute(FILL, [[rows.endpoint().pk]])
        cursor.execute("UPDATE webhooks_app_event SET partner_id = 'p'")
        rows.event("acme", partner_id="p", environment="test")
        cursor.execute("ANALYZE webhooks_app_event")
    with explained(analyze=True) as plans:
        assert len(test.get("/events", {"type": "order.paid"}).json()["data"]) == 1
    assert plans.most_read("webhooks_app_event") <= 1


SOME = """
INSERT INTO webhooks_app_delivery (endpoint_id, event_id, state, priority, attempts, step, deferrals, lapses,
  position, last_error, occurred_at, created_at, finished_at)
SELECT %s, id, 'delivered', 0, 1, 0, 0, 0, id, '', now(), now(), now()
FROM webhooks_app_event WHERE {} ORDER BY id
"""


@pytest.mark.slow
@pytest.mark.parametrize("which", ["id %% 40 = 0", "id %% 20000 < 2000"])
@pytest.mark.parametrize("path", ["/webhooks/{id}/deliveries", "/deliveries"])
def test_type_filter_reads_only_events_of_scanned_deliveries(
    mine: Api, path: str, which: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """This holds whether the events are sparse or all old."""
    monkeypatch.setattr(keyset, "MAX_SCANNED_ROWS", 400)
    endpoint = rows.endpoint()
    with connection.cursor() as cursor:
        cursor.execute(FILL, [[rows.endpoint("b").pk]])
        cursor.execute(SOME.format(which), [endpoint.pk])
        cursor.execute("ANALYZE webhooks_app_event, webhooks_app_delivery")
    with explained(analyze=True) as plans:
        page = mine.get(path.format(id=endpoint.public_id), {"event_type": "no.such"}).json()
    assert page["data"] == []
    assert page["next_cursor"]
    assert plans.most_read("webhooks_app_event") <= 450


ATTEMPTS = """
INSERT INTO webhooks_app_attempt (id, delivery_id, endpoint_id, event_id, event_type, number, trigger, status,
  error, detail, duration_ms, url, signature, reply_headers, reply_body, created_at)
SELECT lpad(to_hex(event_id * 8 + endpoint_id %% 8), 32, '0')::uuid, id, endpoint_id, 'evt', 'order.paid',
  1, 'schedule', 'succeeded', '', '', 1, '', '', '[]', '', now() FROM webhooks_app_delivery
"""


@pytest.mark.slow
@pytest.mark.parametrize("path", ["/webhooks/{id}/deliveries", "/webhooks/{id}/attempts", "/deliveries"])
def test_list_of_idle_owner_skips_rows_of_active_owners(mine: Api, path: str) -> None:
    """If an owner has most of the rows, the planner expects to find them early in a scan of all rows."""
    endpoint, *more = (rows.endpoint() for _ in range(3))
    with connection.cursor() as cursor:
        cursor.execute(FILL, [[rows.endpoint("b").pk]])
        for each in (endpoint, *more):
            cursor.execute(SOME.format("id %% 20000 < 10000"), [each.pk])
        cursor.execute(ATTEMPTS, [])
        cursor.execute("ANALYZE webhooks_app_event, webhooks_app_delivery, webhooks_app_attempt")
    with explained(analyze=True) as plans:
        page = mine.get(path.format(id=endpoint.public_id), {"limit": 10}).json()
    assert len(page["data"]) == 10
    assert plans.most_read("webhooks_app_delivery") <= 100
    assert plans.most_read("webhooks_app_attempt") <= 100


JOBS = """
INSERT INTO webhooks_app_job (public_id, kind, state, params, actor_kind, actor_id, request_id, tenant_id,
  environment, done, skipped, cursor, error, created_at)
SELECT 'job_' || lpad(n::text, 26, '0'), 'bulk_retry', 'succeeded', '{}', 'key', 'x', '',
  CASE n %% 5000 WHEN 0 THEN 'a' ELSE 'b' END, 'live', 0, 0, 0, '', now() FROM generate_series(1, 20000) n
"""


def test_jobs_of_others_are_not_read(mine: Api) -> None:
    with connection.cursor() as cursor:
        cursor.execute(JOBS, [])
        cursor.execute("ANALYZE webhooks_app_job")
    with explained(analyze=True) as plans:
        found = mine.get("/jobs").json()["data"]
    assert len(found) == 4
    assert plans.most_read("webhooks_app_job") <= 20


def plan_of(sql: str) -> str:
    """Return the plan of a statement as if the tables were large."""
    with connection.cursor() as statements:
        # Sorting five rows is as cheap as an index scan. With sorting disabled, a plan sorts only if no index
        # fits.
        for way in ("seqscan", "bitmapscan", "sort"):
            statements.execute(f"SET LOCAL enable_{way} = off")
        statements.execute("EXPLAIN " + sql)
        return "\n".join(row[0] for row in statements.fetchall())


AUDIT = """
INSERT INTO webhooks_app_auditentry (public_id, action, actor_kind, actor_id, target_type, target_id,
  tenant_id, partner_id, request_id, details, created_at)
SELECT 'aud_' || n, 'webhook.paused', 'key', 'x', 'webhook', 'whk_' || n,
  CASE n %% 5000 WHEN 0 THEN 'a' ELSE 'other' || n %% 100 END, CASE n WHEN 77 THEN 'p' END, '', '{}', now()
FROM generate_series(1, 20000) n
"""


def test_partner_audit_uses_owner_indexes(api: Callable[..., Api]) -> None:
    """A partner's few entries among many others must not cause table scans."""
    Tenant.objects.filter(pk="a").update(partner_id="p")
    with connection.cursor() as cursor:
        cursor.execute(AUDIT, [])
        cursor.execute("ANALYZE webhooks_app_auditentry")
    partner = api("partner:p")
    with explained(analyze=True) as plans:
        pages = walk(partner, "/audit", limit=2)
    _, *found = chain.from_iterable(pages)  # The newest entry records the key's creation.
    assert found == ["aud_20000", "aud_15000", "aud_10000", "aud_5000", "aud_77"]
    assert plans.most_read("webhooks_app_auditentry") <= 10
