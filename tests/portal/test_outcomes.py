"""The portal says why an event has no delivery, and only for the events that the customer can already see."""

import re
from html import unescape

import pytest
from django.db import connection
from django.test.utils import CaptureQueriesContext

from tests.portal.links import enter
from tests.support.actions import outcomes
from tests.support.actions.outcomes import LARGE, build_every_reason, publish, record
from tests.support.pages.admin import fields_of
from tests.support.pages.portal import ROOT, text_of
from webhooks_app import create_portal_link, endpoints, event_type, event_types
from webhooks_app.models import Delivery, Partner, Tenant
from webhooks_app.pages.outcomes import REASON_MESSAGES
from webhooks_app.portal import unsent

pytestmark = pytest.mark.django_db
URL = "https://x.hooks.test/in"


def add(**options):
    return outcomes.add(URL, **options)


def search(client, text, endpoint=None, **query):
    path = f"{endpoint.public_id}/" if endpoint else "deliveries/"
    response = client.get(ROOT + path, {"q": text, **query}, secure=True)
    assert response.status_code == 200
    return response


def reasons(response):
    return [row["reason"] for row in response.context.get("unsent") or ()]


@pytest.mark.slow
def test_search_without_deliveries_gives_each_reason(visitor):
    cases = build_every_reason(URL)
    client = visitor("jo@acme")
    for reason, (_, number, name) in cases.items():
        response = search(client, f"order {number}", endpoints.list().get(description=name))
        (text,) = reasons(response)
        assert text.startswith(str(REASON_MESSAGES[reason]))
        assert text in unescape(text_of(response))


def test_search_of_all_endpoints(visitor):
    add(description="Large", filter=LARGE)
    edited = add(description="Invoices")
    endpoints.update(edited, event_types=["invoice.*"])
    add(description="Platform", tenant=..., types=["invoice.*"])
    add(description="Birch", tenant="birch", enabled=False)
    event_id = publish()
    publish(tenant="birch")
    record(tenant="birch")
    endpoints.update(edited, description="Billing")
    client = visitor("jo@acme")
    for text in ("1001", event_id, "order.paid", "*100*"):
        response = search(client, text)
        assert reasons(response) == [
            "The endpoint does not subscribe to this event type. This is by the current settings, which may "
            "have changed since the event.",
            'The endpoint\'s filter excludes the event. {"data.total": {"$gte": 100}} is not met. '
            "The event has 12.",
        ]
        assert not any(name in response.text for name in ("Platform", "Birch"))
    record()
    assert len(reasons(search(client, "1001", since="1h", type="order.paid"))) == 4
    for query in ({"state": "failed"}, {"type": "order.sent"}, {"until": "1h"}):
        assert reasons(search(client, "1001", **query)) == []


def test_deliveries_do_not_hide_a_missed_event(visitor):
    add()
    add(enabled=False)
    add(types=["invoice.*"])
    publish()
    response = search(visitor("jo@acme"), "1001")
    assert (len(response.context["rows"]), reasons(response)) == (
        1,
        ["The endpoint was disabled at the time."],
    )


def test_many_missed_events_do_not_bury_the_deliveries(visitor):
    add()
    add(enabled=False)
    for number in range(7):
        publish(number)
    response = search(visitor("jo@acme"), "order.paid")
    assert (len(response.context["rows"]), len(reasons(response))) == (7, 5)
    assert "Narrow your search to find them. Deliveries" in text_of(response)


def test_missed_events_have_one_reason_each(visitor):
    publish(1)
    endpoint = add(types=["invoice.*"])
    publish(2)
    endpoints.update(endpoint, event_types=["order.*"], enabled=False)
    publish(3)
    page = visitor("jo@acme!").get(f"{ROOT}{endpoint.public_id}/missed/?earlier=1")
    assert re.findall(r"order (\d) (.*?\.)", text_of(page)) == [
        ("3", "The endpoint was disabled at the time."),
        ("2", "Not sent because the endpoint was disabled, was not subscribed or did not exist yet."),
        ("1", "The endpoint was added after the event."),
    ]


