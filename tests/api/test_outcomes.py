"""GET /v1/events/{id}/outcomes. The client checks each response against the OpenAPI document."""

from pathlib import Path

import pytest

from tests.support.actions.outcomes import LARGE, add, build_every_reason, publish
from tests.support.api.client import Api
from webhooks_app import endpoints
from webhooks_app.api.schema import document

pytestmark = pytest.mark.django_db
ROOT = Path(__file__).parents[2]
URL = "https://x.hooks.test/in"
# Clients depend on these codes.
REASONS = {
    *("not_fanned_out", "quarantined", "event_cancelled", "event_erased", "added_later", "disabled"),
    *("scope", "environment", "event_type", "identity", "channel", "filter"),
    *("payload_removed", "payload_unavailable", "past_retention", "unknown"),
}


def test_reason_codes_are_stable_and_documented():
    field = document()["components"]["schemas"]["Outcome"]["properties"]["reason"]
    assert set(field["enum"]) == {*REASONS, None}
    for text in (field["description"], (ROOT / "docs/explanation/deliveries.md").read_text("utf-8")):
        assert {reason for reason in REASONS if f"`{reason}`" not in text} == set()


def test_every_reason(admin_client):
    for reason, (event_id, _, name) in build_every_reason(URL).items():
        rows = Api(client=admin_client).get(f"/events/{event_id}/outcomes").json()["data"]
        public_id = endpoints.list().get(description=name).public_id
        assert [row["reason"] for row in rows if row["webhook_id"] == public_id] == [reason]


def test_pages_have_only_the_callers_webhooks(api):
    served, filtered = add(URL, tenant="a"), add(URL, tenant="a", filter=LARGE)
    for owner in ({"tenant": ...}, {"partner": "p"}, {"tenant": "a", "environment": "test"}):
        add(URL, **owner)
    path = f"/events/{publish(tenant='a')}/outcomes"
    client = api("tenant:a", permissions=["webhooks:read"])
    first = client.get(path, {"limit": 1}).json()
    second = client.get(path, {"limit": 1, "cursor": first["next_cursor"]}).json()
    assert first["data"] == [
        {
            "webhook_id": filtered.public_id,
            "delivery": None,
            "reason": "filter",
            "by_current_settings": False,
            "conditions": ['{"data.total": {"$gte": 100}} is not met. The event has 12.'],
        }
    ]
    (row,) = second["data"]
    assert (row["webhook_id"], row["reason"], second["next_cursor"]) == (served.public_id, None, None)
    assert row["delivery"] == client.get(f"/deliveries/{row['delivery']['id']}").json()
    assert api("tenant:b").get(path).status_code == 404
    assert api("tenant:a", permissions=["events:write"]).get(path).status_code == 403


def test_deleted_webhook_is_hidden_from_staff_too(admin_client):
    endpoint = add(URL)
    event_id = publish()
    endpoints.delete(endpoint)
    assert Api(client=admin_client).get(f"/events/{event_id}/outcomes").json()["data"] == []
