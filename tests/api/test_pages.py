"""Pagination of long lists: bounded scans, cursor expiry and index ordering."""

import time
from collections.abc import Callable
from datetime import timedelta
from types import SimpleNamespace
from typing import Any

import pytest

from tests.api.listing import walk
from tests.support.api import rows
from tests.support.api.client import Api, errors
from tests.support.clocks import replace_time_function
from webhooks_app.actions.deliveries import newest
from webhooks_app.api.pagination import KeysetPagination
from webhooks_app.db import keyset
from webhooks_app.db.keyset import build_after_filter, build_range_filter
from webhooks_app.models import Endpoint, Tenant

pytestmark = pytest.mark.django_db

LATER = rows.NOW + timedelta(hours=1)


@pytest.fixture
def small_limits(monkeypatch: pytest.MonkeyPatch) -> int:
    """Limit each page to scanning four rows."""
    monkeypatch.setattr(keyset, "MAX_SCANNED_ROWS", 4)
    return 4


def ids(pages: list[list[str]]) -> list[str]:
    return [row for page in pages for row in page]


def test_a_page_of_large_webhooks_ends_early(api: Callable[..., Api]) -> None:
    identities = [f"{n:>040}" for n in range(1_000)]  # Each takes 44 bytes in a list.
    endpoints = [rows.endpoint("a", identity_ids=identities).public_id for _ in range(12)]
    mine, found, query = api("tenant:a"), [], {"limit": 100}
    for size in (5, 5, 2):
        page = mine.get("/webhooks", query).json()
        assert len(page["data"]) == size
        found += [each["id"] for each in page["data"]]
        query = {"limit": 100, "cursor": page["next_cursor"]}
    assert found == endpoints[::-1]
    assert page["next_cursor"] is None


def test_short_filtered_pages_omit_no_rows(mine: Api, small_limits: int) -> None:
    endpoint = rows.endpoint()
    created = [rows.delivery(endpoint, last_error="timeout" if n % 7 == 0 else "") for n in range(15)]
    path = f"/webhooks/{endpoint.public_id}/deliveries"
    pages = walk(mine, path, error="timeout", limit=2)
    assert ids(pages) == [each.public_id for each in created[::-1] if each.last_error]
    assert [len(page) for page in pages] == [1, 1, 1, 0]
    assert ids(walk(mine, path, limit=2)) == [each.public_id for each in created[::-1]]


def test_event_type_filter_checks_scanned_deliveries(mine: Api, small_limits: int) -> None:
    endpoint, other = rows.endpoint(), rows.endpoint()
    events = [rows.event(type="order.paid" if n % 6 == 0 else "order.sent") for n in range(15)]
    created = [rows.delivery(endpoint, event) for event in events]
    theirs = [rows.delivery(other, event) for event in events]
    paid, theirs_paid = (
        [each.public_id for each in group[::-6][:3]] for group in (created[:13], theirs[:13])
    )
    pages = walk(mine, f"/webhooks/{endpoint.public_id}/deliveries", event_type="order.paid", limit=1)
    assert ids(pages) == paid
    both = [each for pair in zip(theirs_paid, paid, strict=True) for each in pair]
    assert ids(walk(mine, "/deliveries", event_type="order.paid", limit=1)) == both
    assert ids(walk(mine, "/deliveries", event_type="nobody.sends")) == []


def test_dead_filter_scans_only_dead_deliveries(mine: Api, small_limits: int) -> None:
    endpoint = rows.endpoint()
    state = {0: "exhausted", 9: "expired"}
    created = [rows.delivery(endpoint, state=state.get(n, "delivered")) for n in range(10)]
    path = f"/webhooks/{endpoint.public_id}/deliveries"
    dead = [created[9].public_id, created[0].public_id]
    assert walk(mine, path, status="dead") == [dead]
    assert walk(mine, path, state="exhausted") == [dead[1:]]
    assert walk(mine, "/deliveries", status="dead") == [dead]


def test_status_filter_matches_replay_statuses(mine: Api) -> None:
    endpoint = rows.endpoint()
    fields: dict[str, dict[str, Any]] = {
        "dead": {"state": "exhausted"},
        "failed": {"attempts": 1, "last_error": "timeout"},
        "succeeded": {"state": "delivered", "first_delivered_at": rows.NOW},
        "": {},
    }
    created = {name: rows.delivery(endpoint, **values).public_id for name, values in fields.items()}
    for name in ("dead", "failed", "succeeded"):
        assert walk(mine, "/deliveries", status=name) == [[created[name]]]


