"""External IDs, metadata and creation in the disabled state."""

from collections.abc import Callable
from typing import Any

import pytest

from tests.support.api import rows
from tests.support.api.client import Api, errors
from webhooks_app import endpoints

WEBHOOK = {"url": "https://a.hooks.test/in", "events": ["*"]}
UPDATE_OR_CREATE = "/webhooks/update-or-create"


def test_external_id_is_unique_per_owner(api: Callable[..., Api], mine: Api):
    values = {**WEBHOOK, "external_id": "ep_1"}
    first, second = (mine.post("/webhooks", each).json()["id"] for each in (values, WEBHOOK))
    assert api("tenant:b").post("/webhooks", values).status_code == 201
    for response in (mine.post("/webhooks", values), mine.patch(f"/webhooks/{second}", values)):
        assert response.status_code == 400
        assert f"already used by endpoint {first}" in response.content.decode()
    assert [each["id"] for each in mine.get("/webhooks?external_id=ep_1").json()["data"]] == [first]
    endpoints.delete(first)
    assert mine.patch(f"/webhooks/{second}", values).json()["external_id"] == "ep_1"
    assert endpoints.list(tenant="a", external_id="ep_1").get().public_id == second


def test_disabled_webhook_with_metadata(mine: Api):
    metadata = {"team": " Büro ", "note": ""}
    created = mine.post("/webhooks", {**WEBHOOK, "enabled": False, "metadata": metadata}).json()
    assert (created["enabled"], created["disabled_reason"], created["metadata"]) == (
        False,
        "manual",
        metadata,
    )
    updated = mine.patch(f"/webhooks/{created['id']}", {"enabled": True, "metadata": None}).json()
    assert (updated["enabled"], updated["metadata"]) == (True, {})


@pytest.mark.parametrize("metadata", [[], {"a": 1}, {"a\x00": "b"}, {"\ud800": 1}, {"a": "x" * 4096}])
def test_invalid_metadata(mine: Api, metadata: Any):
    assert mine.post("/webhooks", {**WEBHOOK, "metadata": metadata}).status_code == 400


def test_update_or_create(api: Callable[..., Api], mine: Api):
    values = {**WEBHOOK, "external_id": "ep_1", "headers": [{"name": "X-Key", "value": "hush"}]}
    created = mine.post(UPDATE_OR_CREATE, values)
    assert (created.status_code, created.json()["secret"][:6]) == (201, "whsec_")
    before = rows.snapshot()
    repeated = mine.post(UPDATE_OR_CREATE, values)
    assert (repeated.status_code, repeated["ETag"], rows.snapshot()) == (200, created["ETag"], before)
    assert "secret" not in repeated.json()
    updated = mine.post(UPDATE_OR_CREATE, {**values, "events": []}).json()
    assert (updated["id"], updated["events"]) == (created.json()["id"], [])
    for other in (api("tenant:b"), api("partner:p"), api(environment="test")):
        assert other.post(UPDATE_OR_CREATE, values).status_code == 201
    assert api("partner:p").post(UPDATE_OR_CREATE, {**values, "tenant_id": "a"}).json()["id"] == updated["id"]


def test_update_or_create_keeps_the_kind_of_webhook(mine: Api, configure: Callable[..., None]):
    configure(PULL_ENDPOINTS=True)
    pulled = {"pull": True, "events": ["*"], "external_id": "pulled"}
    pushed = {**WEBHOOK, "external_id": "pushed"}
    assert "pull_token" in mine.post(UPDATE_OR_CREATE, pulled).json()
    repeated = mine.post(UPDATE_OR_CREATE, pulled)
    assert (repeated.status_code, "pull_token" in repeated.json()) == (200, False)
    mine.post(UPDATE_OR_CREATE, pushed)
    assert list(errors(mine.post(UPDATE_OR_CREATE, {**pulled, "external_id": "pushed"}))) == ["pull"]
    assert list(errors(mine.post(UPDATE_OR_CREATE, {**pushed, "external_id": "pulled"}))) == ["url"]
