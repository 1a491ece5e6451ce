"""Storage quotas limit customers' disk usage and report the remaining space."""

import json
import logging
import math
from collections.abc import Callable
from datetime import timedelta
from typing import Any

import pytest
from django.test import Client
from django.urls import reverse
from django.utils import timezone

from tests.support.actions.builders import together
from tests.support.api import rows
from tests.support.api.client import Api, check_problem
from tests.support.pipeline.driving import committed
from webhooks_app.actions.access import quotas
from webhooks_app.actions.retention.prune import prune
from webhooks_app.db import transactions
from webhooks_app.db.transactions import Tx
from webhooks_app.destinations import https
from webhooks_app.models import (
    AuditEntry,
    Delivery,
    Endpoint,
    IdempotencyRecord,
    Job,
    OutboxEntry,
    RateBucket,
    Tenant,
)
from webhooks_app.pipeline.sending import manual

pytestmark = pytest.mark.django_db
LIMIT = 10 * 1024**3
DAY = timedelta(days=1)
EVENT = {"type": "order.paid", "data": {"text": "x" * 10_000}}


NOW = timezone.now()


@pytest.fixture(autouse=True)
def frozen_clock(monkeypatch: pytest.MonkeyPatch) -> None:
    """Freeze the clock, because quotas refill every second."""
    monkeypatch.setattr(transactions, "translate", lambda _: NOW)


def set_remaining_bytes(size: float, key: str = "storage:tenant:a", *, days: float = 0) -> None:
    """Set the remaining bytes, optionally as of some days ago."""
    values = {"tokens": size, "updated_at": NOW - days * DAY}
    RateBucket.objects.update_or_create(key=key, defaults=values)


def remaining_bytes(response: Any) -> int:
    assert response["Storage-Limit"] == str(LIMIT)
    return int(response["Storage-Remaining"])


def test_responses_report_remaining_quota(mine: Api) -> None:
    first = mine.post("/events", EVENT)
    cost = len(OutboxEntry.objects.get().body) + quotas.ROW_BYTES
    assert remaining_bytes(first) == LIMIT - cost
    assert remaining_bytes(mine.post("/events/batch", {"events": [EVENT] * 3})) == LIMIT - 4 * cost


def test_request_over_quota_is_rejected_with_retry_after(mine: Api) -> None:
    set_remaining_bytes(25_000)
    rejected = mine.post("/events/batch", {"events": [EVENT] * 3}, HTTP_IDEMPOTENCY_KEY="k")
    check_problem(rejected)
    assert (rejected.status_code, rejected.json()["code"]) == (429, "storage_quota_exceeded")
    assert rejected.json()["retryable"] is True
    # Three events cost 10,173 bytes plus 1 kB each. The quota refills by 10 GiB in 30 days.
    missing = 3 * (10_173 + quotas.ROW_BYTES) - 25_000
    assert int(rejected["Retry-After"]) == math.ceil(missing / (LIMIT / 30 / 86_400))
    assert not OutboxEntry.objects.exists()
    assert not IdempotencyRecord.objects.exists(), "it may be repeated with the same key"
    assert mine.post("/events/batch", {"events": [EVENT] * 2}, HTTP_IDEMPOTENCY_KEY="k").status_code == 202


def test_quota_refills_over_retention_period(mine: Api) -> None:
    for days, share in ((15, 0.5), (90, 1)):
        set_remaining_bytes(0, days=days)
        assert remaining_bytes(mine.post("/events", EVENT)) == pytest.approx(LIMIT * share, rel=0.001)


def test_duplicate_events_have_a_small_charge(mine: Api) -> None:
    """The response is stored for each new Idempotency-Key."""
    known = {**EVENT, "event_id": "e1"}
    before, after = (remaining_bytes(mine.post("/events", known)) for _ in range(2))
    assert before - after == quotas.ROW_BYTES


def test_event_is_charged_for_derived_rows(mine: Api, api: Callable[..., Api]) -> None:
    """Deliveries to the caller's endpoints are charged. Deliveries above its scope are not."""
    plain = LIMIT - remaining_bytes(mine.post("/events", EVENT))
    for owner in ("tenant:a", "tenant:a", "tenant:b", "partner:p", "platform"):
        api(owner).post("/webhooks", {"url": f"https://x.hooks.test/{owner}", "events": ["order.*"]})
    other = {**EVENT, "type": "other.paid"}
    owned = {**EVENT, "owner": {"kind": "order", "id": "1"}}
    costs = []
    for event in (EVENT, other, owned, owned):
        set_remaining_bytes(LIMIT)
        OutboxEntry.objects.all().delete()
        response = mine.post("/events", event)
        costs.append(LIMIT - remaining_bytes(response) - len(OutboxEntry.objects.get().body))
    # The owner's sequence counter is kept permanently.
    assert costs == [3 * quotas.ROW_BYTES, quotas.ROW_BYTES, 4 * quotas.ROW_BYTES, 3 * quotas.ROW_BYTES]
    assert plain < 3 * quotas.ROW_BYTES + 10_000
    set_remaining_bytes(LIMIT, "storage:partner:p")
    response = api("partner:p").post("/events", {**EVENT, "type": "order.sent", "tenant_id": "a"})
    body = OutboxEntry.objects.get(type="order.sent").body
    assert LIMIT - remaining_bytes(response) == len(body) + 4 * quotas.ROW_BYTES


