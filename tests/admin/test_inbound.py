"""Searching, reprocessing and erasing inbound events in the admin."""

import re
from datetime import timedelta
from typing import Any
from uuid import uuid4

import pytest
from django.db import connection
from django.test import Client
from django.test.utils import CaptureQueriesContext
from django.utils import timezone

from tests.support.pages import rows
from tests.support.pages.admin import confirm_action, list_url, listed, page_url
from tests.support.providers.signing import handled
from webhooks_app.admin import base
from webhooks_app.inbound import webhook_handler
from webhooks_app.inbound.processing import claim_events, process_due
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


def make_failing(**values):
    next_at = timezone.now() + timedelta(hours=12)
    return rows.inbound(**{"attempts": 9, "error": "KeyError in shop.pay", "next_at": next_at, **values})


def test_events_that_need_attention_are_found_below_newer_ones(boss, settings, monkeypatch):
    settings.WEBHOOKS = {**settings.WEBHOOKS, "INBOUND_SECRETS": {"stripe": "k"}}
    monkeypatch.setattr(base, "MAX_SCANNED_ROWS", 5)
    failing = make_failing()
    failed = make_failing(state=State.FAILED, next_at=None, type="v2.core.account.updated")
    untyped = rows.inbound(type="", error="The body has an unexpected format.")
    running = rows.inbound(type="push", attempts=1, claim=uuid4())
    newer = [rows.inbound(**DONE, type="open") for _ in range(6)]
    for query, events in (
        ({"state": "failing"}, [failing]),
        ({"state": "failed"}, [failed]),
        ({"state": "pending"}, [running, untyped, failing]),
        ({"state": "processed"}, newer[:0:-1]),
        ({"state": "failed", "provider": "stripe"}, [failed]),
        ({"state": "failing", "q": "invoice.paid"}, [failing]),
        ({"state": "failed", "q": "invoice.paid"}, []),
        ({"q": "v2.core.account.updated"}, [failed]),
        ({"q": "push"}, [running]),
        ({"q": "invoice.*"}, [failing]),
        ({"q": "type:v2*"}, [failed]),
        ({"q": "type:push"}, [running]),
        ({"q": "type:"}, [untyped]),
        ({"q": str(failed.pk)}, [failed]),
        ({"q": f"#{failed.pk}"}, [failed]),
        ({"q": f"Inbound event {failed.pk}."}, [failed]),
        ({"q": "9" * 30}, []),
        ({"q": "²"}, []),
    ):
        assert listed(boss, "inboundevent", **query) == [event.pk for event in events], query


def test_number_also_finds_the_event_with_that_id(boss):
    first = rows.inbound()
    second = rows.inbound(event_id=str(first.pk))
    assert listed(boss, "inboundevent", q=str(first.pk)) == [second.pk, first.pk]


@pytest.mark.parametrize("term", ["evt_404", "404", "letters", "tenant:acme"])
def test_search_for_an_id_does_not_scan_the_types(boss, term):
    rows.inbound(event_id="letters")
    with CaptureQueriesContext(connection) as queries:
        listed(boss, "inboundevent", q=term)
    assert not [query for query in queries if '"type" =' in query["sql"]]


def test_waiting_event_is_retried_now_and_still_counts_as_failing(boss):
    event = make_failing(tenant_id="acme")
    assert "Action completed for 1 item." in act(boss, "process_selected", event)
    assert listed(boss, "inboundevent", state="failing") == [event.pk]
    (claimed,) = claim_events(4)
    assert (claimed.pk, claimed.attempts) == (event.pk, 10)
    entry = AuditEntry.objects.get()
    assert (entry.action, entry.tenant_id) == ("inbound_event.processed_again", "acme")


def test_event_that_a_worker_holds_is_left_alone(boss):
    make_failing(next_at=timezone.now() - timedelta(seconds=1))
    (claimed,) = claim_events(4)
    before = InboundEvent.objects.values().get()
    assert "1 event is already due or being processed" in act(boss, "process_selected", claimed)
    assert InboundEvent.objects.values().get() == before
    assert not AuditEntry.objects.exists()


