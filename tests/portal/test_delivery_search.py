"""Searching and filtering deliveries in the portal, the API and the admin."""

from collections.abc import Callable
from datetime import timedelta
from typing import Any

import pytest
from django.db import connection
from django.test import Client

from tests.support.api import rows
from tests.support.pages.admin import listed
from tests.support.plans import explained
from webhooks_app import event_types
from webhooks_app.actions.deliveries import listing, search
from webhooks_app.db import keyset
from webhooks_app.models import Delivery, Partner, Tenant
from webhooks_app.runtime.ids import new_id

from .searching import LIST, find

Visitor = Callable[[str], Client]


@pytest.fixture
def orders() -> dict[str, Delivery]:
    endpoint = rows.endpoint("acme")
    events: dict[str, dict[str, Any]] = {
        "paid": {"subject": "Order 4711", "public_id": new_id("evt"), "body": b'{"data":{"pin":"s3cret"}}'},
        "sent": {"subject": "Order 4711", "type": "order.sent"},
        "longer": {"subject": "order 47110"},
        "owned": {"owner_kind": "invoice", "owner_id": "INV-2026-42", "type": "bill.due"},
        "named": {"subject": "Alice", "type": "user.created"},
        "turkish": {"subject": "sipariş 88", "type": "user.created"},
    }
    rows.delivery(rows.endpoint("Birch"), rows.event("Birch", subject="order 47"))
    return {name: rows.delivery(endpoint, rows.event("acme", **values)) for name, values in events.items()}