def test_long_filters_stay_in_the_database(mine: Api, monkeypatch: pytest.MonkeyPatch) -> None:
    """Loading 800 endpoints with 230 kB of identities each would take 180 MB per event."""
    plain = LIMIT - remaining_bytes(mine.post("/events", {**EVENT, "identity_id": "é1"}))
    for filtered in ([f"{n:0100}" for n in range(400)] + ["é1"], ["é2"], [], None):
        rows.endpoint(identity_ids=filtered)
    manual = rows.endpoint()
    read: list[Any] = []
    fetch = Tx.fetchall

    def rows_of(tx: Tx) -> list[Any]:
        read.extend(found := fetch(tx))
        return found

    monkeypatch.setattr(Tx, "fetchall", rows_of)
    for value, matching in ((None, 3), (["é1", 7], 3), ([7], 2), ("é1", 2), ({"é1": 1}, 2)):
        Endpoint.objects.filter(pk=manual.pk).update(identity_ids=value)
        set_remaining_bytes(LIMIT)
        cost = LIMIT - remaining_bytes(mine.post("/events", {**EVENT, "identity_id": "é1"}))
        assert cost - plain == pytest.approx(matching * quotas.ROW_BYTES, abs=10), value
        set_remaining_bytes(LIMIT)
        others = [{**EVENT, "identity_id": f"other {n}"} for n in range(9)]
        batch = [{**EVENT, "identity_id": "é1"}, *others]
        cost = LIMIT - remaining_bytes(mine.post("/events/batch", {"events": batch}))
        shared_rows = 1 + (value is None)
        assert cost - 10 * plain == pytest.approx((matching + 9 * shared_rows) * quotas.ROW_BYTES, abs=200), (
            value
        )
    assert len(str(read)) < 10_000


def test_blocked_request_is_not_sent(mine: Api, monkeypatch: pytest.MonkeyPatch) -> None:
    sent: list[object] = []
    monkeypatch.setattr(https, "send", lambda *args: sent.append(args))
    monkeypatch.setattr(manual, "send_now", lambda *args: sent.append(args))
    endpoint, event = rows.endpoint(), rows.event(occurred_at=NOW, fanned_out_at=NOW)
    delivery = rows.delivery(endpoint, event)
    set_remaining_bytes(-LIMIT * quotas.OVERDRAFT_RATIO)
    for path in (f"/webhooks/{endpoint.public_id}/test", f"/deliveries/{delivery.public_id}/resend"):
        assert mine.post(path).json()["code"] == "storage_quota_exceeded"
    assert not sent


def test_quota_is_per_owner(api: Callable[..., Api]) -> None:
    set_remaining_bytes(0), set_remaining_bytes(0, "storage:partner:p")
    event = {**EVENT, "tenant_id": "a"}
    responses = {scope: api(scope).post("/events", event) for scope in ("tenant:a", "partner:p", "platform")}
    assert [each.status_code for each in responses.values()] == [429, 429, 202]
    assert "Storage-Remaining" not in responses["platform"].headers
    assert api("tenant:b").post("/events", EVENT).status_code == 202


def test_none_disables_the_quota(mine: Api, settings: Any) -> None:
    set_remaining_bytes(0)
    settings.WEBHOOKS = {**settings.WEBHOOKS, "TENANT_STORAGE_BYTES": None}
    response = mine.post("/events", EVENT)
    assert response.status_code == 202
    assert "Storage-Limit" not in response.headers


def test_requeued_deliveries_are_charged(mine: Api) -> None:
    """A 60-byte request can queue a thousand deliveries, and can be repeated."""
    endpoint, event = rows.endpoint(), rows.event(occurred_at=NOW, fanned_out_at=NOW)
    path, window = f"/webhooks/{endpoint.public_id}", {"since": (NOW - DAY).isoformat()}
    set_remaining_bytes(2 * quotas.ROW_BYTES)
    assert mine.post(f"{path}/replay", {"event_ids": [event.public_id]}).json()["queued"] == 1
    Delivery.objects.update(state="exhausted", due_at=None, finished_at=NOW)
    set_remaining_bytes(100)
    before = rows.snapshot()
    for verb in ("replay", "recover"):
        rejected = mine.post(f"{path}/{verb}", window)
        assert (rejected.status_code, rejected.json()["code"]) == (429, "storage_quota_exceeded")
    create = {"url": "https://x.hooks.test/", "events": ["*"], "from": "earliest"}
    assert mine.post("/webhooks", create).json()["code"] == "storage_quota_exceeded"
    assert mine.post("/deliveries/bulk-retry", {}).json()["code"] == "storage_quota_exceeded"
    assert rows.snapshot() == before
    set_remaining_bytes(2 * quotas.ROW_BYTES)
    assert mine.post(f"{path}/recover", window).status_code == 202
    assert Job.objects.get().total == 1


