"""URL names and pagination cursors from earlier releases keep working."""

import hashlib
import json
import time
from collections.abc import Callable
from typing import Any

import pytest
from django.core.signing import Signer, TimestampSigner
from django.urls import resolve, reverse

from tests.support.api import rows
from tests.support.api.client import ROOT, Api, errors
from webhooks_app.models import ApiKey


@pytest.mark.parametrize(
    ("name", "path"),
    [
        ("attempt", "attempts/ID"),
        ("audit", "audit"),
        ("deliveries", "deliveries"),
        ("deliveries-retry", "deliveries/bulk-retry"),
        ("delivery", "deliveries/ID"),
        ("event", "events/ID"),
        ("event-types", "event-types"),
        ("events", "events"),
        ("events-batch", "events/batch"),
        ("job", "jobs/ID"),
        ("jobs", "jobs"),
        ("webhook", "webhooks/ID"),
        ("webhook-attempts", "webhooks/ID/attempts"),
        ("webhook-deliveries", "webhooks/ID/deliveries"),
        ("webhook-missed", "webhooks/ID/missed"),
        ("webhook-recover", "webhooks/ID/recover"),
        ("webhook-rotate", "webhooks/ID/rotate-secret"),
        ("webhooks", "webhooks"),
        ("webhooks-health", "webhooks/health"),
        ("webhooks-match", "webhooks/match"),
    ],
)
def test_url_name_from_first_release_leads_to_the_current_view(name: str, path: str) -> None:
    url = reverse(f"webhooks_app:{name}", kwargs={"id": "ID"} if "ID" in path else {})
    assert url == f"{ROOT}/{path}"
    assert resolve(url).url_name not in (name, "route-not-found")


def fingerprint(path: str, filters: dict[str, str]) -> str:
    """Return the hash with which both releases bind a cursor to a list and to the only API key."""
    caller = json.dumps(["key", ApiKey.objects.get().public_id, "tenant", "a", "live"])
    listing = [hashlib.sha256(caller.encode()).hexdigest(), ROOT + path, sorted(filters.items())]
    return hashlib.sha256(json.dumps(listing).encode()).hexdigest()


def cursor_from_0_1(key: list[Any], path: str, filters: dict[str, str], age: int = 0) -> str:
    content = [key, fingerprint(path, filters)[:32], int(time.time()) - age]
    return Signer(salt="webhooks_app.api.cursor.2", sep=".").sign_object(content)


def cursor_from_0_2(key: list[Any], path: str, filters: dict[str, str]) -> str:
    salt = f"webhooks_app.api.cursor.3 {fingerprint(path, filters)}"
    return TimestampSigner(salt=salt, sep=".").sign_object(key)


def test_released_cursors_continue_a_filtered_event_list(mine: Api) -> None:
    older, newer = rows.event(), rows.event()
    key, since = [rows.NOW.isoformat(), newer.pk], "2026-09-01 00:00:00+00:00"
    for cursor in (
        cursor_from_0_1(key, "/events", {"type": "order.paid", "since": since}),
        cursor_from_0_2(key, "/events", {"type": "order.paid", "occurred_at__gte": since}),
    ):
        query = {"type": "order.paid", "since": "2026-09-01T02:00:00+02:00", "cursor": cursor}
        assert [each["id"] for each in mine.get("/events", query).json()["data"]] == [older.public_id]


def test_released_cursors_continue_delivery_and_attempt_lists(mine: Api) -> None:
    endpoint = rows.endpoint()
    older, newer = rows.delivery(endpoint), rows.delivery(endpoint)
    first, second = rows.attempt(endpoint), rows.attempt(endpoint)
    filters = {"event_type": "order.paid"}
    for path, key, expected in (
        ("/deliveries", [newer.event_id, newer.pk], older),
        (f"/webhooks/{endpoint.public_id}/deliveries", [newer.event_id], older),
        (f"/webhooks/{endpoint.public_id}/attempts", [str(second.pk)], first),
    ):
        for cursor in (cursor_from_0_1(key, path, filters), cursor_from_0_2(key, path, filters)):
            page = mine.get(path, {**filters, "cursor": cursor}).json()
            assert [each["id"] for each in page["data"]] == [expected.public_id]


def test_old_cursor_expires_and_is_bound_to_its_caller_and_list(mine: Api, api: Callable[..., Api]) -> None:
    expired = cursor_from_0_1([1], "/webhooks", {}, age=24 * 3600 + 1)
    assert mine.get("/webhooks", {"cursor": expired}).json()["code"] == "cursor_expired"
    query = {"cursor": cursor_from_0_1([1], "/webhooks", {})}
    assert mine.get("/webhooks", query).status_code == 200
    assert "cursor" in errors(mine.get("/jobs", query))
    assert "cursor" in errors(mine.get("/webhooks", {**query, "tenant_id": "a"}))
    assert "cursor" in errors(api("tenant:b").get("/webhooks", query))
