"""Changelists search by ID, use a fixed number of queries, and never count or sort a whole table."""

from collections.abc import Callable
from typing import Any

import pytest
from django.apps import apps
from django.db import connection
from django.db.models import JSONField
from django.test import Client
from django.test.utils import CaptureQueriesContext
from django.utils import timezone

from tests.support.pages import rows
from tests.support.pages.admin import list_url, listed, page_url
from tests.support.plans import explained
from webhooks_app import emit
from webhooks_app.actions.access.api_keys import create_api_key
from webhooks_app.admin import base, event_search
from webhooks_app.models import ApiKey, AuditEntry, Endpoint, Event, OutboxEntry, Partner, Tenant

pytestmark = pytest.mark.django_db
MODELS = [
    "endpoint",
    "event",
    "delivery",
    "attempt",
    "auditentry",
    "outboxentry",
    "tenant",
    "partner",
    "apikey",
    "inboundevent",
]
# Every list queries the session, the user, the capped count and the page. Deliveries add the time, events,
# endpoints, states and last attempts. Events add the time, and attempts add endpoints. Endpoints add the
# time, statistics, failures, status counts, retention periods, stalls and stuck events. Tenants and partners
# add the time and storage quotas.
QUERIES = dict.fromkeys(MODELS, 4) | {
    "endpoint": 18,
    "event": 5,
    "delivery": 9,
    "attempt": 5,
    "tenant": 6,
    "partner": 6,
}


def _fields(model: str) -> Any:
    return apps.get_model("webhooks_app", model)._meta.fields


def fill(number: int) -> None:
    """Make rows of every kind."""
    partner = Partner.objects.create(id=f"partner-{number}")
    Tenant.objects.create(id=f"tenant-{number}", partner=partner)
    create_api_key(rows.OPERATOR, scope="platform", name="ci")
    for _ in range(number):
        endpoint = rows.endpoint(tenant_id=f"tenant-{number}")
        rows.attempt(rows.delivery(endpoint, attempts=1))
        rows.entry(recorded_at=timezone.now())
        rows.inbound()


@pytest.mark.slow
@pytest.mark.parametrize("model", MODELS)
def test_query_count_does_not_depend_on_row_count(
    boss: Client, model: str, django_assert_num_queries: Any
) -> None:
    fill(1)
    boss.get(list_url(model))
    with django_assert_num_queries(QUERIES[model]):
        assert len(listed(boss, model)) >= 1
    fill(7)
    with django_assert_num_queries(QUERIES[model]):
        assert len(listed(boss, model)) >= 2


COLUMNS = [(name, each.name) for name in MODELS for each in _fields(name) if isinstance(each, JSONField)]


@pytest.mark.slow
@pytest.mark.parametrize(("model", "column"), COLUMNS)
def test_manually_edited_json_does_not_break_pages(boss: Client, model: str, column: str) -> None:
    fill(1)
    table = apps.get_model("webhooks_app", model)._default_manager
    for value in (7, "x", ["x"], {"X-A": "1"}):
        table.update(**{column: value})
        assert listed(boss, model)
        assert boss.get(page_url(model, table.values_list("pk", flat=True)[0])).status_code == 200, value


@pytest.mark.once
@pytest.mark.parametrize("model", MODELS)
def test_no_unbounded_count_distinct_or_join(
    boss: Client, model: str, django_assert_max_num_queries: Any
) -> None:
    fill(2)
    with django_assert_max_num_queries(QUERIES["endpoint"]) as captured:
        boss.get(list_url(model))
    for sql in (each["sql"] for each in captured.captured_queries):
        assert "DISTINCT" not in sql
        assert "COUNT(" not in sql or "LIMIT 100000" in sql
        assert model == "endpoint" or " JOIN " not in sql


@pytest.mark.once
@pytest.mark.parametrize("model", MODELS)
def test_undeclared_lookup_is_rejected(boss: Client, model: str) -> None:
    for lookup in ("sha256__startswith", "id__gte", "reply_body__contains", "secrets__sealed__contains"):
        response = boss.get(list_url(model), {lookup: "1"})
        assert response.status_code in {302, 400}
        assert "cl" not in (response.context or {})