@pytest.mark.slow
@pytest.mark.parametrize("merged", [200, 1])
@pytest.mark.parametrize("inspected", [10_000, 6])
def test_deliveries_of_all_webhooks_are_listed_once(
    mine: Api, monkeypatch: pytest.MonkeyPatch, merged: int, inspected: int
) -> None:
    monkeypatch.setattr(newest, "MAX_MERGED_OWNERS", merged)
    monkeypatch.setattr(keyset, "MAX_SCANNED_ROWS", inspected)
    owners = [rows.endpoint(), rows.endpoint(), rows.endpoint()]
    foreign = rows.endpoint("b")
    created = []
    for n in range(12):
        about = rows.event()
        chosen = owners[:1] if n % 3 == 0 else owners
        for each in [*chosen, foreign]:
            delivery = rows.delivery(each, about, last_error="reset" if n == 2 else "")
            created += [(about.pk, delivery.pk, delivery.public_id, each.pk, n)]
    expected = [row for row in sorted(created, reverse=True) if row[3] != foreign.pk]
    assert ids(walk(mine, "/deliveries", limit=5)) == [row[2] for row in expected]
    if inspected > 7:
        assert [len(page) for page in walk(mine, "/deliveries", limit=7)] == [7, 7, 7, 7]
    failed = [row[2] for row in expected if row[4] == 2]
    assert ids(walk(mine, "/deliveries", limit=2, error="reset")) == failed
    ours = [row[2] for row in expected if row[3] == owners[1].pk]
    assert ids(walk(mine, "/deliveries", limit=2, webhook_id=owners[1].public_id)) == ours


def test_hidden_rows_do_not_hide_visible_rows(api: Callable[..., Api]) -> None:
    """A partner's jobs are read per tenant, and test jobs are hidden from a live key."""
    tenants = ["x", "y", "z"]
    Tenant.objects.bulk_create(Tenant(id=each, partner_id="p") for each in tenants)
    created = [
        rows.job(rows.endpoint(each), environment=environment).public_id
        for environment in ("live", "test")
        for each in tenants
    ]
    assert ids(walk(api("partner:p"), "/jobs", limit=2)) == created[2::-1]


def test_delivery_list_without_webhooks(api: Callable[..., Api]) -> None:
    assert walk(api("tenant:d"), "/deliveries") == walk(api("tenant:d"), "/deliveries", status="dead") == [[]]


def test_listed_delivery_includes_webhook_id(api: Callable[..., Api]) -> None:
    first, second = rows.endpoint("a"), rows.endpoint("c")
    created = [rows.delivery(each) for each in (first, second)]
    shown = api("platform").get("/deliveries").json()["data"]
    assert [row["webhook_id"] for row in shown] == [second.public_id, first.public_id]
    assert walk(api("platform"), "/deliveries", tenant_id="a") == [[created[0].public_id]]
    assert walk(api("partner:p"), "/deliveries") == [[created[0].public_id]]
    assert api("platform").get(f"/deliveries/{created[1].public_id}").json() == shown[0]


def test_tenant_events_are_sorted_by_occurred_at(api: Callable[..., Api], small_limits: int) -> None:
    late = rows.event(occurred_at=LATER, partner_id="p")
    early = [rows.event(partner_id="p", type="x.y" if n == 0 else "order.paid") for n in range(6)]
    by_time = [late.public_id, *(each.public_id for each in early[::-1])]
    for caller in (api(), api("partner:p")):
        assert ids(walk(caller, "/events", limit=2)) == by_time
        assert walk(caller, "/events", type="x.y") == [[], [early[0].public_id]]
        assert walk(caller, "/events", since=LATER.isoformat()) == [[late.public_id]]
        assert ids(walk(caller, "/events", until=LATER.isoformat())) == by_time[1:]
    assert ids(walk(api("platform"), "/events", limit=2)) == [*by_time[1:], late.public_id]
    assert ids(walk(api("platform"), "/events", tenant_id="a", limit=2)) == by_time


def test_events_of_a_rare_environment(api: Callable[..., Api], small_limits: int) -> None:
    created = rows.event(environment="test")
    for _ in range(9):
        rows.event()
    assert walk(api(environment="test"), "/events") == [[created.public_id]]


