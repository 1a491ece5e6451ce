"""Searching, reprocessing and erasing inbound events in the admin."""

from typing import Any

import pytest
from django.test import Client

from tests.support.pages import rows
from tests.support.pages.admin import list_url, listed, page_url
from webhooks_app.inbound import handlers
from webhooks_app.models import AuditEntry, InboundEvent

pytestmark = pytest.mark.django_db
State = InboundEvent.State
DONE = {"state": State.PROCESSED, "next_at": None, "attempts": 2}


def act(client: Client, name: str, *events: InboundEvent) -> str:
    """Run an action on the selected rows and return the resulting page."""
    sent = {"action": name, "_selected_action": [event.pk for event in events]}
    return client.post(list_url("inboundevent"), sent, follow=True).content.decode()


def test_events_are_found_by_provider_state_id_and_tenant(boss: Client, settings: Any) -> None:
    settings.WEBHOOKS = {**settings.WEBHOOKS, "INBOUND_SECRETS": {"stripe": "k", "github/acme": "k"}}
    paid, pushed = rows.inbound(**DONE), rows.inbound(provider="github", tenant_id="acme")
    assert listed(boss, "inboundevent") == [pushed.pk, paid.pk]
    for query in ({"provider": "github"}, {"state": "pending"}, {"q": "tenant:acme"}, {"q": pushed.event_id}):
        assert listed(boss, "inboundevent", **query) == [pushed.pk], query
    assert "Inbound events" in boss.get("/admin/").content.decode()


def test_menu_entry_requires_a_configured_provider(boss: Client) -> None:
    assert "Inbound events" not in boss.get("/admin/").content.decode()


def test_selected_events_are_processed_again(boss: Client) -> None:
    done, failed, waiting = rows.inbound(**DONE), rows.inbound(**{**DONE, "state": "failed"}), rows.inbound()
    html = act(boss, "process_selected", done, failed, waiting)
    assert "Action completed for 2 items." in html
    assert "is still pending" in html
    done.refresh_from_db()
    assert (done.state, done.attempts) == (State.PENDING, 0)
    assert done.next_at is not None
    assert list(AuditEntry.objects.values_list("action", flat=True)) == ["inbound_event.processed_again"] * 2


def test_body_is_erased_permanently(boss: Client, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(handlers, "_entries", [])
    done, waiting = rows.inbound(**DONE, headers={"x": "1"}), rows.inbound()
    assert "Action completed for 2 items." in act(boss, "erase_selected", done, waiting)
    for event, state in ((done, State.PROCESSED), (waiting, State.FAILED)):
        event.refresh_from_db()
        assert (event.body, event.headers, event.state) == (None, {}, state)
    assert "body is erased" in act(boss, "process_selected", done)


def test_permissions(staff: Any) -> None:
    event = rows.inbound(**DONE, headers={"x-signature": "5160"})
    reader = staff("view_inboundevent")
    html = reader.get(page_url("inboundevent", event.pk)).content.decode()
    assert event.event_id in html
    assert "5160" not in html
    assert "&quot;n&quot;" not in html
    act(reader, "process_selected", event)
    event.refresh_from_db()
    assert event.state == State.PROCESSED
    act(staff("view_inboundevent", "change_inboundevent"), "process_selected", event)
    event.refresh_from_db()
    assert event.state == State.PENDING
    assert (
        "&quot;n&quot;"
        in staff("view_inboundevent", "view_event").get(page_url("inboundevent", event.pk)).content.decode()
    )
