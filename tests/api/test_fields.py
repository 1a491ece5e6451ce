"""Each invalid field returns a 400 with its path and changes nothing. Cases come from the OpenAPI schema."""

from collections.abc import Callable
from datetime import UTC, datetime
from typing import Any

import pytest

from tests.api.field_cases import InvalidValue, cases, put, schema
from tests.support.api import rows
from tests.support.api.client import Api
from tests.support.api.every import authenticated_paths, call_nobody
from webhooks_app.api.exceptions import MAX_ERRORS

SECRET = "whsec_" + "A" * 42 + "8="
WEBHOOK = {
    "url": "https://x.hooks.test/",
    "events": ["order.paid"],
    "identity_ids": ["u1"],
    "description": "x",
    "policy": "standard",
    "policy_overrides": {
        "waits": [1],
        "jitter": 0.1,
        "connect_timeout": 1,
        "total_timeout": 2,
        "reply_bytes": 9,
        "time_to_live": None,
        "retried": [503],
        "auto_disable": {"warnings": [0.5], "start_within": None},
        "breaker": {"failures": 3},
    },
    "method": "POST",
    "event_versions": {},
    "headers": [{"name": "X-A", "value": "b", "secret": True}],
    "max_in_flight": 2,
    "min_in_flight": 2,
    "ordering": "subject",
    "rate_limit": {"per_second": 5, "burst": 10},
    "debounce": {"quiet_seconds": 1, "max_seconds": 3600},
    "batch": {"max_events": 10, "max_seconds": 5},
}
EVENT = {
    "type": "order.paid",
    "data": {"a": 1},
    "tenant_id": "a",
    "identity_id": "u1",
    "owner": {"kind": "order", "id": "1"},
    "subject": "s",
    "event_id": "e1",
    "occurred_at": datetime.now(UTC).isoformat(),
    "expires_at": "2999-10-01T12:00:00Z",
    "deliver_at": "2020-10-01T12:00:00Z",
    "environment": "live",
}
LEASE_ID = f"dlv_{'0' * 26}.{'0' * 32}"
CREATE = {**WEBHOOK, "tenant_id": "a", "secret": SECRET, "environment": "live"}
UPDATE = {**WEBHOOK, "enabled": True, "retarget_pending": True}
REPLAY = {"since": EVENT["occurred_at"], "until": EVENT["expires_at"], "status": "dead"}
SUBSCRIPTION = {"event_type": "order.paid", "tenant_id": "a", "enabled": True}
BODIES: dict[str, tuple[str, str, dict[str, Any]]] = {
    "EventCreate": ("POST", "/events", EVENT),
    "WebhookCreate": ("POST", "/webhooks", CREATE),
    "WebhookUpdateOrCreate": ("POST", "/webhooks/update-or-create", {**CREATE, "external_id": "crm"}),
    "PatchedWebhookUpdate": ("PATCH", "/webhooks/{id}", UPDATE),
    "RotateSecret": ("POST", "/webhooks/{id}/rotate-secret", {"overlap_hours": 1, "secret": SECRET}),
    "PullRequest": ("POST", "/webhooks/{id}/pull", {"limit": 5}),
    "AckRequest": ("POST", "/webhooks/{id}/ack", {"ids": ["dlv_" + "0" * 26]}),
    "NackRequest": ("POST", "/webhooks/{id}/nack", {"lease_ids": [LEASE_ID], "reason": "No such order."}),
    "ExtendRequest": ("POST", "/webhooks/{id}/extend", {"lease_ids": [LEASE_ID], "seconds": 5}),
    "TestWebhook": ("POST", "/webhooks/{id}/test", {"forged": True}),
    "Replay": ("POST", "/webhooks/{id}/replay", REPLAY),
    "Recover": ("POST", "/webhooks/{id}/recover", {"since": EVENT["occurred_at"]}),
    "Backfill": ("POST", "/webhooks/{id}/backfill", {"events": ["order.created"]}),
    "BulkRetry": ("POST", "/deliveries/bulk-retry", {**REPLAY, "error": "dns", "event_type": "order.paid"}),
    "PortalLinkCreate": (
        "POST",
        "/portal-links",
        {"tenant_id": "a", "permissions": ["webhooks:read"], "expires_in": 60},
    ),
    "SubscriptionCreate": ("POST", "/subscriptions", {**SUBSCRIPTION, "url": "rediss://x.hooks.test/orders"}),
    "PatchedSubscriptionUpdate": ("PATCH", "/subscriptions/{id}", SUBSCRIPTION),
    "TrustPolicyRequest": ("POST", "/aws-trust-policy", {"tenant_id": "a"}),
    "BroadcastCreate": ("POST", "/broadcasts", {"type": "terms.updated", "data": {}}),
    "ErasureCreate": ("POST", "/erasures", {"owners": [{"kind": "order", "id": "7"}], "event_ids": ["a"]}),
    "EventBatch": ("POST", "/events/batch", {"events": [EVENT]}),
    "FilterPreviewRequest": ("POST", "/webhooks/{id}/preview-filter", {"events": ["order.*"]}),
    "MatchRequest": (
        "POST",
        "/webhooks/match",
        {"type": "order.paid", "tenant_id": "a", "identity_id": "u1", "environment": "live"},
    ),
}