def test_steps(visitor):
    client = visitor("jo@acme")
    disabled = add(enabled=False)
    publish()
    assert f"{disabled.public_id}/turn-on/" in search(client, "1001").text
    assert "turn-on" not in search(visitor("jo@acme!"), "1001").text
    endpoints.update(disabled, enabled=True)
    assert f"{disabled.public_id}/recover/" in search(client, "1001").text
    added = add()
    url = unescape(
        re.search(rf'href="(\S*{added.public_id}/replay/\?since.*?)"', search(client, "1001").text)[1]
    )
    client.post(url, fields_of(client.get(url).text, confirmed="1"))
    assert [delivery.endpoint for delivery in Delivery.objects.all()] == [added]


def test_filter_is_not_shown_if_the_portal_does_not_offer_filters(visitor, settings):
    settings.WEBHOOKS = {**settings.WEBHOOKS, "PORTAL_OPTIONS": ["headers"]}
    endpoint = add(filter=LARGE)
    publish()
    response = search(visitor("jo@acme"), "1001")
    assert reasons(response) == ["The endpoint's filter excludes the event."]
    assert "data.total" not in response.text
    assert f"{endpoint.public_id}/settings/" not in response.text


def test_limited_link_is_told_what_its_search_omits():
    add(filter=LARGE)
    publish()
    client, _ = enter(create_portal_link("acme").url)
    for text in ("1001", "1002"):
        assert "filters out are not listed" in text_of(search(client, text))


@pytest.mark.parametrize("create", [record, publish])
def test_sensitive_type_is_not_found(visitor, monkeypatch, create):
    monkeypatch.setattr(event_types, "_types", dict(event_types._types))
    event_type("order.paid", permission="orders:read")
    add(filter=LARGE)
    event_id = create()
    for text in ("1001", event_id, "order.paid"):
        assert reasons(search(visitor("jo@acme"), text)) == []


@pytest.mark.parametrize("create", [record, publish])
def test_partner_finds_only_its_own_tenants(visitor, create):
    Tenant.objects.create(id="acme", partner=Partner.objects.create(id="p"))
    add(filter=LARGE)
    add(partner="q", filter=LARGE)
    event_id = create()
    for text in ("1001", event_id):
        assert len(reasons(search(visitor("pat@partner:p"), text))) == 1
        assert reasons(search(visitor("pat@partner:q"), text)) == []
        assert reasons(search(visitor("jo@birch"), text)) == []


def test_limited_links_learn_of_no_other_events():
    add(enabled=False, filter=LARGE)
    add(environment="test")
    publish(1, data={"total": 500})
    publish(2)
    publish(3, type="fraud.suspected")
    record(4)

    def count_reasons(**options):
        client, _ = enter(create_portal_link("acme", **options).url)
        return [len(reasons(search(client, f"order {number}"))) for number in (1, 2, 3, 4)]

    assert count_reasons() == count_reasons(permissions=["webhooks:replay"]) == [1, 0, 0, 0]
    assert count_reasons(permissions=["webhooks:manage"]) == [1, 1, 1, 1]
    assert count_reasons(permissions=["webhooks:manage"], environment="test") == [0, 0, 0, 0]


def test_long_result_is_cut(visitor, monkeypatch):
    monkeypatch.setattr(unsent, "MAX_CHECKED_EVENTS", 2)
    add(filter=LARGE)
    for _ in range(3):
        publish()
    response = search(visitor("jo@acme"), "1001")
    assert len(reasons(response)) == 2
    assert "There may be more." in response.text


@pytest.mark.slow
def test_queries_depend_on_neither_endpoints_nor_events(visitor):
    client = visitor("jo@acme")
    first = add(enabled=False)

    def count_queries(rounds):
        for _ in range(rounds):
            add(filter=LARGE)
            add(enabled=False)
            publish()
        for _ in range(rounds):
            record()
        counts = []
        for path in ("deliveries/?q=1001", f"{first.public_id}/missed/"):
            with CaptureQueriesContext(connection) as queries:
                assert "disabled at the time" in client.get(ROOT + path).text
            counts.append(len(queries))
        return counts

    count_queries(1)  # This fills the caches.
    assert count_queries(1) == count_queries(2)
