"""The lists and the settings form say what they leave out."""

import csv
import io

from tests.portal.repairing import create, follow, list_received, portal, send, work
from tests.support.actions.fixtures import network
from tests.support.actions.receiving import receiver
from tests.support.pages.admin import settings_url
from tests.support.pages.portal import text_of
from webhooks_app import endpoints
from webhooks_app.actions.deliveries import listing

__all__ = ["create", "network", "portal", "receiver"]


def test_export_has_the_rows_of_a_search(create, portal):
    sent = create()
    other = endpoints.update(create(), event_types=["invoice.*"])
    (event_id,) = send(1, subject="order 1001")
    page = portal.get("/portal/deliveries/", {"q": "1001"})
    assert "No delivery" in text_of(page)
    text = follow(portal, page, r"Deliveries \(CSV").getvalue().decode("utf-8-sig")
    rows = [
        (row["webhook_id"], row["event_id"], row["subject"], row["state_name"], bool(row["id"]))
        for row in csv.DictReader(io.StringIO(text))
    ]
    assert rows == [
        (sent.public_id, event_id, "order 1001", "Delivered", True),
        (other.public_id, event_id, "order 1001", "No delivery", False),
    ]


def test_unfinished_search_does_not_promise_older_rows(create, portal, monkeypatch):
    monkeypatch.setattr(listing, "FIRST_SEARCH_SCAN_ROWS", 2)
    create()
    send(4, subject="blue shoes")
    send(1, subject="red shoes")
    page = portal.get("/portal/deliveries/", {"q": "*red*"})
    assert "red shoes" in text_of(page)
    assert ">Older<" not in page.text
    assert ">Search older events<" in page.text
    text = text_of(portal.get(f"/portal/deliveries/?{page.context['older']}"))
    assert "No older matches The search is complete." in text


def test_settings_say_that_excluded_events_are_canceled(create, receiver, portal, admin_client):
    endpoint = endpoints.pause(create())
    send(2)
    note = "Waiting or held events that no longer match after a change are canceled."
    assert note in text_of(portal.get(f"/portal/{endpoint.public_id}/settings/"))
    assert note in text_of(admin_client.get(settings_url(endpoint.pk)))
    assert note not in text_of(portal.get("/portal/add/"))
    endpoints.update(endpoint, event_types=["invoice.*"], filter={"data.total": 1})
    endpoints.resume(endpoint)
    work()
    assert list_received(receiver) == []