def requests(table: list[InvalidValue]) -> list[dict[tuple[Any, ...], Any]]:
    """Group invalid values into few requests, without overlapping paths in any request."""
    shared: list[dict[tuple[Any, ...], Any]] = []
    around: list[set[tuple[Any, ...]]] = []
    for path, value in table:
        outer = {path[:length] for length in range(1, len(path) + 1)}
        for wrong, above in zip(shared, around, strict=True):
            if path not in above and not outer & wrong.keys() and len(wrong) < MAX_ERRORS:
                break
        else:
            wrong, above = {}, set()
            shared.append(wrong)
            around.append(above)
        wrong[path] = value
        above |= outer
    return shared


@pytest.fixture
def caller(api: Callable[..., Api], name: str, settings: Any) -> Api:
    """A client that may send such a body."""
    settings.WEBHOOKS = {**settings.WEBHOOKS, "TOPIC_SOURCES": ["redis"], "PULL_ENDPOINTS": True}
    return api("platform" if "Subscription" in name or "Broadcast" in name else "tenant:a")


def _id(where: str) -> str:
    if where.endswith(("/pull", "/ack", "/nack", "/extend")):
        return rows.endpoint(url=None, pull=True).public_id
    return (rows.subscription() if "subscriptions" in where else rows.endpoint()).public_id


@pytest.mark.slow
@pytest.mark.once
@pytest.mark.django_db
@pytest.mark.parametrize("name", BODIES)
def test_every_wrong_value_of_every_field(caller: Api, name: str) -> None:
    method, where, body = BODIES[name]
    where = where.format(id=_id(where))
    before = rows.snapshot()
    table = list(cases(name))

    def unreported(wrong: dict[tuple[Any, ...], Any]) -> list[InvalidValue]:
        """Send the body and return the invalid values that the response does not report."""
        sent = body
        for path, value in wrong.items():
            sent = put(sent, path, value)
        response = caller.send(method, where, sent)
        assert response.status_code == 400, wrong
        errors = response.json()["errors"]
        assert all(error["message"] for error in errors), errors
        named = [error["path"] + "/" for error in errors]
        error_paths = {path: "/".join(map(str, path)) + "/" for path in wrong}
        return [
            (path, wrong[path]) for path in wrong if not any(n.startswith(error_paths[path]) for n in named)
        ]

    # Some checks run only when all other fields are valid.
    late = [error for wrong in requests(table) for error in unreported(wrong)]
    assert len(late) < len(table) / 10
    assert [error for error in late if unreported(dict([error]))] == []
    assert len(table) > 8 * len(schema(name)["properties"])
    assert rows.snapshot() == before


@pytest.mark.slow
@pytest.mark.once
@pytest.mark.django_db
@pytest.mark.parametrize("name", BODIES)
def test_missing_and_unknown_fields(caller: Api, name: str) -> None:
    method, where, body = BODIES[name]
    where = where.format(id=_id(where))
    before = rows.snapshot()
    for field in schema(name).get("required", []):
        response = caller.send(method, where, {key: body[key] for key in body if key != field})
        assert [error["path"] for error in response.json()["errors"]] == [field]
    for field in ("nope", "Url", "id", "enabled ", "", "x" * 5000, "a\0b", "\ud800", "a/b"):
        response = caller.send(method, where, {**body, field: 1})
        assert response.status_code == 400
        assert len(response.json()["errors"]) == 1
    assert rows.snapshot() == before


@pytest.mark.slow
@pytest.mark.django_db
@pytest.mark.parametrize("name", BODIES)
def test_baseline_bodies_are_valid(caller: Api, name: str, monkeypatch: pytest.MonkeyPatch) -> None:
    call_nobody(monkeypatch)
    method, where, body = BODIES[name]
    response = caller.send(method, where.format(id=_id(where)), body)
    assert response.status_code < 300, response.content


def test_all_request_bodies_are_covered() -> None:
    used = {
        media["schema"]["$ref"].rpartition("/")[2]
        for methods in authenticated_paths().values()
        for operation in methods.values()
        for kind, media in operation.get("requestBody", {}).get("content", {}).items()
        if kind == "application/json"
    }
    # The empty body of the actions below has no fields.
    assert used - {"Nothing"} == set(BODIES)


@pytest.mark.django_db
def test_error_list_is_truncated(mine: Api) -> None:
    response = mine.post("/webhooks", {f"f{n}": 1 for n in range(1000)})
    assert len(response.json()["errors"]) == 100


@pytest.mark.once
@pytest.mark.django_db
@pytest.mark.parametrize("path", ["/webhooks/{id}/pause", "/webhooks/{id}/resume", "/webhooks/{id}/test"])
@pytest.mark.parametrize("body", [[], "x", 5, {"a": 1}])
def test_operations_without_a_body_reject_fields(mine: Api, path: str, body: Any) -> None:
    endpoint = rows.endpoint()
    before = rows.snapshot()
    assert mine.post(path.format(id=endpoint.public_id), body).status_code == 400
    assert rows.snapshot() == before