def test_filters_of_events(mine: Api) -> None:
    one = rows.event(owner_kind="order", owner_id="1", identity_id="u1").public_id
    two = rows.event(owner_kind="order", owner_id="2").public_id
    rows.event(owner_kind="cart", owner_id="1")
    assert walk(mine, "/events", owner_kind="order") == [[two, one]]
    assert walk(mine, "/events", owner_kind="order", owner_id="1") == [[one]]
    assert walk(mine, "/events", identity_id="u1") == [[one]]


def test_filters_of_attempts(mine: Api) -> None:
    endpoint = rows.endpoint()
    good = rows.attempt(endpoint, rows.delivery(endpoint), created_at=rows.NOW).public_id
    bad = rows.attempt(endpoint, status="failed", error="status_5xx", http_status=502).public_id
    path = f"/webhooks/{endpoint.public_id}/attempts"
    assert walk(mine, path, trigger="schedule") == [[good]]
    assert walk(mine, path, error="status_5xx") == walk(mine, path, http_status=502) == [[bad]]


def test_attempts_filtered_by_time_range(mine: Api) -> None:
    endpoint, path = rows.endpoint(), "/webhooks/{}/attempts"
    timestamps = [rows.NOW + timedelta(minutes=n) for n in range(4)]
    attempts = [rows.attempt_at(endpoint, timestamp).public_id for timestamp in timestamps]
    path = path.format(endpoint.public_id)
    assert walk(mine, path, since=timestamps[1].isoformat(), until=timestamps[3].isoformat()) == [
        attempts[2:0:-1]
    ]
    assert walk(mine, path, since="0001-01-01T00:00:00Z") == [attempts[::-1]]
    assert walk(mine, path, until="9999-12-31T23:59:59Z") == [attempts[::-1]]
    assert (
        walk(mine, path, since="9999-12-31T23:59:59Z")
        == walk(mine, path, until="0001-01-01T00:00:01Z")
        == [[]]
    )


def test_get_attempt(mine: Api) -> None:
    endpoint = rows.endpoint()
    attempt = rows.attempt(endpoint, rows.delivery(endpoint))
    shown = mine.get(f"/attempts/{attempt.public_id}").json()
    assert shown == mine.get(f"/webhooks/{endpoint.public_id}/attempts").json()["data"][0]
    assert shown["webhook_id"] == endpoint.public_id


def test_cursor_expires_after_a_day(mine: Api, monkeypatch: pytest.MonkeyPatch) -> None:
    for _ in range(3):
        rows.endpoint()
    cursor = mine.get("/webhooks", {"limit": 1}).json()["next_cursor"]
    now = time.time()
    replace_time_function(monkeypatch, "time", lambda: now + 24 * 3600 - 60)
    assert mine.get("/webhooks", {"limit": 1, "cursor": cursor}).status_code == 200
    replace_time_function(monkeypatch, "time", lambda: now + 24 * 3600 + 60)
    response = mine.get("/webhooks", {"limit": 1, "cursor": cursor})
    assert (response.status_code, response.json()["code"]) == (410, "cursor_expired")
    # Another caller's cursor is reported as invalid, regardless of its age.
    assert list(errors(mine.get("/webhooks", {"limit": 1, "cursor": cursor, "tenant_id": "a"}))) == ["cursor"]


def test_cursor_round_trip() -> None:
    request, seen = SimpleNamespace(auth=rows.OPERATOR, path="/x"), []

    def read(last: Any, limit: int) -> Any:
        seen.append(last)
        return [], (5, rows.NOW, "é" * 20)

    pages, query = KeysetPagination(), {"limit": 1}
    for _ in range(2):
        pages.paginate(read, request, SimpleNamespace(filters={}, query=query))
        query = {"limit": 1, "cursor": pages.next_cursor}
    assert seen == [None, [5, str(rows.NOW), "é" * 20]]


def test_composite_keys_are_compared_as_tuples() -> None:
    endpoints = [Endpoint(pk=pk, url=url) for pk, url in enumerate("aab0", 1)]
    Endpoint.objects.bulk_create(_dated(endpoints))
    order = sorted(endpoints, key=lambda each: (each.url, each.pk), reverse=True)
    for index, each in enumerate(order):
        key = (each.url, each.pk)
        follow = Endpoint.objects.filter(build_range_filter(("url", "pk"), key, None))
        others = Endpoint.objects.filter(build_range_filter(("url", "pk"), None, key))
        assert set(follow) == set(order[index + 1 :])
        assert set(others) == set(order[: index + 1])
        assert set(Endpoint.objects.filter(build_after_filter(("url", "pk"), key))) == set(order[:index])


