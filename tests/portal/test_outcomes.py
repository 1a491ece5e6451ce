"""The portal says why an event has no delivery, and only for the events that the customer can already see."""

import re
from html import unescape

import pytest
from django.db import connection
from django.test import Client
from django.test.utils import CaptureQueriesContext
from django.urls import include, path
from django.utils import timezone

from tests.portal.links import enter
from tests.support.actions import outcomes
from tests.support.actions.outcomes import LARGE, build_every_reason, publish, record
from tests.support.pages.portal import ROOT, text_of
from tests.support.pages.portal_fixtures import actor_of
from webhooks_app import create_portal_link, endpoints, event_type
from webhooks_app.actions.deliveries import outbox_events
from webhooks_app.models import Delivery, Partner, PipelineLock, Tenant
from webhooks_app.pages.outcomes import REASON_MESSAGES
from webhooks_app.portal import unsent

pytestmark = pytest.mark.django_db
URL = "https://x.hooks.test/in"


def add(**options):
    return outcomes.add(URL, **options)


def search(client, text, endpoint=None, **query):
    page = f"{endpoint.public_id}/" if endpoint else "deliveries/"
    response = client.get(ROOT + page, {"q": text, **query}, secure=True)
    assert response.status_code == 200
    return response


def reasons(response):
    return [row["reason"] for row in response.context.get("unsent") or ()]


def table_of(response):
    """Return the event and the status in each row. The event is None if the row continues the one above."""
    (body,) = re.findall(r"(?s)<tbody>(.*?)</tbody>", response.text)
    table = []
    for row in body.split("<tr")[1:]:
        cells = re.sub(r"(?s)<label.*?</label>|<[^>]*>", " ", f"<tr{row}")
        event, status = re.match(r"\s*(\S+\s+order \d+)\s+(No delivery|\w+)", cells).groups()
        table.append((None if "wh-continued" in row else " ".join(event.split()), status))
    return table


def read_send_form(response):
    """Return the URL and the values that the page's only "Send this event" button submits."""
    (value,) = re.findall(r'name="send"\s+value="(.*?)"', response.text)
    form = re.search(r'(?s)<form[^>]*id="wh-step".*?</form>', response.text)[0]
    values = dict(re.findall(r'name="(.*?)" value="(.*?)"', form))
    return response.wsgi_request.get_full_path(), {**values, "send": value}


def list_deliveries():
    return list(Delivery.objects.order_by("pk").values_list("endpoint", "event__public_id", "state"))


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
            "The endpoint's filter excludes the event. total is 12, but must be at least 100.",
        ]
        assert not any(name in response.text for name in ("Platform", "Birch"))
    record()
    assert len(reasons(search(client, "1001", since="1h", type="order.paid"))) == 4
    for query in ({"state": "failed"}, {"type": "order.sent"}, {"until": "1h"}):
        assert reasons(search(client, "1001", **query)) == []


def test_delivery_does_not_hide_the_reasons_of_other_endpoints(visitor):
    add()
    add(enabled=False)
    add(types=["invoice.*"])
    add(environment="test")
    publish()
    response = search(visitor("jo@acme"), "1001")
    assert reasons(response) == [REASON_MESSAGES["disabled"], REASON_MESSAGES["event_type"]]
    assert table_of(response) == [("order.paid order 1001", "Waiting"), *[(None, "No delivery")] * 2]


@pytest.mark.parametrize(
    ("options", "create", "reason"),
    [
        ({"filter": LARGE}, publish, "filter"),
        ({"types": ["order.created"]}, publish, "event_type"),
        ({}, record, "not_fanned_out"),
    ],
)
def test_delivery_does_not_hide_the_reasons_of_other_events(visitor, options, create, reason):
    endpoint = add(**options)
    publish(type="order.created", data={"total": 500})
    create()
    for page in (None, endpoint):
        response = search(visitor("jo@acme"), "1001", page)
        assert str(REASON_MESSAGES[reason]) in unescape(text_of(response))
        assert table_of(response) == [
            ("order.paid order 1001", "No delivery"),
            ("order.created order 1001", "Waiting"),
        ]


def test_failure_comes_first(visitor):
    add()
    publish(type="order.created")
    Delivery.objects.update(attempts=1, last_error="timeout")
    publish()
    response = search(visitor("jo@acme"), "1001")
    assert table_of(response) == [
        ("order.created order 1001", "Retrying"),
        ("order.paid order 1001", "Waiting"),
    ]
    assert "Narrow your search" not in response.text