def test_menu_entry_requires_a_configured_provider(boss: Client) -> None:
    assert "Inbound events" not in boss.get("/admin/").content.decode()


def test_selected_events_are_processed_again(boss: Client) -> None:
    done, failed = (rows.inbound(**{**DONE, "state": state}) for state in ("ignored", "failed"))
    waiting = rows.inbound()
    html = act(boss, "process_selected", done, failed, waiting)
    assert "Action completed for 2 items." in html
    assert "1 event is already due" in html
    assert 'class="error"' not in act(boss, "process_selected", done, failed)  # A double click.
    done.refresh_from_db()
    assert (done.state, done.attempts) == (State.PENDING, 0)
    assert done.next_at is not None
    assert list(AuditEntry.objects.values_list("action", flat=True)) == ["inbound_event.processed_again"] * 2


def confirm(client, html, *, repeat):
    """Submit the confirmation page with one of its buttons."""
    form = html[html.index('name="once"') - 30 :]
    fields = dict(re.findall(r'name="(\w+)" value="([^"]*)"', form))
    if not repeat:
        del fields["counted"]
    return client.post(list_url("inboundevent"), fields, follow=True).text


def list_pending():
    return list(InboundEvent.objects.filter(state=State.PENDING).order_by("pk"))


@pytest.mark.parametrize("repeat", [False, True])
def test_processed_event_is_repeated_only_after_a_confirmation_that_counts_it(boss, repeat):
    first, second, _ = (rows.inbound(**DONE) for _ in range(3))
    failed, late = (rows.inbound(**{**DONE, "state": "failed"}) for _ in range(2))
    html = act(boss, "process_selected", first, second, failed, late)
    assert "2 selected events have already been processed." in html
    assert list_pending() == []
    InboundEvent.objects.filter(pk=late.pk).update(state=State.PROCESSED)
    assert "not repeated" in confirm(boss, html, repeat=repeat)
    assert list_pending() == ([first, second, failed] if repeat else [failed])
    InboundEvent.objects.update(state=State.PROCESSED)
    assert "already been submitted" in confirm(boss, html, repeat=repeat)
    assert list_pending() == []


def test_button_on_an_events_page_asks_too(boss):
    event = rows.inbound(**DONE)
    url = f"{list_url('inboundevent')}{event.pk}/change/"
    assert "Process again" in boss.get(url).text
    sent = {"action": "process_selected", "_selected_action": event.pk, "next": url}
    html = boss.post(list_url("inboundevent"), sent).text
    assert "Process 1 event" in html
    assert f'href="{url}">Back' in html


def test_body_is_erased_permanently(boss: Client) -> None:
    done, waiting = rows.inbound(**DONE, headers={"x": "1"}), rows.inbound()
    page = boss.post(
        list_url("inboundevent"), {"action": "erase_selected", "_selected_action": [done.pk, waiting.pk]}
    )
    assert "Action completed for 2 items." in confirm_action(boss, page).text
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
    operator = staff("view_inboundevent", "change_inboundevent")
    confirm(operator, act(operator, "process_selected", event), repeat=True)
    event.refresh_from_db()
    assert event.state == State.PENDING
    assert (
        "&quot;n&quot;"
        in staff("view_inboundevent", "view_event").get(page_url("inboundevent", event.pk)).content.decode()
    )


def test_only_repeating_calls_a_handler_that_has_finished(boss):
    """A stale page or a second click must not repeat a handler's writes."""
    event = rows.inbound()
    first = handled(event.provider)
    assert "Action completed for 1 item." in confirm(boss, act(boss, "process_selected", event), repeat=True)
    added = []
    webhook_handler(event.provider)(lambda webhook: added.append(webhook))
    process_due()
    assert (len(first), len(added)) == (1, 1)
    html = act(boss, "repeat_selected", event)
    assert "All handlers of 1 event will run again." in html
    assert list_pending() == []
    assert "Action completed for 1 item." in confirm(boss, html, repeat=True)
    process_due()
    assert (len(first), len(added)) == (2, 2)
    assert AuditEntry.objects.latest("pk").action == "inbound_event.repeated"