def _dated(created: list[Endpoint]) -> list[Endpoint]:
    for each in created:
        each.public_id = f"whk_{each.pk}"
        each.created_at = each.updated_at = rows.NOW
    return created


def test_audit_log(api: Callable[..., Api]) -> None:
    mine, endpoint = api(), rows.endpoint()
    mine.post(f"/webhooks/{endpoint.public_id}/pause")
    shown = mine.get("/audit", {"target_id": endpoint.public_id}).json()["data"]
    assert [row["action"] for row in shown] == ["webhook.paused", "webhook.registered"]
    assert shown[0]["actor"]["kind"] == "key"
    assert shown[0]["actor"]["id"].startswith("key_")
    assert shown[1]["actor"] == {"kind": "command", "id": None}
    assert shown[0]["target"] == {"type": "webhook", "id": endpoint.public_id}
    assert walk(mine, "/audit", action="webhook.paused") == [[shown[0]["id"]]]
    assert walk(mine, "/audit", since="2999-01-01T00:00:00Z") == [[]]
    # A platform key is not an operator.
    assert api("platform").get("/audit").json()["data"][-1]["actor"]["id"] is None


def test_jobs(mine: Api) -> None:
    endpoint = rows.endpoint()
    created = rows.job(endpoint)
    failed = rows.job(endpoint, kind="bulk_retry", state="failed", error="why", total=None)
    assert mine.get(f"/jobs/{created.public_id}").json() == {
        "id": created.public_id,
        "kind": "recover",
        "state": "queued",
        "webhook_id": endpoint.public_id,
        "total": 7,
        "done": 0,
        "skipped": 0,
        "superseded": 0,
        "failed": 0,
        "remaining": 7,
        "wait_reason": "queued",
        "selection": None,
        "tenant_id": endpoint.tenant_id,
        "created_at": "2026-10-01T12:00:00.123Z",
        "started_at": None,
        "finished_at": None,
        "error": None,
    }
    assert mine.get(f"/jobs/{failed.public_id}").json()["error"] == "why"
    for query in ({"kind": "bulk_retry"}, {"state": "failed"}):
        assert walk(mine, "/jobs", **query) == [[failed.public_id]]
    assert walk(mine, "/jobs", webhook_id=endpoint.public_id) == [[failed.public_id, created.public_id]]


def test_a_job_is_cancelled(mine: Api) -> None:
    endpoint = rows.endpoint()
    created, ended = rows.job(endpoint), rows.job(endpoint, state="succeeded")
    for _ in range(2):
        assert mine.post(f"/jobs/{created.public_id}/cancel").json()["state"] == "cancelled"
    assert mine.post(f"/jobs/{ended.public_id}/cancel").json()["code"] == "job_ended"


@pytest.mark.parametrize("scope", ["tenant:a", "partner:p"])
def test_pagination_does_not_leak_other_environment(
    api: Callable[..., Api], small_limits: int, scope: str
) -> None:
    """A short page must not reveal that such events exist, nor a cursor when they occurred."""
    for n in range(9):
        rows.event("a", partner_id="p", occurred_at=rows.NOW + timedelta(seconds=n))
    test = api(scope, environment="test")
    for query in ({}, {"tenant_id": "a"}, {"since": rows.NOW.isoformat()}):
        assert test.get("/events", query).json() == {"data": [], "next_cursor": None}
    mine = [rows.event("a", partner_id="p", environment="test") for _ in range(2)]
    assert walk(test, "/events", type="order.paid") == [[each.public_id for each in mine[::-1]]]
    assert len(ids(walk(api(scope), "/events"))) == 9


def test_pagination_does_not_leak_events_to_partner(api: Callable[..., Api], small_limits: int) -> None:
    """A short page must not reveal that such events exist."""
    for _ in range(9):
        rows.event("foreign")
    mine = [rows.event("a", partner_id="p") for _ in range(2)]
    partner = api("partner:p")
    for tenant in ("foreign", "nobody"):
        assert partner.get(f"/events?tenant_id={tenant}").json() == {"data": [], "next_cursor": None}
    assert ids(walk(partner, "/events", tenant_id="a")) == [each.public_id for each in mine[::-1]]
