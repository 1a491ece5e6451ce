"""Every route returns the same response for an out-of-scope ID as for one that does not exist."""

import json
from collections.abc import Callable, Collection, Mapping
from dataclasses import dataclass
from typing import Any

import pytest

from tests.api.listing import LISTS
from tests.support.api import rows
from tests.support.api.client import Api
from tests.support.api.every import PLATFORM, operations
from webhooks_app.actions.access.portal_links import create_link
from webhooks_app.models import Endpoint

pytestmark = pytest.mark.django_db

NONSENSE = ["%00", "x" * 300, "%ed%a0%80", "ä", "a b", "*", "..", "-1", "null"]
ULID = "01JAAAAAAAAAAAAAAAAAAAAAAA"
PREFIXES = {
    "webhooks": "whk",
    "events": "evt",
    "deliveries": "dlv",
    "attempts": "att",
    "jobs": "job",
    "portal-links": "ptl",
    "subscriptions": "sub",
}
VALID_BODIES: dict[str, Any] = {
    "updateWebhook": {"enabled": False, "url": "https://evil.hooks.test/"},
    "rotateWebhookSecret": {"overlap_hours": 0},
    "replayWebhook": {"event_ids": ["evt_1"]},
}


# Method, path and operation id of everything that takes an id.
WALK = [(method, path, each.id) for method, path, each in operations() if "{id}" in path]
OTHER_SCOPES = ["tenant:b", "tenant:c", "tenant:d", "tenant:nobody", "partner:q", "partner:nobody"]


def each_operation(*, excluding: Collection[str] = ()) -> pytest.MarkDecorator:
    """Run a test for each operation that takes an ID, except those of the excluded resources."""
    cases = [
        pytest.param(method, path, name, id=name)
        for method, path, name in WALK
        if path.split("/")[1] not in excluding
    ]
    return pytest.mark.parametrize(("method", "path", "operation"), cases)


@dataclass(frozen=True)
class Owned:
    """Objects of tenant a, whose partner is p."""

    ids: Mapping[str, list[str]]

    def of(self, path: str) -> list[str]:
        return self.ids[path.split("/")[1]]


@pytest.fixture
def owned(tenants: None, api: Callable[..., Api]) -> Owned:
    endpoint = rows.endpoint("a")
    about = rows.event("a", partner_id="p")
    delivery = rows.delivery(endpoint, about)
    waiting = api("tenant:a").post("/events", {"type": "x.y", "data": {}}).json()["id"]
    return Owned(
        {
            "webhooks": [endpoint.public_id],
            "events": [about.public_id, waiting],
            "deliveries": [delivery.public_id],
            "attempts": [rows.attempt(endpoint, delivery).public_id, rows.attempt(endpoint).public_id],
            "jobs": [rows.job(endpoint).public_id],
            "subscriptions": [rows.subscription().public_id],
            "portal-links": [create_link(rows.OPERATOR, tenant_id="a").row.public_id],
        }
    )


def missing(path: str) -> list[str]:
    prefix = PREFIXES[path.split("/")[1]]
    others = [each for each in PREFIXES.values() if each != prefix]
    shapes = [ULID, ULID.lower(), "x", "", ULID + "0", "8" + ULID[1:]]
    return [f"{prefix}_{shape}" for shape in shapes] + [f"{each}_{ULID}" for each in others] + NONSENSE


def body_of(method: str, operation: str) -> Any:
    return VALID_BODIES.get(operation, {}) if method in ("POST", "PATCH") else None


def without_id(response: Any) -> bytes:
    body = response.json()
    del body["request_id"]
    return json.dumps(body).encode()


def test_all_routes_are_covered() -> None:
    assert {path.split("/")[1] for _, path, _ in WALK} == set(PREFIXES)
    assert {method for method, _, _ in WALK} == {"GET", "POST", "PATCH", "DELETE"}
    assert set(VALID_BODIES) <= {operation for _, _, operation in WALK}