@pytest.mark.slow
def test_search_finds_events_older_than_the_scan_limit(
    visitor: Visitor, orders: dict[str, Delivery], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(keyset, "MAX_SCANNED_ROWS", 1)
    client, paid = visitor("jo@acme"), orders["paid"]
    for _ in range(30):
        rows.delivery(paid.endpoint)
    expected = {
        **dict.fromkeys(
            ("4711", "4711,", "(4711)", "4711 order.*", "#4711", " ORDER\u00a04711\u200b", '"order 4711"'),
            "sent paid",
        ),
        **dict.fromkeys(("inv-2026-42", "invoice/INV-2026-42", "Invoice 2026"), "owned"),
        **dict.fromkeys((paid.event.public_id.lower(), paid.public_id, "4711 order.paid"), "paid"),
        **dict.fromkeys(("invoice 4711", "4712", "s3cret", "%", "47_1", "#"), ""),
        "order 47": "longer sent paid",
        "ali": "named",
        "88": "turkish",
    }
    for text, names in expected.items():
        assert find(client, q=text) == [orders[name].public_id for name in names.split()], text
    assert find(client, q="4711", type="order.sent") == [orders["sent"].public_id]
    assert find(client, q="4711", state="delivered") == []
    for text in ("4711", paid.public_id, paid.event.public_id):
        assert find(visitor("jo@Birch"), q=text) == []


def test_search_accepts_an_endpoint_id_or_a_type_pattern(
    visitor: Visitor, orders: dict[str, Delivery]
) -> None:
    client, own = visitor("jo@acme"), rows.delivery(rows.endpoint("acme"), rows.event("acme", type="a.b"))
    other = Delivery.objects.get(endpoint__tenant_id="Birch").endpoint
    assert find(client, q=own.endpoint.public_id.lower()) == [own.public_id]
    assert find(client, q=other.public_id) == []
    assert find(client, q="User.*") == [orders["turkish"].public_id, orders["named"].public_id]
    assert find(client, q="a.*, bill.due") == [own.public_id, orders["owned"].public_id]
    query = {"q": own.endpoint.public_id, "webhook_id": orders["paid"].endpoint.public_id}
    assert client.get("/webhooks/v1/deliveries", query).json()["data"] == []


def test_labels_and_common_words_are_scanned(
    visitor: Visitor, orders: dict[str, Delivery], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(search, "MAX_INDEX_MATCHES", 1)
    client = visitor("jo@acme")
    assert find(client, q="4711") == [orders["sent"].public_id, orders["paid"].public_id]
    assert find(client, q="Invoice") == find(client, q="bill.due") == [orders["owned"].public_id]


def test_search_skips_to_old_matches(visitor: Visitor, monkeypatch: pytest.MonkeyPatch) -> None:
    for module in (search, listing):
        monkeypatch.setattr(module, "MAX_INDEX_MATCHES", 3)
    monkeypatch.setattr(keyset, "MAX_SCANNED_ROWS", 2)
    endpoint, client = rows.endpoint("acme"), visitor("jo@acme")
    matches = [rows.delivery(endpoint, rows.event("acme", subject="account 7")) for _ in range(4)][::-1]
    for _ in range(30):
        rows.delivery(endpoint)
    query, pages = "q=7", []
    while query:
        context = client.get(f"{LIST}?{query}").context
        query = context["older"]
        pages.append([row.delivery for row in context["rows"]])
    assert pages == [matches[:3], matches[3:]]


@pytest.mark.slow
def test_last_number_is_found(visitor: Visitor, admin_client: Client) -> None:
    endpoint, client = rows.endpoint("acme"), visitor("jo@acme")
    subjects = ("INV-2026-0042", "shops/7/orders/42", "order 42", "00042", "INV-2026-1042", "9f-3a42")
    deliveries = [rows.delivery(endpoint, rows.event("acme", subject=each)) for each in subjects]
    deliveries.append(rows.delivery(endpoint, rows.event("acme", owner_kind="bill", owner_id="26/0042")))
    for text, indexes in {"0042": [6, 3, 0], "42": [6, 3, 2, 1, 0], "inv 42": [0], "orders/42": [1]}.items():
        assert find(client, q=text) == [deliveries[index].public_id for index in indexes], text
        assert listed(admin_client, "delivery", q=text) == [deliveries[index].pk for index in indexes], text
    assert find(visitor("jo@birch"), q="0042") == []


def test_empty_pages_are_skipped(
    visitor: Visitor, orders: dict[str, Delivery], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(listing, "FIRST_SEARCH_SCAN_ROWS", 2)
    monkeypatch.setattr(keyset, "MAX_SCANNED_ROWS", 2)
    monkeypatch.setattr(keyset, "MAX_SKIP_SECONDS", 60)
    client, owned = visitor("jo@acme"), orders["owned"]
    for _ in range(60):
        rows.delivery(owned.endpoint)
    assert [row.delivery for row in client.get(LIST, {"type": "bill.due"}).context["rows"]] == [owned]
    assert find(client, q="bill.due") == [owned.public_id]
    next_page = LIST + client.get(LIST, {"q": "invoice"})["Refresh"].removeprefix("0; url=")
    assert [row.delivery for row in client.get(next_page).context["rows"]] == [owned]
    monkeypatch.setattr(keyset, "MAX_SKIP_SECONDS", 0)
    timed_out = client.get(next_page)
    assert "Search older events" in timed_out.text
    assert "Refresh" not in timed_out


def test_admin_tenant_prefix_ignores_case_but_its_id_does_not(admin_client: Client, orders: Any) -> None:
    for model in ("event", "auditentry"):
        (expected,) = listed(admin_client, model, q="tenant:Birch")
        assert listed(admin_client, model, q="Tenant: Birch") == [expected]
        assert listed(admin_client, model, q="tenant:bIRCH") == []


def test_api_has_exact_filters(visitor: Visitor, orders: dict[str, Delivery]) -> None:
    client, owned = visitor("jo@acme"), orders["owned"]
    for path in ("deliveries", f"webhooks/{owned.endpoint.public_id}/deliveries", "events"):
        for query, count in {
            "subject=Order 4711": 2,
            "subject=order 4711": 0,
            "subject=order 47": 0,
            "owner_kind=invoice&owner_id=INV-2026-42": 1,
            "owner_kind=order&owner_id=INV-2026-42": 0,
        }.items():
            assert len(client.get(f"/webhooks/v1/{path}?{query}").json()["data"]) == count, (path, query)
    (found,) = client.get("/webhooks/v1/deliveries", {"event_id": owned.event.public_id}).json()["data"]
    assert found["id"] == owned.public_id


@pytest.mark.slow
def test_hidden_subjects_cannot_be_searched(
    visitor: Visitor,
    orders: dict[str, Delivery],
) -> None:
    """The event has a sensitive type, or is older than the tenant's partnership."""
    event_types.event_type("user.created", permission="users:read")
    Tenant.objects.update_or_create(id="acme", defaults={"partner": Partner.objects.create(id="p")})
    for user, subject in (("jo@acme", "Alice"), ("pat@partner:p", "Order 4711")):
        client = visitor(user)
        assert len(find(client)) == len(orders)
        assert find(client, q=subject) == []
        assert client.get("/webhooks/v1/deliveries", {"subject": subject}).json()["data"] == []
        assert (
            client.get("/webhooks/v1/deliveries/export", {"q": subject, "format": "jsonl"}).getvalue() == b""
        )
        # The event list's filter reveals only what the unfiltered list shows.
        events = client.get("/webhooks/v1/events").json()["data"]
        filtered = client.get("/webhooks/v1/events", {"subject": subject}).json()["data"]
        assert filtered == [each for each in events if each["subject"] == subject]
        assert subject.encode() not in client.get("/portal/export/deliveries.csv").getvalue()
    assert find(visitor("jo@acme"), q=orders["named"].event.public_id) == [orders["named"].public_id]


def test_past_time_range_is_on_the_first_page(visitor: Visitor, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(keyset, "MAX_SCANNED_ROWS", 40)
    endpoint, times = rows.endpoint("acme"), [rows.NOW + timedelta(hours=hour) for hour in range(120)]
    ids = [
        rows.delivery(endpoint, rows.event("acme", recorded_at=at, fanned_out_at=at), created_at=at).public_id
        for at in times
    ]
    client = visitor("jo@acme")
    for start in (0, 27, 29, 58, 117):
        period = {"since": times[start].isoformat(), "until": times[start + 2].isoformat()}
        assert find(client, **period) == [ids[start + 1], ids[start]]


def test_next_page_keeps_the_search(visitor: Visitor) -> None:
    endpoint, client = rows.endpoint("acme"), visitor("jo@acme")
    rows.delivery(endpoint)
    oldest, *_ = (rows.delivery(endpoint, rows.event("acme", subject="a&b 7")) for _ in range(26))
    older = client.get(LIST, {"q": "a&b 7"}).context["older"]
    assert [row.delivery for row in client.get(f"{LIST}?{older}").context["rows"]] == [oldest]


def test_invalid_filter_shows_an_error_and_keeps_the_input(visitor: Visitor, orders: Any) -> None:
    client = visitor("jo@acme")
    for query in ({"since": "soon"}, {"since": "1d", "until": "2d"}, {"type": "order.*"}, {"q": "a\0"}):
        page = client.get(LIST, query)
        assert page.context["rows"] == []
        assert 'role="alert"' in page.text
        assert all(f'value="{value}"' in page.text for value in query.values())
        assert client.get("/portal/export/deliveries.csv", query).status_code == 400


def test_admin_search_ignores_case_and_combines_words(
    admin_client: Client, orders: dict[str, Delivery]
) -> None:
    deliveries = {**orders, "birch": Delivery.objects.get(endpoint__tenant_id="Birch")}
    for text, names in {
        "bIRCH": "birch",
        "Acme ORDER.paid": "longer paid",
        "order 471": "longer sent paid",
        "acme 4711 order.sent": "sent",
        "birch 4711": "",
        "acme bill.*, order.sent": "owned sent",
        "inv-2026": "owned",
        "sipa": "turkish",
        f"{orders['paid'].endpoint.public_id.lower()} order.paid": "longer paid",
    }.items():
        assert listed(admin_client, "delivery", q=text) == [deliveries[name].pk for name in names.split()], (
            text
        )
    assert listed(admin_client, "endpoint", q="BIRCH hooks.test") == [deliveries["birch"].endpoint_id]


@pytest.mark.pg
@pytest.mark.usefixtures("truncated_tables")
def test_search_uses_the_indexes(visitor: Visitor, orders: Any) -> None:
    with connection.cursor() as cursor:
        cursor.execute(
            """INSERT INTO webhooks_app_event (public_id, type, tenant_id, environment, subject, owner_kind,
            owner_id, occurred_at, recorded_at, fan_out_cursor)
            SELECT 'old' || n, 'order.paid', 'acme', 'live', 'order ' || n, 'cart', 'C-9-' || n,
            now(), now(), 0
            FROM generate_series(1, 10000) n"""
        )
        cursor.execute("ANALYZE webhooks_app_event")
    client = visitor("jo@acme")
    with explained(analyze=True) as plans:
        assert len(find(client, q="order 4711")) == 2
        assert find(client, q="123456") == []
        assert len(client.get("/webhooks/v1/deliveries?subject=Order 4711").json()["data"]) == 2
    assert plans.most_read("webhooks_app_event") <= search.RECENT_EVENTS + 1
    with pytest.MonkeyPatch.context() as patch, explained(analyze=True) as plans:
        patch.setattr(search, "MAX_INDEX_MATCHES", 100)
        patch.setattr(search, "RECENT_EVENTS", 10)
        assert find(client, q="refund 2") == []
    assert plans.most_read("webhooks_app_event") <= 101, "a common prefix must not be read in full"