def test_reasons_do_not_bury_the_deliveries_of_a_broad_search(visitor, monkeypatch):
    monkeypatch.setattr(unsent, "MAX_CHECKED_EVENTS", 6)
    add()
    add(types=["invoice.*"])
    for number in range(7):
        publish(number)
    response = search(visitor("jo@acme"), "order.paid")
    assert (len(table_of(response)), reasons(response)) == (7, [])
    assert "Narrow your search" in response.text
    add(enabled=False)
    for number in range(7):
        publish(number)
    assert reasons(search(visitor("jo@acme"), "order.paid")) == [REASON_MESSAGES["disabled"]] * 5


def test_reason_is_not_left_for_a_search_of_older_deliveries(visitor, monkeypatch):
    monkeypatch.setattr("webhooks_app.actions.deliveries.listing.FIRST_SEARCH_SCAN_ROWS", 2)
    add()
    for number in (21001, 2, 3, 4, 5):
        publish(number)
    assert "Refresh" in search(visitor("jo@acme"), "1001")
    record(1001)
    assert "Refresh" not in search(visitor("jo@acme"), "1001")


@pytest.mark.parametrize(("stored", "waiting"), [(100, 1000), (1000, 100), (2100, 100), (100, 2100)])
def test_whole_number_takes_precedence(visitor, stored, waiting):
    add()
    add(filter=LARGE)
    publish(stored)
    record(waiting)
    assert [event for event, _ in table_of(search(visitor("jo@acme"), "100"))] == [
        "order.paid order 100",
        None,
    ]


def test_incomplete_search_of_the_outbox_is_reported(visitor, monkeypatch):
    monkeypatch.setattr(outbox_events, "MAX_SEARCHED_ENTRIES", 2)
    add()
    publish(1, type="order.created")
    client = visitor("jo@acme")
    assert "incomplete" not in search(client, "1").text
    for number in (1, 2, 3, 4):
        record(number)
    for text in ("1", "2", "4"):
        assert "This search is incomplete." in search(client, text).text


def test_unavailable_outbox_is_reported(visitor, monkeypatch):
    add()
    publish()
    monkeypatch.setattr(unsent, "is_outbox_searchable", lambda alias: False)
    assert "This search is incomplete." in search(visitor("jo@acme"), "1001").text


def test_search_says_that_no_worker_is_running(visitor):
    add()
    record()
    PipelineLock.objects.update(value=1)
    assert "a problem on our side" in search(visitor("jo@acme"), "1001").text


def test_empty_lists_name_the_retention_period(visitor):
    Tenant.objects.create(id="acme", retention_days=7)
    endpoint = add()
    client = visitor("jo@acme")
    for page in (
        "deliveries/",
        "deliveries/?q=1001",
        f"{endpoint.public_id}/",
        f"{endpoint.public_id}/missed/",
    ):
        assert "Events are kept for 7 days." in client.get(ROOT + page).text
    for page in ("replay", "recover"):
        response = client.post(f"{ROOT}{endpoint.public_id}/{page}/", {"since": "1h"})
        assert "Events are kept for 7 days." in response.text
    assert "30 days. A customer can have" in search(visitor("pat@partner:p"), "1001").text


def test_missed_events_have_one_reason_each(visitor):
    publish(1)
    endpoint = add(types=["invoice.*"])
    publish(2)
    endpoints.update(endpoint, event_types=["order.*"], enabled=False)
    publish(3)
    page = visitor("jo@acme!").get(f"{ROOT}{endpoint.public_id}/missed/?earlier=1")
    assert re.findall(r"order (\d) (.*?\.)", text_of(page)) == [
        ("3", "The endpoint was disabled at the time."),
        ("2", "The endpoint was not subscribed to the event at the time."),
        ("1", "The endpoint was added after the event."),
    ]


def test_steps(visitor):
    client = visitor("jo@acme")
    disabled = add(enabled=False)
    publish()
    assert f"{disabled.public_id}/turn-on/" in search(client, "1001").text
    assert "turn-on" not in search(visitor("jo@acme!"), "1001").text
    endpoints.update(disabled, enabled=True)
    assert "Send this event" in search(client, "1001").text
    assert "Send this event" not in search(visitor("jo@acme!"), "1001").text


@pytest.mark.parametrize("policy", ["standard", "exponential"])
@pytest.mark.parametrize("was_disabled", [False, True])
def test_one_event_is_sent_once_to_one_endpoint(visitor, policy, was_disabled):
    endpoint = add(policy=policy, **({"enabled": False} if was_disabled else {"filter": LARGE}))
    add()
    publish(1000, data={"total": 500})
    event_id = publish(1001)
    publish(1002)
    Delivery.objects.update(state="delivered", first_delivered_at=timezone.now(), finished_at=timezone.now())
    endpoints.update(endpoint, filter=None, enabled=True)
    before = list_deliveries()
    client = visitor("jo@acme")
    first_tab, second_tab = (read_send_form(search(client, "1001", page)) for page in (None, endpoint))
    response = client.post(*first_tab, follow=True)
    assert "The event is queued" in response.text
    assert [status for _, status in table_of(response)] == ["Waiting", "Delivered"]
    assert client.post(*first_tab).status_code == 302
    assert list_deliveries() == [*before, (endpoint.pk, event_id, "pending")]
    Delivery.objects.update(state="delivered", first_delivered_at=timezone.now(), finished_at=timezone.now())
    assert "The event is queued" not in client.post(*second_tab, follow=True).text
    assert list_deliveries() == [*before, (endpoint.pk, event_id, "delivered")]