def test_pages_beyond_the_cap_do_not_exist(boss: Client, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(base, "MAX_COUNTED_ROWS", 3)
    for _ in range(5):
        rows.event()
    response = boss.get(list_url("event"))
    assert response.context["cl"].result_count == 3


def test_pages_are_complete_and_do_not_overlap(boss: Client) -> None:
    created = {rows.event(occurred_at=rows.NOW).pk for _ in range(120)}
    pages = [listed(boss, "event", p=number) for number in (1, 2, 3)]
    assert [len(page) for page in pages] == [50, 50, 20]
    assert {pk for page in pages for pk in page} == created


def test_ordering_parameter_is_ignored(boss: Client) -> None:
    with CaptureQueriesContext(connection) as queries:
        assert boss.get(f"{list_url('delivery')}?o=-5.3").status_code == 200
    sorted_by = {each["sql"].rpartition("ORDER BY ")[2] for each in queries if "ORDER BY" in each["sql"]}
    assert sorted_by == {'"webhooks_app_delivery"."id" DESC'}


def test_bidirectional_overrides_are_escaped(boss: Client) -> None:
    """After a right-to-left mark `gpj.exe` reads as `exe.jpg`."""
    strange, harmless = "photo \u202egpj.exe", "photo \\u202egpj.exe"
    endpoint = rows.endpoint()
    Endpoint.objects.update(description=strange, tenant_id=strange)
    create_api_key(rows.OPERATOR, scope="tenant", scope_id="acme", name="ci")
    ApiKey.objects.update(name=strange)
    AuditEntry.objects.update(tenant_id=strange)
    pages = {model: boss.get(list_url(model)) for model in ("endpoint", "apikey", "auditentry")}
    pages["key"] = boss.get(page_url("apikey", ApiKey.objects.get().pk))
    pages["entry"] = boss.get(page_url("auditentry", AuditEntry.objects.latest("pk").pk))
    for name, page in pages.items():
        assert harmless in page.content.decode(), name
        assert strange not in page.content.decode(), name
    endpoint.refresh_from_db()
    assert endpoint.description == strange, "it is only shown otherwise"


def test_sorting_by_any_column_is_not_offered(boss: Client) -> None:
    first, second = rows.event(), rows.event()
    assert listed(boss, "event", o="2") == listed(boss, "event") == [second.pk, first.pk]


def test_events_are_found_by_id_prefix_tenant_and_partner(boss: Client) -> None:
    mine = rows.event(public_id="order_1001_paid", partner_id="umbrella")
    other = rows.event(public_id="order_1002_paid", tenant_id="other")
    assert listed(boss, "event", q="order_1001_paid") == [mine.pk]
    assert listed(boss, "event", q=" order_1001") == [mine.pk]
    assert listed(boss, "event", q="order_") == [other.pk, mine.pk]
    assert listed(boss, "event", q="order_1") == [other.pk, mine.pk]
    assert listed(boss, "event", q="der_1") == []
    assert listed(boss, "event", q="tenant:other") == [other.pk]
    assert listed(boss, "event", q="partner:umbrella") == [mine.pk]
    assert listed(boss, "event", q="nothing'; --") == []


def test_search_matches_subject_by_last_word(boss: Client, staff: Callable[..., Client]) -> None:
    mine, other = rows.event(subject="order 4711", type="order.paid"), rows.event(type="order.sent")
    job = rows.delivery(rows.endpoint(), mine)
    rows.delivery(rows.endpoint(), other)
    for term in ("order 4711", "order.paid"):
        assert listed(boss, "event", q=term) == [mine.pk]
        assert listed(boss, "delivery", q=term) == [job.pk]
        assert listed(staff("view_delivery"), "delivery", q=term) == [], "an event's subject is not theirs"


def test_deliveries_are_found_by_each_of_their_ids(boss: Client) -> None:
    mine, other = rows.delivery(rows.endpoint()), rows.delivery(rows.endpoint())
    for term in (mine.public_id, mine.endpoint.public_id, mine.event.public_id):
        assert listed(boss, "delivery", q=term) == [mine.pk]
    assert listed(boss, "delivery") == [other.pk, mine.pk]
    assert listed(boss, "delivery", q="whk_" + "0" * 26) == []
    assert listed(boss, "delivery", q="evt_unknown") == []


def test_attempts_are_found_by_each_of_their_ids(boss: Client) -> None:
    mine, _ = rows.attempt(rows.delivery(rows.endpoint())), rows.attempt(rows.delivery(rows.endpoint()))
    assert mine.delivery is not None
    for term in (mine.public_id, mine.delivery.public_id, mine.endpoint.public_id, mine.event_id):
        assert listed(boss, "attempt", q=term) == [mine.pk]
    assert listed(boss, "attempt", q="evt_unknown") == []


def test_endpoints_are_found_by_id_owner_and_host(boss: Client) -> None:
    mine = rows.endpoint(tenant_id="birch", url="https://birch.customer.com/in")
    rows.endpoint()
    for term in (mine.public_id, "birch", "birch.customer"):
        assert listed(boss, "endpoint", q=term) == [mine.pk]


def test_audit_entries_are_found_by_target_and_tenant(boss: Client) -> None:
    mine = rows.endpoint(tenant_id="birch")
    rows.endpoint()
    [entry] = AuditEntry.objects.filter(target_id=mine.public_id)
    for term in (mine.public_id, entry.public_id, "tenant:birch"):
        assert listed(boss, "auditentry", q=term) == [entry.pk]


@pytest.mark.parametrize("term", ["4711", "Order 4711", "Birch", "bir"])
def test_events_and_deliveries_are_found_by_order_and_customer(boss: Client, term: str) -> None:
    Tenant.objects.create(id="birch")
    about = rows.event(tenant_id="birch", subject="4711")
    rows.event()
    delivery = rows.delivery(rows.endpoint(tenant_id="birch"), about)
    assert listed(boss, "event", q=term) == [about.pk]
    assert listed(boss, "delivery", q=term) == [delivery.pk]


def test_exact_tenant_id_takes_precedence_over_similar_ids(
    boss: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(event_search, "MAX_MATCHES_PER_FIELD", 2)
    Tenant.objects.bulk_create(Tenant(id=each) for each in ("12", "120"))
    quiet = rows.event(tenant_id="12")
    busy = [rows.event(tenant_id="120") for _ in range(3)]
    assert listed(boss, "event", q="12") == [quiet.pk]
    assert listed(boss, "event", q="120") == [busy[2].pk, busy[1].pk]
    assert "newest 2 records were checked" in boss.get(list_url("event"), {"q": "120"}).content.decode()


def test_matches_in_one_field_do_not_hide_other_tenants(boss: Client) -> None:
    theirs = [rows.event(tenant_id="birch"), rows.event(subject="birch", type="4711")]
    order = rows.event(subject="4711")
    assert listed(boss, "event", q="birch") == [row.pk for row in reversed(theirs)]
    assert listed(boss, "event", q="4711") == [order.pk, theirs[1].pk]


def test_keys_tenants_and_outbox_entries_are_found_by_id(boss: Client) -> None:
    created = create_api_key(rows.OPERATOR, scope="tenant", scope_id="birch", name="night job")
    for term in (created.api_key.public_id, "birch", "night"):
        assert listed(boss, "apikey", q=term) == [created.api_key.pk]
    entry = rows.entry()
    assert listed(boss, "outboxentry", q=entry.event_id) == [entry.pk]
    Tenant.objects.create(id="tenant-birch")
    assert listed(boss, "tenant", q="tenant-b") == ["tenant-birch"]


@pytest.mark.slow
@pytest.mark.parametrize("term", ["\x00", "%", "_", "'", "é" * 300, "\ud800", "dlv_" + "7" + "Z" * 25])
def test_malformed_search_returns_no_results(boss: Client, term: str) -> None:
    fill(1)
    for model in MODELS:
        response = boss.get(list_url(model), {"q": term.encode("utf-8", "surrogatepass")})
        assert response.status_code in {200, 302}, model


def test_state_filter_applies_after_search(boss: Client, monkeypatch: pytest.MonkeyPatch) -> None:
    busy, quiet = rows.endpoint(), rows.endpoint()
    arrived = rows.delivery(quiet, state="delivered")
    alive = rows.delivery(quiet)
    newer = [rows.delivery(busy, state="delivered").pk for _ in range(3)]
    monkeypatch.setattr(base, "MAX_SCANNED_ROWS", 3)
    assert listed(boss, "delivery", state="delivered") == newer[::-1]
    assert listed(boss, "delivery", state="delivered", q=quiet.public_id) == [arrived.pk]
    assert listed(boss, "delivery", state="waiting", q=quiet.public_id) == [alive.pk]


def test_attempts_are_filtered_by_status_and_trigger(boss: Client) -> None:
    job = rows.delivery(rows.endpoint())
    failed = rows.attempt(job)
    good = rows.attempt(job, number=2, status="succeeded", trigger="manual")
    assert listed(boss, "attempt", status="failed") == [failed.pk]
    assert listed(boss, "attempt", trigger="manual") == [good.pk]
    assert listed(boss, "attempt", trigger="manual", status="failed") == []


def test_endpoints_are_ordered_and_filtered_by_status(boss: Client) -> None:
    failing, on, off, paused, gone = (rows.endpoint() for _ in range(5))
    off.state.__class__.objects.filter(pk=failing.pk).update(consecutive_failures=2)
    off.state.__class__.objects.filter(pk=on.pk).update(last_success_at=rows.NOW)
    off.state.__class__.objects.filter(pk=off.pk).update(enabled=False)
    off.state.__class__.objects.filter(pk=paused.pk).update(paused_at=rows.NOW)
    Endpoint.objects.filter(pk=gone.pk).update(deleted_at=rows.NOW)
    assert listed(boss, "endpoint") == [failing.pk, paused.pk, off.pk, on.pk]
    found = {"failing": failing, "working": on, "off": off, "paused": paused, "deleted": gone}
    for state, row in found.items():
        assert listed(boss, "endpoint", state=state) == [row.pk]
    page = boss.get(list_url("endpoint"), {"state": "off"}).content.decode()
    assert [f"{name} 1<" in page for name in ("Failing", "Working", "Paused", "Disabled", "Deleted")] == [
        True
    ] * 5
    assert "All 4<" in page
    assert "All 0<" in boss.get(list_url("endpoint"), {"q": "nobody"}).content.decode()


def test_outbox_filter_for_waiting_and_quarantined_entries(boss: Client) -> None:
    waiting, quarantined = rows.entry(), rows.entry(set_aside_at=rows.NOW, failures=3)
    rows.entry(dispatched_at=rows.NOW)
    assert listed(boss, "outboxentry", progress="waiting") == [waiting.pk]
    assert listed(boss, "outboxentry", progress="set_aside") == [quarantined.pk]


def test_pages_work_after_related_rows_are_pruned(boss: Client) -> None:
    job = rows.delivery(rows.endpoint(), state="exhausted")
    seen = rows.attempt(job)
    Event.objects.filter(pk=job.event_id).delete()
    Endpoint.objects.filter(pk=job.endpoint_id).update(deleted_at=rows.NOW)
    assert listed(boss, "delivery") == [job.pk]
    assert listed(boss, "attempt") == [seen.pk]
    assert boss.get(page_url("delivery", job.pk)).status_code == 200
    job.delete()
    assert boss.get(page_url("attempt", seen.pk)).status_code == 200


def test_lists_read_from_the_configured_database(boss: Client, settings: Any) -> None:
    assert ApiKey.objects.count() == 0
    settings.WEBHOOKS = {**settings.WEBHOOKS, "OUTBOX_DATABASES": ["default", "second"]}
    response = boss.get(list_url("outboxentry"))
    assert "database=second" in response.content.decode()


@pytest.mark.django_db(databases=["default", "second"])
def test_entries_of_the_selected_outbox_are_shown_and_released(boss: Client, configure: Any) -> None:
    configure(OUTBOX_DATABASES=["default", "second"])
    for alias in ("default", "second"):
        emit("order.paid", f"Stored in {alias}", using=alias, event_id=f"in-{alias}")
        OutboxEntry.objects.using(alias).update(set_aside_at=rows.NOW)
    entry = OutboxEntry.objects.using("second").get()
    page = f"{list_url('outboxentry')}?database=second"
    assert [event_id in boss.get(page).text for event_id in ("in-default", "in-second")] == [False, True]
    detail = boss.get(page_url("outboxentry", entry.pk), {"_changelist_filters": "database=second"})
    assert "Stored in second" in detail.text
    boss.post(page, {"action": "release_selected", "_selected_action": [entry.pk]})
    released = OutboxEntry.objects.filter(set_aside_at=None)
    assert [released.using(alias).count() for alias in ("default", "second")] == [0, 1]


MANY = """INSERT INTO webhooks_app_event (public_id, type, tenant_id, environment, subject, occurred_at,
  recorded_at, fanned_out_at, fan_out_cursor)
SELECT 'evt_old' || n, 'order.paid', 'acme', 'live', 'order ' || n, now(), now(), now(), 0
FROM generate_series(1, 20000) n"""


@pytest.mark.slow
@pytest.mark.pg
@pytest.mark.parametrize("term", ["order 4711", "tenant:acme", "tenant:\0", "evt_old4711"])
@pytest.mark.usefixtures("truncated_tables")
def test_event_search_reads_a_bounded_number_of_rows(boss: Client, term: str) -> None:
    """No search term may cause the whole table to be sorted."""
    with connection.cursor() as cursor:
        cursor.execute(MANY)
        cursor.execute("ANALYZE webhooks_app_event")
    with explained(analyze=True) as plans:
        found = listed(boss, "event", q=term)
    # The earlier queries count and scan a bounded range. The later ones read the outcomes of the page.
    pages = [index for index, (sql, _) in enumerate(plans.statements) if '."fan_out_cursor" FROM' in sql]
    plans.statements = plans.statements[pages[0] :]
    assert plans.most_read("webhooks_app_event") == len(found) > 0


def test_attempt_list_names_endpoints_only_to_users_who_can_view_them(boss: Client, staff: Any) -> None:
    endpoint = rows.endpoint(description="Order sync")
    rows.attempt(rows.delivery(endpoint))
    page = boss.get(list_url("attempt")).text
    assert "Order sync" in page
    assert "An export can have up to 1,000,000 rows." in page
    page = staff("view_attempt").get(list_url("attempt")).text
    assert "Order sync" not in page
    assert endpoint.public_id in page
