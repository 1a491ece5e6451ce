"""Exports of deliveries and attempts from the portal, the admin and the API."""

import csv
import io
import json
from collections.abc import Callable
from datetime import timedelta
from typing import Any

import pytest
from asgiref.sync import async_to_sync
from django.contrib.auth.models import Permission, User
from django.db.models import F
from django.test import Client

from tests.support.api import rows
from webhooks_app.admin import base, event_search
from webhooks_app.db import chunks
from webhooks_app.models import Delivery, EndpointState, RateBucket

API, ADMIN = "/webhooks/v1", "/admin/webhooks_app"
Visitor = Callable[[str], Client]


def read(response: Any) -> list[dict[str, Any]]:
    assert response["Content-Disposition"].startswith("attachment;")
    text = b"".join(response.streaming_content).decode("utf-8-sig")
    if response["Content-Type"].startswith("text/csv"):
        return list(csv.DictReader(io.StringIO(text, newline="")))
    return [json.loads(line) for line in text.splitlines()]


@pytest.fixture
def failed(monkeypatch: pytest.MonkeyPatch) -> list[Delivery]:
    """Five failed deliveries of acme, newest first, which span several chunks."""
    monkeypatch.setattr(chunks, "CHUNK_SIZE", 2)
    acme, birch = rows.endpoint("acme"), rows.endpoint("birch")
    for _ in range(5):
        for endpoint, state in ((acme, "exhausted"), (acme, "delivered"), (birch, "exhausted")):
            rows.attempt(endpoint, rows.delivery(endpoint, state=state, finished_at=rows.NOW))
    return list(acme.deliveries.filter(state="exhausted").order_by("-pk"))


