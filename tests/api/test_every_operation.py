"""Checks for every operation: examples, idempotency, ID scoping, methods and permissions."""

from collections.abc import Callable
from typing import Any

import pytest
from django.db import connection, transaction
from django.urls import URLPattern

from tests.api.listing import LISTS
from tests.support.api import rows
from tests.support.api.client import ROOT, Api, errors
from tests.support.api.every import ALL, HOSTS, PLATFORM, Call, call_nobody, ids_of
from webhooks_app.api.stored_responses import SECRET_REPLAYED
from webhooks_app.api.urls import urlpatterns
from webhooks_app.models import IdempotencyRecord

pytestmark = pytest.mark.django_db
KEY = {"HTTP_IDEMPOTENCY_KEY": "k"}
PATTERNS = [
    str(each.pattern)
    for each in urlpatterns
    if isinstance(each, URLPattern) and hasattr(each.callback, "cls") and "^" not in str(each.pattern)
]
POSTS = [call for call in ALL if call.method == "POST"]
NOT_STORED = {
    "matchWebhooks",
    "getAwsTrustPolicy",
    "pullEvents",
    "acknowledgeEvents",
    "reportFailedEvents",
    "extendEventDeadlines",
    "previewWebhookFilter",
}


def named(call: Call) -> str:
    return (
        f"{call.operation} {call.media_type.rpartition('/')[2]}" if call.body is not None else call.operation
    )


@pytest.fixture(autouse=True)
def no_outgoing_requests(monkeypatch: pytest.MonkeyPatch, settings: Any) -> None:
    call_nobody(monkeypatch)
    settings.WEBHOOKS = {**settings.WEBHOOKS, "STATIC_HOSTS": HOSTS, "TOPIC_SOURCES": ["redis"]}


@pytest.fixture
def ids(tenants: None) -> dict[str, str]:
    return ids_of(rows.endpoint("a"))


@pytest.fixture
def entitled(api: Callable[..., Api], call: Call) -> Api:
    """Return a client that is authorized for the operation."""
    return api(_scope(call))


def _scope(call: Call) -> str:
    return "platform" if call.noun in PLATFORM else "tenant:a"


def send(api: Api, call: Call, ids: dict[str, str], **extra: Any) -> Any:
    path = call.path.format(id=ids.get(call.noun, ""))
    return api.send(call.method, path, call.body, call.media_type, **extra)


@pytest.mark.slow
@pytest.mark.parametrize("call", ALL, ids=named)
def test_example_request_succeeds(entitled: Api, ids: dict[str, str], call: Call) -> None:
    response = send(entitled, call, ids)
    assert response.status_code < 300, response.content
    if call.method == "GET":
        path = ROOT + call.path.format(id=ids.get(call.noun, ""))
        head = entitled.client.head(path, **entitled.headers)
        assert (head.status_code, head.getvalue()) == (200, b"")


@pytest.mark.slow
@pytest.mark.parametrize("call", POSTS, ids=named)
def test_a_repeated_request_acts_once(entitled: Api, ids: dict[str, str], call: Call) -> None:
    first = send(entitled, call, ids, **KEY)
    after = rows.snapshot()
    second = send(entitled, call, ids, **KEY)
    if call.operation in NOT_STORED:
        assert (second.content, rows.snapshot()) == (first.content, after)
        assert not IdempotencyRecord.objects.exists(), "These operations store no response."
        return
    assert second["Idempotency-Replayed"] == "true"
    assert rows.snapshot() == after
    reported = {
        name: value for name, value in first.json().items() if name not in ("secret", "link", "pull_token")
    }
    again = {name: value for name, value in second.json().items() if name != SECRET_REPLAYED}
    assert (second.status_code, again) == (first.status_code, reported)
    assert b"whsec_" not in bytes(IdempotencyRecord.objects.get().body or b"")


@pytest.mark.once
@pytest.mark.parametrize("call", ALL, ids=named)
def test_operation_requires_permission(api: Callable[..., Api], ids: dict[str, str], call: Call) -> None:
    caller = api(permissions=["other:thing"])
    before = rows.snapshot()
    response = send(caller, call, ids)
    assert (response.status_code, response.json()["code"]) == (403, "permission_denied")
    assert len(response.json()["details"]["required"]) == 1
    assert rows.snapshot() == before


@pytest.mark.once
@pytest.mark.parametrize("call", ALL, ids=named)
def test_read_only_key_cannot_write(api: Callable[..., Api], ids: dict[str, str], call: Call) -> None:
    caller = api(_scope(call), permissions=["webhooks:read"])
    before = rows.snapshot()
    assert send(caller, call, ids).status_code in (200, 403)
    assert rows.snapshot() == before