def test_exhausted_quota_allows_limited_management(mine: Api) -> None:
    """Audit entries and idempotency records also use storage, at up to 600 a minute."""
    path = f"/webhooks/{rows.endpoint().public_id}"
    set_remaining_bytes(0)
    assert mine.post(f"{path}/pause").status_code == 200
    assert mine.post(f"{path}/pause", HTTP_IDEMPOTENCY_KEY="changes nothing").status_code == 200
    assert RateBucket.objects.get(key="storage:tenant:a").tokens == -2 * quotas.ROW_BYTES
    set_remaining_bytes(-LIMIT * quotas.OVERDRAFT_RATIO)
    before = rows.snapshot()
    rejected = [
        mine.post(f"{path}/resume"),
        mine.patch(path, {"description": "x"}),
        mine.delete(path),
        mine.post(f"{path}/pause", HTTP_IDEMPOTENCY_KEY="another"),
    ]
    assert {each.json()["code"] for each in rejected} == {"storage_quota_exceeded"}
    assert rows.snapshot() == before
    assert mine.post(f"{path}/pause").status_code == 200, "nothing is written"
    assert mine.get(path).status_code == 200


def test_audit_truncates_long_values(api: Callable[..., Api]) -> None:
    patterns = [f"order.{n:0100}" for n in range(100)]
    created = api().post("/webhooks", {"url": "https://x.hooks.test/", "events": patterns}).json()
    details = AuditEntry.objects.get(action="webhook.registered").details
    assert details["events"].startswith(json.dumps(patterns)[:500])
    assert len(json.dumps(details)) < 1_000
    api().delete(f"/webhooks/{created['id']}")
    gone = Endpoint.objects.get()
    assert (gone.events, gone.identity_ids) == ([], [])


@committed
@pytest.mark.pg
def test_concurrent_requests_cannot_overspend_quota(api: Callable[..., Api]) -> None:
    callers = [api() for _ in range(8)]
    callers[0].post("/events", EVENT)
    set_remaining_bytes(3 * (len(OutboxEntry.objects.get().body) + quotas.ROW_BYTES))
    responses = together(*[lambda each=each: each.post("/events", EVENT).status_code for each in callers])
    assert sorted(responses) == [202] * 3 + [429] * 5
    assert OutboxEntry.objects.count() == 1 + 3


@committed
def test_the_log_warns_once_a_day(api: Callable[..., Api], caplog: pytest.LogCaptureFixture) -> None:
    mine = api()
    with caplog.at_level(logging.WARNING, "webhooks_app.api"):
        set_remaining_bytes(LIMIT * 0.21)
        mine.post("/events", EVENT)
        assert not caplog.messages
        for _ in range(2):
            set_remaining_bytes(LIMIT * 0.19)
            mine.post("/events", EVENT)
        warning = "tenant 'a' has used 81 % of its storage quota (TENANT_STORAGE_BYTES)"
        assert caplog.messages == [warning]
        RateBucket.objects.filter(key__startswith="warned:").update(updated_at=NOW - 1.1 * DAY)
        prune()
        mine.post("/events", EVENT)
        assert caplog.messages == [warning] * 2


def test_admin_shows_quota(tenants: None, admin_client: Client) -> None:
    Tenant.objects.create(id="silent")
    set_remaining_bytes(LIMIT / 4)
    page = admin_client.get(reverse("admin:webhooks_app_tenant_changelist")).content.decode()
    assert page.count("75% of 10.0") == 1


@pytest.mark.django_db(transaction=True)
def test_large_stored_response_is_charged(mine: Api) -> None:
    """The response is stored for a month, and the caller controls its content."""
    path = f"/webhooks/{rows.endpoint().public_id}/replay"
    set_remaining_bytes(LIMIT)
    before = RateBucket.objects.get(key="storage:tenant:a").tokens
    response = mine.post(path, {"event_ids": [f"{n:064}" for n in range(100)]}, HTTP_IDEMPOTENCY_KEY="k")
    left = RateBucket.objects.get(key="storage:tenant:a").tokens
    assert before - left >= len(response.content) > 4 * quotas.ROW_BYTES