def test_event_is_not_sent_after_a_replay_with_a_new_id(visitor):
    publish()
    endpoint = add(policy="exponential")
    client = visitor("jo@acme")
    form = read_send_form(search(client, "1001"))
    client.post(f"{ROOT}{endpoint.public_id}/replay/", {"since": "1h", "confirmed": "1"})
    client.post(*form)
    assert Delivery.objects.get().event.replay_of


def test_sending_is_checked(visitor):
    event_id = publish()
    foreign_id = publish(tenant="birch")
    endpoint = add()
    foreign = add(tenant="birch")
    client = visitor("jo@acme")
    url, values = read_send_form(search(client, "1001"))
    strict = Client(enforce_csrf_checks=True)
    strict.cookies = client.cookies
    assert strict.post(url, {"send": values["send"]}).status_code == 403
    for name, status in (("jo@acme!", 403), ("jo@birch", 404), ("pat@partner:p", 404)):
        assert visitor(name).post(url, {"send": values["send"]}).status_code == status
    for value in (f"{foreign.public_id}/{event_id}", f"{endpoint.public_id}/{foreign_id}", "", "\0/\0", "/"):
        assert client.post(url, {"send": value}).status_code == 404
    endpoints.update(endpoint, filter=LARGE)
    assert "does not subscribe to this event" in client.post(url, values).text
    endpoints.update(endpoint, filter=None, enabled=False)
    assert client.post(url, values).status_code == 409
    assert list_deliveries() == []


def resolve_only_in_portal(request):
    return actor_of(request) if request.path.startswith(ROOT) else None


def resolve_or_raise(request):
    return {"webhooks_portal": actor_of(request)}[request.resolver_match.app_name]


@pytest.mark.parametrize(
    ("api_prefix", "resolver", "may_read"),
    [
        ("api/", None, True),
        (None, None, False),
        ("<slug:organization>/api/", None, False),
        ("api/", "resolve_only_in_portal", False),
        ("api/", "resolve_or_raise", False),
    ],
)
def test_reader_learns_only_what_the_api_would_show(visitor, settings, api_prefix, resolver, may_read):
    patterns = [path("portal/", include("webhooks_app.portal.urls"))]
    if api_prefix:
        patterns.append(path(api_prefix, include("webhooks_app.urls")))
    settings.ROOT_URLCONF = tuple(patterns)
    if resolver:
        settings.WEBHOOKS = {**settings.WEBHOOKS, "ACTOR_RESOLVER": f"{__name__}.{resolver}"}
    add(filter=LARGE)
    publish(type="order.created", data={"total": 500})
    publish(type="fraud.suspected")
    publish()
    record(type="fraud.cleared")
    response = search(visitor("jo@acme!"), "1001")
    assert len(reasons(response)) == (3 if may_read else 0)
    assert ("fraud." in response.text) is may_read
    assert ("filters out are not listed" in response.text) is not may_read
    assert len(reasons(search(visitor("jo@acme"), "1001"))) == 3


def test_filter_is_not_shown_if_the_portal_does_not_offer_filters(visitor, settings):
    settings.WEBHOOKS = {**settings.WEBHOOKS, "PORTAL_OPTIONS": ["headers"]}
    endpoint = add(filter=LARGE)
    publish()
    response = search(visitor("jo@acme"), "1001")
    assert reasons(response) == ["The endpoint's filter excludes the event."]
    assert "must be at least" not in response.text
    assert f"{endpoint.public_id}/settings/" not in response.text


def test_limited_link_is_told_what_its_search_omits():
    add(filter=LARGE)
    publish()
    client, _ = enter(create_portal_link("acme").url)
    for text in ("1001", "1002"):
        assert "filters out are not listed" in text_of(search(client, text))


@pytest.mark.parametrize("create", [record, publish])
def test_sensitive_type_is_not_found(visitor, create):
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
    assert "Narrow your search" in response.text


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
        for page in ("deliveries/?q=1001", f"{first.public_id}/missed/"):
            with CaptureQueriesContext(connection) as queries:
                assert "disabled at the time" in client.get(ROOT + page).text
            counts.append(len(queries))
        return counts

    count_queries(1)  # This fills the caches.
    assert count_queries(1) == count_queries(2)
