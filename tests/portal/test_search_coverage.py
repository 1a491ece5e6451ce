"""The portal, the API and the admin find the same deliveries, and say when a search is incomplete."""

import json
import re

import pytest
from django.db import transaction

from tests.support.actions.fixtures import network
from tests.support.actions.receiving import receiver
from tests.support.api import rows
from tests.support.pages.admin import list_url, listed
from webhooks_app import create_endpoint, emit, endpoints
from webhooks_app.actions.deliveries import search
from webhooks_app.admin import event_search
from webhooks_app.db import keyset
from webhooks_app.models import Attempt, Delivery, OutboxEntry
from webhooks_app.worker import inline

from .searching import LIST, find

__all__ = ["network", "receiver"]

API = "/webhooks/v1/deliveries"
SUBJECTS = (
    *("conf-2019-BX9WL", "Store 7 order 8812 refund", "order 8812", "order 4711"),
    *("2026-12-0042", "Alice", "Mary Alice", "room 12"),
)


@pytest.fixture
def find_everywhere(visitor, admin_client):
    client = visitor("jo@acme")

    def run(text):
        ids = find(client, q=text)
        in_admin = Delivery.objects.filter(pk__in=listed(admin_client, "delivery", q=text))
        assert {delivery.public_id for delivery in in_admin} == set(ids), text
        return set(ids)

    return run


@pytest.fixture
def by_subject(db):
    endpoint = rows.endpoint("acme", url="https://hooks.customer.com/in")
    return {name: rows.delivery(endpoint, rows.event("acme", subject=name)).public_id for name in SUBJECTS}


@pytest.fixture
def create(db, receiver, network):
    network(REQUIRE_HTTPS=False, EXTRA_PORTS=[receiver.port])
    url = f"http://hooks.customer.com:{receiver.port}/in"
    return lambda **options: create_endpoint(url, ["order.*"], tenant="acme", **options).endpoint


def send(**options):
    with transaction.atomic():
        event = emit("order.paid", {}, tenant="acme", **options)
    inline.run()
    return event.id


@pytest.mark.slow
def test_every_word_of_a_subject_finds_it(find_everywhere, by_subject):
    for subject, delivery_id in by_subject.items():
        for word in re.findall(r"\w+", subject):
            assert delivery_id in find_everywhere(word), (subject, word)
    assert len(find_everywhere("order 8812")) == 2


@pytest.mark.parametrize("text", ["4711 paid", "4711 order.pa*", "*711*", "471*"])
def test_interfaces_accept_the_same_syntax(find_everywhere, by_subject, text):
    assert find_everywhere(text) == {by_subject["order 4711"]}


def test_short_event_id_is_found_among_common_subjects(find_everywhere, by_subject, monkeypatch):
    monkeypatch.setattr(search, "MAX_INDEX_MATCHES", 0)
    delivery = rows.delivery(Delivery.objects.first().endpoint, rows.event("acme", public_id="4711"))
    assert find_everywhere("4711") == {delivery.public_id, by_subject["order 4711"]}


def test_incomplete_search_says_so(visitor, admin_client, find_everywhere, by_subject, monkeypatch):
    client = visitor("jo@acme")
    pages = ((client, LIST), (client, API), (admin_client, list_url("delivery")))
    assert not any("*8812*" in viewer.get(url, {"q": "8812"}).text for viewer, url in pages)
    monkeypatch.setattr(search, "RECENT_EVENTS", 2)
    assert find_everywhere("8812") == {by_subject["order 8812"]}
    assert all("*8812*" in viewer.get(url, {"q": "8812"}).text for viewer, url in pages)
    assert len(find_everywhere("*8812*")) == 2
    monkeypatch.setattr(event_search, "FIRST_SCAN_ROWS", 2)
    for model in ("delivery", "event"):
        assert "newest 2 events were searched" in admin_client.get(list_url(model), {"q": "BX9WL"}).text


@pytest.mark.slow
@pytest.mark.parametrize(
    "options",
    [
        {},
        {"format": "cloudevents"},
        {"format": "django-webhook2", "signing": ["django-webhook"]},
        {"format": "django-webhook", "external_id": "0B6F7C1E-2D3A-4B5C-8D9E-0F1A2B3C4D5E"},
        {"signing": ["svix"]},
    ],
)
def test_every_id_in_a_request_is_found(create, receiver, visitor, admin_client, find_everywhere, options):
    endpoint = create(**options)
    endpoints.replay(endpoint, [send()], webhook_id="new")
    inline.run()
    deliveries = Delivery.objects.order_by("pk")
    for (headers, body), delivery in zip(receiver.requests, deliveries, strict=True):
        request = f"{dict(headers)} {body}"
        ids = set(re.findall(r"[a-z]{3}_[0-9A-Z]{26}|[0-9a-f]{8}-[0-9a-f-]{27}", request))
        assert len(ids) >= 3
        for text in ids:
            assert delivery.public_id in find_everywhere(text) & find_everywhere(text.swapcase()), text
            assert delivery.attempt_rows.get().pk in listed(admin_client, "attempt", q=text), text
            assert find(visitor("jo@birch"), q=text) == []
        assert find_everywhere(f"webhook-delivery-id: {headers['webhook-delivery-id']}") == {
            delivery.public_id
        }
        assert listed(admin_client, "event", q=headers["webhook-delivery-id"]) == [delivery.event_id]


@pytest.mark.slow
def test_ids_without_an_index_are_found(create, receiver, visitor, find_everywhere, monkeypatch):
    endpoint = create(format="cloudevents")
    event_id = send()
    delivery = Delivery.objects.get()
    send()
    rows.subscription()
    trace_id = "4bf92f3577b34da6a3ce929d0e0e4736"
    Attempt.objects.filter(delivery=delivery).update(trace_id=trace_id)
    OutboxEntry.objects.filter(event_id=event_id).update(attributes=json.dumps({"id": "stock-000017"}))
    nats_id = f"{endpoint.public_id}:1/{event_id}"
    for text in (trace_id, f"00-{trace_id}-00f067aa0ba902b7-01", "stock-000017", nats_id):
        assert find_everywhere(text) == {delivery.public_id}, text
        assert find(visitor("jo@birch"), q=text) == []
    monkeypatch.setattr(keyset, "MAX_SCANNED_ROWS", 0)
    monkeypatch.setattr(keyset, "MAX_SKIP_SECONDS", 0)
    assert "recent deliveries" in visitor("jo@acme").get(API, {"q": "f" * 32}).json()["warnings"][0]


def test_mcp_message_id_is_found(create, receiver, find_everywhere):
    endpoint = create()
    endpoints.update(endpoint, format="cloudevents")
    endpoint.refresh_from_db()
    endpoint.formats = [{**endpoint.formats[0], "format": "mcp", "since": 0}]
    endpoint.save()
    send()
    ((headers, _),) = receiver.requests
    assert headers["webhook-id"].startswith("msg_")
    assert find_everywhere(headers["webhook-id"]) == {Delivery.objects.get().public_id}


def test_id_of_a_test_event_names_its_endpoint(create, receiver, visitor, admin_client):
    endpoint = create()
    endpoints.test(endpoint)
    ((headers, _),) = receiver.requests
    for text in (headers["webhook-id"], headers["webhook-delivery-id"]):
        assert "belongs to a test event" in visitor("jo@acme").get(LIST, {"q": text}).text
        assert endpoint.public_id in visitor("jo@acme").get(API, {"q": text}).json()["warnings"][0]
        assert "warnings" not in visitor("jo@birch").get(API, {"q": text}).json()
        assert listed(admin_client, "attempt", q=text) == [Attempt.objects.get().pk]