@pytest.mark.pg
@pytest.mark.parametrize(
    "call", [call for call in ALL if call.method == "GET" and "export" not in call.path], ids=named
)
def test_reads_work_while_the_database_is_read_only(entitled: Api, ids: dict[str, str], call: Call) -> None:
    """An export is not only a read, because it is audited."""
    with transaction.atomic(), connection.cursor() as cursor:
        cursor.execute("SET TRANSACTION READ ONLY")
        assert send(entitled, call, ids).status_code == 200
        transaction.set_rollback(True)


@pytest.mark.slow
@pytest.mark.once
@pytest.mark.parametrize("pattern", PATTERNS)
def test_other_methods_are_rejected(mine: Api, ids: dict[str, str], pattern: str) -> None:
    path = f"/{pattern}".removeprefix("/v1").replace("<str:id>", "x").replace("<path:name>", "order.paid")
    real = {call.method for call in ALL if call.path.replace("{id}", "x") == path}
    real = real or ({"POST"} if path == "/receipts" else {"GET", "HEAD"})
    before = rows.snapshot()
    for method in {"GET", "POST", "PUT", "PATCH", "DELETE", "OPTIONS", "TRACE"} - real:
        response = mine.send(method, path, None)
        assert (response.status_code, response.json()["code"]) == (405, "method_not_allowed"), method
        assert set(response["Allow"].split(", ")) == (real | {"HEAD"} if "GET" in real else real)
    assert rows.snapshot() == before


IDS_IN_BODIES = [
    ("/events", {"type": "x.y", "data": {}, "tenant_id": "{tenant}"}, "tenant_not_found"),
    ("/events/batch", {"events": [{"type": "x.y", "data": {}, "tenant_id": "{tenant}"}]}, "tenant_not_found"),
    ("/webhooks/match", {"type": "x.y", "tenant_id": "{tenant}"}, "tenant_not_found"),
    ("/webhooks", {"url": "https://x.test/", "events": [], "tenant_id": "{tenant}"}, "tenant_not_found"),
    ("/webhooks", {"url": "https://x.test/", "events": [], "partner_id": "{partner}"}, "partner_not_found"),
    ("/webhooks/{own}/replay", {"event_ids": ["evt_1"], "to": "{webhook}"}, "webhook_not_found"),
    ("/deliveries/bulk-retry", {"webhook_id": "{webhook}"}, "webhook_not_found"),
]


@pytest.mark.slow
@pytest.mark.parametrize(("path", "body", "code"), IDS_IN_BODIES)
def test_out_of_scope_ids_in_bodies_are_not_found(
    api: Callable[..., Api], ids: dict[str, str], path: str, body: Any, code: str
) -> None:
    caller, own = api("tenant:d"), rows.endpoint("d").public_id
    before, responses = rows.snapshot(), set()
    for tenant, partner, webhook in [
        ("a", "p", ids["webhooks"]),
        ("nobody", "nobody", "whk_01JAAAAAAAAAAAAAAAAAAAAAAA"),
        ("é", "é", "whk_x"),
        ("*", "*", ids["events"]),
    ]:
        given = filled(body, {"tenant": tenant, "partner": partner, "webhook": webhook})
        response = caller.post(path.format(own=own), given).json()
        del response["request_id"]
        responses.add(str(response))
        assert response["code"] == code
    assert len(responses) == 1
    assert rows.snapshot() == before


def filled(part: Any, values: dict[str, str]) -> Any:
    if isinstance(part, dict):
        return {name: filled(each, values) for name, each in part.items()}
    if isinstance(part, list):
        return [filled(each, values) for each in part]
    return part.format(**values) if isinstance(part, str) else part


def test_out_of_scope_events_cannot_be_replayed(api: Callable[..., Api], ids: dict[str, str]) -> None:
    caller, own = api("tenant:d"), rows.endpoint("d").public_id
    before = rows.snapshot()["Delivery"]
    response = caller.post(f"/webhooks/{own}/replay", {"event_ids": [ids["events"], "evt_nope"]})
    # Out-of-scope and missing events get the same result.
    reasons = [each["reason"] for each in response.json()["skipped"]]
    assert (response.json()["queued"], reasons) == (0, ["event_not_found"] * 2)
    assert rows.snapshot()["Delivery"] == before


@pytest.mark.slow
@pytest.mark.parametrize("path", LISTS)
def test_cursor_is_bound_to_caller_and_list(api: Callable[..., Api], path: str) -> None:
    for _ in range(3):
        ids_of(rows.endpoint("a"))
    mine, others = api(), [api(), api("partner:p"), api("platform")]
    cursor = mine.get(path, {"limit": 1}).json()["next_cursor"]
    assert mine.get(path, {"limit": 1, "cursor": cursor}).status_code == 200
    for caller, where in [
        *((other, path) for other in others),
        *((mine, each) for each in LISTS if each != path),
    ]:
        response = caller.get(where, {"limit": 1, "cursor": cursor})
        assert (response.status_code, list(errors(response))) == (400, ["cursor"])