@pytest.mark.slow
@pytest.mark.parametrize("file_format", ["csv", "jsonl"])
def test_export_has_every_match_once(
    visitor: Visitor,
    admin_client: Client,
    failed: list[Delivery],
    file_format: str,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(base, "MAX_SCANNED_ROWS", 2)
    monkeypatch.setattr(event_search, "MAX_MATCHES_PER_FIELD", 2)
    reader = visitor("jo@acme!")
    for table, column in (("deliveries", "id"), ("attempts", "delivery_id")):
        exported = read(reader.get(f"/portal/export/{table}.{file_format}?state=failed&type=order.paid"))
        assert [row[column] for row in exported] == [each.public_id for each in failed]
        assert read(reader.get(f"{API}/{table}/export?status=dead&format={file_format}")) == exported
        assert (
            read(admin_client.get(f"{ADMIN}/delivery/export/{table}.{file_format}?state=failed&q=Acme"))
            == exported
        )
        assert read(reader.get(f"/portal/export/{table}.{file_format}?q=404")) == []


def test_exported_values_match_the_api(
    visitor: Visitor, admin_client: Client, failed: list[Delivery]
) -> None:
    client, endpoint = visitor("jo@acme"), failed[0].endpoint
    rows.attempt(endpoint)
    for path in (f"{API}/deliveries", f"{API}/webhooks/{endpoint.public_id}/attempts"):
        exported = read(client.get(f"{path}/export?format=jsonl"))
        for row, listed in zip(exported, client.get(path).json()["data"], strict=True):
            assert {**row, **listed} == {**listed, **row}
    assert {row["state_name"] for row in read(client.get(f"{API}/deliveries/export"))} == {
        "Failed",
        "Delivered",
    }
    assert len(read(admin_client.get(f"{ADMIN}/attempt/export/attempts.csv?trigger=test"))) == 1


@pytest.mark.parametrize(
    "hold", [{"paused_at": rows.NOW}, {"held_from": rows.NOW}, {"enabled": False}, {"breaker": "open"}, {}]
)
def test_state_names_are_those_of_0_3_0(visitor: Visitor, hold: dict[str, Any]) -> None:
    endpoint = rows.endpoint("acme")
    rows.delivery(endpoint, state="delivered", finished_at=rows.NOW)
    rows.delivery(endpoint, attempts=1, last_error="timeout")
    rows.delivery(endpoint)
    EndpointState.objects.update(**hold)
    exported = read(visitor("jo@acme").get(f"{API}/deliveries/export"))
    pending = ["Held", "Held"] if hold else ["Waiting", "Retrying"]
    assert [row["state_name"] for row in exported] == [*pending, "Delivered"]


def test_formulas_stay_text(visitor: Visitor) -> None:
    cells = {text: f"'{text}" for text in ("=1+1", "+49 30", "-5", "@SUM(A1)", " =1", "\tx", "\uff1d1")}
    cells |= {"a;=1": "a;'=1", 'ü, "a-b"\n\u2028c': 'ü, "a-b"\n\u2028c'}
    endpoint, client = rows.endpoint("acme"), visitor("jo@acme")
    for subject in reversed(cells):
        rows.delivery(endpoint, rows.event("acme", subject=subject))
    for file_format, expected in (("csv", cells.values()), ("jsonl", cells)):
        exported = read(client.get(f"/portal/export/deliveries.{file_format}"))
        assert [row["subject"] for row in exported] == list(expected)


def test_oversized_export_is_rejected(
    visitor: Visitor, admin_client: Client, failed: Any, settings: Any
) -> None:
    settings.WEBHOOKS = {**settings.WEBHOOKS, "MAX_EXPORT_ROWS": 5, "MAX_CONCURRENT_EXPORTS": 1}
    client = visitor("jo@acme")
    for path in ("/portal/export/deliveries.csv", f"{API}/attempts/export"):
        response = client.get(path)
        assert response.status_code == 400
        assert "at most 5 rows" in response.text
    assert "at most 5 rows" in admin_client.get(f"{ADMIN}/delivery/export/deliveries.csv", follow=True).text
    assert len(read(client.get(f"{API}/deliveries/export?status=dead"))) == 5


def test_concurrent_exports_are_limited(visitor: Visitor, settings: Any) -> None:
    settings.WEBHOOKS = {**settings.WEBHOOKS, "MAX_CONCURRENT_EXPORTS": 2}

    def start(tenant: str) -> Any:
        return visitor(f"jo@{tenant}").get(f"{API}/deliveries/export")

    responses = [start(tenant) for tenant in ("acme", "acme", "birch", "cedar")]
    assert [each.status_code for each in responses] == [200, 429, 200, 429]
    assert responses[1]["Retry-After"] == "30"
    read(responses[0])
    assert start("cedar").status_code == 200
    # The slots of crashed processes expire.
    RateBucket.objects.update(updated_at=F("updated_at") - timedelta(minutes=3))
    assert start("birch").status_code == 200


def test_staff_needs_the_permissions_of_the_list(client: Client) -> None:
    rows.delivery(rows.endpoint("acme"), rows.event("acme", subject="order 1"))
    user = User.objects.create_user("clerk", is_staff=True)
    client.force_login(user)
    paths = (f"{ADMIN}/delivery/export/{{}}.csv", f"{API}/{{}}/export")
    assert {client.get(path.format("deliveries")).status_code for path in paths} == {403}
    user.user_permissions.set(Permission.objects.filter(codename="view_delivery"))
    for path in paths:
        (row,) = read(client.get(path.format("deliveries")))
        assert (row["event_type"], row["subject"], row["tenant_id"]) == ("order.paid", "", "")
        assert read(client.get(path.format("deliveries"), {"q": "order 1"})) == []
        assert client.get(path.format("attempts")).status_code == 403


def test_asgi_download_reads_rows_on_demand(visitor: Visitor, failed: list[Delivery]) -> None:
    response: Any = visitor("jo@acme").get(f"{API}/deliveries/export?status=dead")

    async def download() -> bytes:
        parts = aiter(response)
        start = await anext(parts) + await anext(parts)
        await Delivery.objects.aupdate(last_error="timeout")
        return start + b"".join([part async for part in parts])

    assert async_to_sync(download)().count(b"timeout") == len(failed) - 1


def test_admin_exports_a_period_whose_keys_are_out_of_order(admin_client: Client) -> None:
    """A delivery's time is the start of its transaction, so later keys can have earlier times."""
    endpoint = rows.endpoint("acme")
    times = [rows.NOW + timedelta(minutes=minutes) for minutes in (1, -4, -4, -4, -4, 2)]
    first, *_, last = (
        rows.delivery(endpoint, pk=10**6 + index * 10**4, created_at=at) for index, at in enumerate(times)
    )
    response = admin_client.get(f"{ADMIN}/delivery/export/deliveries.jsonl", {"since": rows.NOW.isoformat()})
    assert {row["id"] for row in read(response)} == {first.public_id, last.public_id}
