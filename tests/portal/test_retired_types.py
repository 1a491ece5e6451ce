"""Retired types and earlier personal fields are not offered, but stay valid where they are in use."""

import pytest
from django.core.checks import run_checks
from django.db import transaction

from tests.support.pages import rows
from tests.support.pages.admin import list_url
from tests.support.pages.portal import text_of
from tests.support.schemas import STRING, record
from webhooks_app import Actor, emit, endpoints, event_type, event_types
from webhooks_app.actions.access.api_keys import create_api_key
from webhooks_app.agents import mcp
from webhooks_app.exceptions import InvalidRequest, PermissionDenied
from webhooks_app.ops.doctor import CHECKS

from .editing import URL, create, editor, portal

__all__ = ["editor", "portal"]

API = "/webhooks/v1"
OLD_SCHEMA = record(old_email=STRING)


@pytest.fixture(autouse=True)
def _catalog():
    event_type("order.placed", schema=record(phone=STRING), personal=["phone"], retired=True)
    event_type("message.sent", permission="messages:read", retired=True)
    event_type(
        "order.paid",
        version=2,
        schema=record(new_email=STRING),
        previous_schemas={1: OLD_SCHEMA},
        personal=["old_email", "new_email"],
    )


@pytest.mark.parametrize(
    "path",
    [
        *(f"{API}/{name}" for name in ("docs/events/", "event-types", "openapi.json", "asyncapi.json")),
        "/portal/events/",
        "/portal/add/",
    ],
)
def test_pages_offer_only_current_types_and_fields(portal, path):
    token = create_api_key(rows.OPERATOR, scope="platform").key
    page = portal.client.get(path, headers={"Authorization": f"Bearer {token}"}).text
    assert "order.paid" in page
    assert [name for name in ("order.placed", "message.sent", "old_email") if name in page] == []


def test_agents_are_offered_only_current_types():
    assert [event["name"] for event in mcp.list_types(rows.OPERATOR, {})["events"]] == ["order.paid"]


def test_links_to_a_retired_type_keep_working(client):
    for name in ("order.placed.json", "order.placed@v1.json"):
        assert "phone" in client.get(f"{API}/schemas/{name}").json()["properties"]
    assert "This type is retired" in client.get(f"{API}/docs/events/?type=order.placed").text


def test_staff_see_retired_types(admin_client):
    assert "order.placed (retired)" in text_of(admin_client.get(f"{list_url('endpoint')}event-types/"))


@pytest.mark.parametrize("pattern", ["order.placed", "message.*", "order.*", "unknown.*"])
def test_admin_and_doctor_list_retired_subscriptions(admin_client, pattern):
    only = create(events=[pattern])
    mixed = create(events=[pattern, "ping"])
    endpoints.delete(create(events=[pattern]))
    create(events=[])
    create(events=["*"])
    is_retired = pattern in ("order.placed", "message.*")
    page = text_of(admin_client.get(list_url("endpoint")))
    assert page.count(f"Subscribes to {pattern} (retired)") == 2 * is_retired
    expected = [
        f"endpoints that subscribe only to retired types: 1, including {only.public_id}",
        f"endpoints that subscribe to the retired {pattern} and other types: 1, including {mixed.public_id}",
    ]
    (check,) = (row.check for row in CHECKS if row.subject == "retired types")
    assert [finding.message for finding in check()] == expected * is_retired


def test_subscription_is_marked_and_stays_editable(editor):
    endpoint = create(events=["order.placed"])
    assert "order.placed Retired" in text_of(editor.client.get(editor.url))
    page = editor.url.replace("settings/", "?period=24h").removesuffix("?tab=settings")
    assert "order.placed (retired)" in text_of(editor.client.get(page))
    assert editor.save(description="Changed").events == endpoint.events
    assert editor.save(events_typed="order.paid").events == ["order.paid", "order.placed"]


def test_stored_events_can_be_searched_by_a_retired_type(portal):
    endpoint = create(events=["order.*"])
    assert '<option value="order.placed">' in portal.client.get(f"/portal/{endpoint.public_id}/replay/").text


def test_new_subscription_gets_a_warning(db, caplog):
    endpoints.create(URL, ["order.*", "order.placed", "order.placedd"], "acme")
    assert 'The event type "order.placed" is retired.' in caplog.text
    assert 'Did you mean "order.placed"' not in caplog.text


@pytest.mark.parametrize("pattern", ["message.sent", "message.*", "*"])
def test_retired_type_keeps_its_permission(db, pattern):
    actor = Actor("user", "1", "tenant", "acme", permissions={"webhooks:manage"})
    with pytest.raises(PermissionDenied, match="messages:read"):
        endpoints.create(URL, [pattern], actor=actor)


def test_emitting_a_retired_type_logs_one_warning(db, caplog):
    event_type("order.shipped", retired=True)
    with transaction.atomic():
        ids = {emit("order.shipped", {}).id for _ in range(2)}
        emit("order.paid", {"new_email": ""})
    assert len(ids) == 2
    assert caplog.messages == ["An event of the retired type order.shipped was emitted. It is sent as usual."]


def test_opt_in_requires_only_the_offered_fields(db):
    endpoint = create(events=["order.*"])
    endpoints.update(endpoint, payload_mode="fat", acknowledged_fields=["order.paid:new_email"])
    with pytest.raises(InvalidRequest, match=r"personal fields: order\.paid:new_email$"):
        endpoints.update(endpoint, acknowledged_fields=["order.paid:old_email"])
    with pytest.raises(InvalidRequest, match=r"personal fields: order\.placed:phone$"):
        endpoints.update(endpoint, event_types=["order.placed"])


@pytest.mark.parametrize("change", [{"events_typed": "ping"}, {"format": "raw"}, {"api_version": "latest"}])
def test_opt_in_to_a_renamed_field_survives_an_edit(editor, monkeypatch, change):
    with monkeypatch.context() as before_the_rename:
        before_the_rename.setattr(event_types, "_types", {})
        event_type("order.paid", schema=OLD_SCHEMA, personal=["old_email"])
        endpoint = create(events=["order.paid"])
        endpoints.update(endpoint, payload_mode="fat", acknowledged_fields=["order.paid:old_email"])
    assert editor.save(**change).acknowledged_fields == ["order.paid:old_email"]


def test_redaction_of_an_earlier_field_is_not_reported_as_a_typo(configure):
    configure(REDACT={"order.paid": dict.fromkeys(["old_email", "old_emial", "new_email"], "drop")})
    (message,) = [message.msg for message in run_checks() if message.id.endswith("E020")]
    assert "old_emial" in message