@each_operation()
def test_out_of_scope_and_missing_ids_are_indistinguishable(
    api: Callable[..., Api], owned: Owned, method: str, path: str, operation: str
) -> None:
    body, foreign = body_of(method, operation), owned.of(path)
    outsiders = [api(scope) for scope in OTHER_SCOPES] + [api("tenant:a", environment="test")]
    entitled = [api("tenant:a"), api("platform")]
    before = rows.snapshot()
    responses = {
        without_id(outsider.send(method, path.format(id=given), body))
        for outsider in outsiders
        for given in foreign
    }
    for caller, several in ((outsiders[0], 1), (entitled[0], 99), (entitled[1], 1)):
        ids = missing(path)[:several]
        responses |= {without_id(caller.send(method, path.format(id=given), body)) for given in ids}
    responses |= {without_id(outsiders[0].send(method, path.format(id=foreign[0]), {"wrong": 1}))}
    (response,) = responses
    noun = {"deliveries": "delivery", "portal-links": "portal_link"}.get(
        path.split("/")[1], path.split("/")[1].removesuffix("s")
    )
    assert json.loads(response)["code"] == f"{noun}_not_found"
    changed = {name for name, found in rows.snapshot().items() if found != before[name]}
    assert not changed


@each_operation(excluding=("events", "jobs", "portal-links", "subscriptions"))
def test_a_deleted_webhook_is_missing(
    api: Callable[..., Api], owned: Owned, method: str, path: str, operation: str
) -> None:
    Endpoint.objects.update(deleted_at=rows.NOW)
    body = body_of(method, operation)
    for caller in (api("tenant:a"), api("platform")):
        deleted = {without_id(caller.send(method, path.format(id=each), body)) for each in owned.of(path)}
        assert deleted == {without_id(caller.send(method, path.format(id="x"), body))}


@each_operation(excluding=PLATFORM)
def test_a_partner_reaches_its_tenants(
    api: Callable[..., Api], owned: Owned, method: str, path: str, operation: str
) -> None:
    body = {"description": "x"} if method == "PATCH" else {} if method == "POST" else None
    response = api("partner:p").send(method, path.format(id=owned.of(path)[0]), body)
    # Some operations need a body or call the receiver, but none returns a 404.
    assert response.status_code != 404


@pytest.mark.parametrize("path", LISTS)
def test_lists_exclude_other_scopes(api: Callable[..., Api], owned: Owned, path: str) -> None:
    (webhook,) = owned.ids["webhooks"]
    filters = {"tenant_id": "a", "webhook_id": webhook, "target_id": webhook}
    assert api("tenant:a").get(path).json()["data"]
    for scope in OTHER_SCOPES:
        found = api(scope).get(path).json()["data"]
        # Another tenant sees only the audit entry for the creation of its own key.
        assert {row["target"]["type"] for row in found} <= {"api_key"}
        assert not any(row["tenant_id"] == "a" for row in found)
        for name in filters.keys() & LISTS[path]:
            assert api(scope).get(path, {name: filters[name]}).json() == {"data": [], "next_cursor": None}


@pytest.mark.parametrize("path", LISTS)
def test_lists_keep_the_environments_apart(api: Callable[..., Api], owned: Owned, path: str) -> None:
    (webhook,) = owned.ids["webhooks"]
    testing = api("tenant:a", environment="test")
    assert webhook in api("tenant:a").get(path).content.decode() or path == "/events"
    assert webhook not in testing.get(path).content.decode()
    assert path == "/audit" or testing.get(path).json()["data"] == []


@pytest.mark.parametrize("path", LISTS)
def test_filters_with_unknown_and_malformed_values(api: Callable[..., Api], owned: Owned, path: str) -> None:
    mine = api("tenant:a")
    for name in {"tenant_id", "webhook_id", "target_id"} & LISTS[path]:
        for given in ("b", "whk_x", f"whk_{ULID}", "ä", "%", "' OR 1=1 --"):
            response = mine.get(path, {name: given})
            if name == "webhook_id" and not given.startswith("whk_"):
                assert response.status_code == 400
            else:
                assert response.json()["data"] == []


def test_unauthenticated_responses_do_not_reveal_existence(owned: Owned) -> None:
    for method, path, _ in WALK:
        responses = {
            without_id(Api().send(method, path.format(id=given), None)) for given in (*owned.of(path), "x")
        }
        assert len(responses) == 1
        assert json.loads(responses.pop())["code"] == "unauthenticated"
