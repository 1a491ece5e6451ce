"""The results of a search and an event's page are true at a glance, and say each thing once."""

import re
from datetime import timedelta
from html import unescape

import pytest
from django.contrib import admin
from django.urls import reverse
from django.utils import timezone

from tests.support.actions.outcomes import LARGE, add, publish, record
from tests.support.pages.admin import list_url, missed_url, page_url
from tests.support.pages.portal import text_of
from webhooks_app import endpoints
from webhooks_app.admin import outcomes
from webhooks_app.db.locks import SWEEP_LOCK
from webhooks_app.models import Delivery, Endpoint, Event, Partner, PipelineLock, Tenant
from webhooks_app.worker import inline

pytestmark = pytest.mark.django_db
READ = ("view_endpoint", "view_event", "view_delivery", "view_attempt", "view_job", "view_auditentry")
in_both_lists = pytest.mark.parametrize("model", ["delivery", "event"])


class BrokenTenancy:
    def retention_days(self, tenant_id):
        raise RuntimeError("The accounts database is down.")


@pytest.fixture
def support(staff):
    return staff(*READ, "change_endpoint")


def search(client, text, model="delivery", **query):
    return unescape(text_of(client.get(list_url(model), {"q": text, **query})))


def list_orders(client, text, model="delivery", **query):
    """Return the order number of each row in any table."""
    html = client.get(list_url(model), {"q": text, **query}).text
    return [int(number) for number in re.findall(r'class="wh-quiet">\s*order (\d+)', html)]


def event_url(event_id):
    return page_url("event", Event.objects.get(public_id=event_id).pk)


def send_url(event_id, endpoint):
    event = Event.objects.get(public_id=event_id)
    return reverse("admin:webhooks_app_event_send", args=[event.pk, endpoint.pk])


def list_endpoints(response):
    return [row["outcome"].endpoint.description for row in response.context["outcomes"]["rows"]]


def finish(state, **filters):
    now = timezone.now()
    Delivery.objects.filter(**filters).update(
        state=state, due_at=None, finished_at=now, first_delivered_at=now if state == "delivered" else None
    )


def test_no_reason_is_guessed_after_a_filter_was_loosened(support):
    endpoint = add(filter=LARGE)
    event_id = publish()
    endpoints.update(endpoint, filter={"data.total": {"$gte": 1}})
    for url in (f"{list_url('delivery')}?q=1001", event_url(event_id), missed_url(endpoint.pk)):
        text = text_of(support.get(url))
        assert "No reason is known." in text
        assert "was not subscribed" not in text


@in_both_lists
@pytest.mark.parametrize("owner", [{"tenant": ...}, {"partner": "umbrella"}])
def test_delivery_to_another_owner_is_not_the_customers(support, model, owner):
    Tenant.objects.create(id="acme", partner=Partner.objects.create(id="umbrella"))
    add(description="Analytics", **owner)
    publish(1001)
    add(description="Invoices", types=["invoice.*"])
    publish(1002)
    publish(1003, tenant="birch")
    finish("delivered")
    assert "has no endpoint for this event" in search(support, "1003", model)
    text = search(support, "1002", model)
    assert "does not subscribe to this event type" in text
    assert "Delivered: 1" not in text
    assert ("Partner and platform endpoints: delivered (1)" in text) == (model == "event")


@in_both_lists
def test_platform_reason_is_shown_if_the_customer_has_no_endpoints(support, model):
    add(tenant=..., filter=LARGE)
    publish()
    assert "total is 12, but must be at least 100." in search(support, "1001", model)


@in_both_lists
def test_test_events_are_marked(support, model):
    add(environment="test", filter=LARGE)
    publish(1001, environment="test")
    publish(1002, environment="test", data={"total": 500})
    publish(1003)
    record(1004, environment="test")
    text = search(support, "order.paid", model)
    assert sorted(re.findall(r"order (\d+) \(test\)", text)) == ["1001", "1002", "1004"]


@in_both_lists
def test_search_shows_each_event_once_and_problems_first(support, model):
    add(description="Orders", filter=LARGE)
    for number in (1, 2, 3):
        publish(number, data={"total": 500})
    finish("delivered")
    finish("exhausted", event__subject="order 1")
    assert "Matching events" not in search(support, "order.paid", model)
    assert list_orders(support, "order.paid", model) == [1, 3, 2]
    publish(4)
    record(5)
    assert sorted(list_orders(support, "order.paid", model)) == [1, 2, 3, 4, 5]


def test_partly_delivered_event_has_one_row_with_the_reason(support):
    add(description="Orders")
    add(description="Large", filter=LARGE)
    publish()
    assert list_orders(support, "1001") == [1001]
    assert "Not sent to Large: The endpoint's filter excludes the event." in search(support, "1001")


def test_replay_with_a_new_id_is_not_repeated_above_the_list(support):
    endpoint = add(filter=LARGE)
    add(enabled=False)
    event_id = publish()
    endpoints.update(endpoint, filter=None)
    endpoints.replay(endpoint, [event_id], webhook_id="new")
    assert list_orders(support, "1001") == [1001]


def test_problem_on_a_later_page_is_shown_above_the_list(support, monkeypatch):
    monkeypatch.setattr(admin.site.get_model_admin(Delivery), "list_per_page", 2)
    add()
    for number in (1, 2, 3, 4):
        publish(number)
    finish("exhausted", event__subject="order 1")
    assert list_orders(support, "order.paid") == [1, 4, 3]


def test_more_undelivered_events_are_linked(support):
    add(filter=LARGE)
    for number in range(6):
        assert "All matching events" not in search(support, "order.paid")
        publish(number)
    assert "All matching events" in search(support, "order.paid")


def test_waiting_events_do_not_push_out_a_stored_one(support):
    endpoint = add(enabled=False)
    publish(100)
    endpoints.update(endpoint, enabled=True)
    for number in range(1000, 1055):
        record(number)
    assert list_orders(support, "acme 100") == [100]
    assert list_orders(support, "acme order.paid")[0] == 100


def test_waiting_event_precedes_the_stored_ones_that_only_start_with_its_number(support):
    add(enabled=False)
    for number in range(1000, 1006):
        publish(number)
    record(100)
    assert list_orders(support, "acme 100")[0] == 100


@in_both_lists
def test_empty_results_name_the_retention_period(support, settings, model):
    settings.WEBHOOKS = {**settings.WEBHOOKS, "RETENTION_DAYS": 14}
    Tenant.objects.create(id="acme", retention_days=90)
    add(filter=LARGE)
    assert "The default retention period is 14 days." in search(support, "1001", model)
    for text in ("acme 1001", "acme"):
        assert "This customer's retention period is 90 days." in search(support, text, model)
    publish(1001)
    record(1002)
    for text in ("1001", "1002"):
        assert "retention period" not in search(support, text, model)
    settings.WEBHOOKS = {**settings.WEBHOOKS, "TENANCY": f"{__name__}.BrokenTenancy"}
    assert "The default retention period is 14 days." in search(support, "acme 7", model)


def test_results_warn_if_no_worker_is_running(support):
    add()
    publish()
    overview_search = reverse("admin:webhooks_app_endpoint_search")
    texts = ("acme", "1001", "7", Delivery.objects.get().public_id)
    urls = [f"{list_url('event')}?q=1001", *(f"{overview_search}?q={text}" for text in texts)]
    assert all("No worker is running" in support.get(url, follow=True).text for url in urls)
    PipelineLock.objects.update_or_create(
        name=SWEEP_LOCK, defaults={"value": int(timezone.now().timestamp())}
    )
    assert not any("No worker is running" in support.get(url, follow=True).text for url in urls)


def test_overview_starts_with_the_search(support):
    add()
    publish()
    html = support.get(reverse("admin:app_list", args=["webhooks_app"])).text
    assert html.index('id="wh-search"') < html.index("Deliveries are delayed")


def test_event_page_has_one_heading_and_no_noise(support):
    add(tenant="<acme>")
    waiting_url = reverse(
        "admin:webhooks_app_event_waiting", args=[record(tenant="<acme>", environment="test")]
    )
    pages = {" (test)": support.get(waiting_url), "": support.get(event_url(publish(tenant="<acme>")))}
    for suffix, page in pages.items():
        content = page.text.partition('id="content"')[2]
        headings = re.findall(r"(?s)<h[12][^>]*>(.*?)</h[12]>", content)
        assert headings == [f"order.paid · order 1001 · &lt;acme&gt;{suffix}"]
        assert not re.findall("History|Close|Fanned out", content)


def test_event_page_lists_problems_first_and_omits_other_environments(support):
    add(description="Testing", environment="test")
    add(description="Platform test", environment="test", tenant=...)
    assert list_endpoints(support.get(event_url(publish()))) == ["Testing"]
    add(description="Disabled", enabled=False)
    add(description="Filtered", filter=LARGE)
    add(description="Working")
    add(description="Platform", tenant=..., filter=LARGE)
    expected = ["Disabled", "Filtered", "Working", "Platform"]
    assert list_endpoints(support.get(event_url(publish()))) == expected


@pytest.mark.parametrize("policy", ["standard", "exponential"])
def test_next_step_sends_one_event_to_one_endpoint(support, policy):
    endpoint = add(description="Large", filter=LARGE, policy=policy)
    other = add(filter=LARGE)
    event_id, *_ = (publish(number) for number in range(3))
    for edited in (endpoint, other):
        endpoints.update(edited, filter=None)
    url = send_url(event_id, endpoint)
    assert f'href="{url}">Send this event' in support.get(event_url(event_id)).text
    assert "Sends only order.paid · order 0 · acme, and only to acme · Large." in support.get(url).text
    assert not Delivery.objects.exists()
    assert "The event is queued." in support.post(url, follow=True).text
    inline.run_jobs()
    assert list(Delivery.objects.values_list("event__public_id", "endpoint")) == [(event_id, endpoint.pk)]
    finish("delivered")
    assert "already has a delivery" in support.post(url, follow=True).text
    assert Delivery.objects.get().state == "delivered"


def test_delayed_event_is_not_sent_early(support):
    deliver_at = timezone.now() + timedelta(hours=1)
    event_id = publish(deliver_at=deliver_at)
    support.post(send_url(event_id, add()))
    assert Delivery.objects.get().due_at >= deliver_at


def test_sending_needs_permission_and_an_endpoint_that_accepts_the_event(support, staff, monkeypatch):
    event_id = publish()
    endpoint = add()
    for client in (staff(*READ), staff("view_endpoint", "change_endpoint")):
        assert client.post(send_url(event_id, endpoint)).status_code == 403
    for other in (add(tenant="birch"), add(filter=LARGE), add(environment="test")):
        assert "does not subscribe to this event" in support.post(send_url(event_id, other)).text
    assert "disabled" in text_of(support.post(send_url(event_id, add(enabled=False))))
    monkeypatch.setattr(
        admin.site.get_model_admin(Endpoint), "get_queryset", lambda _: Endpoint.objects.none()
    )
    assert support.post(send_url(event_id, endpoint)).status_code == 404
    assert not Delivery.objects.exists()


@in_both_lists
def test_site_without_customer_endpoints_gets_no_note_about_them(support, model):
    add(tenant=...)
    publish()
    finish("exhausted")
    text = search(support, "1001", model)
    assert "has no endpoint" not in text
    assert ("Partner and platform endpoints: Failed: 1" in text) == (model == "event")


def test_replay_to_the_platform_does_not_deny_the_customers_endpoint(support):
    add()
    endpoints.replay(add(tenant=...), [publish()], webhook_id="new")
    text = search(support, "1001", "event")
    assert "(replay)" in text
    assert "has no endpoint" not in text


@in_both_lists
def test_broad_search_explains_only_what_the_customer_lacks(support, model, monkeypatch):
    monkeypatch.setattr(outcomes, "BROAD_SEARCH_EVENTS", 3)
    add(description="Large", filter=LARGE)
    add(description="Invoices", types=["invoice.*"])
    add(tenant=...)
    publish(1)
    publish(2, data={"total": 500})
    add(description="Warehouse", enabled=False)
    publish(3, data={"total": 500})
    text = search(support, "order.paid", model)
    assert text.count("Invoices: The endpoint does not subscribe") == 1
    assert "Warehouse: The endpoint was disabled" in text
    assert "Invoices: The endpoint does not subscribe" in search(support, "order 2", model)


def test_refusal_to_send_ends_with_one_period(support):
    event_id = publish()
    text = text_of(support.post(send_url(event_id, add(filter=LARGE))))
    assert re.search(r"does not subscribe to this event[^.]*\. ", text)


@in_both_lists
def test_endpoints_at_one_host_have_distinct_names(support, model):
    first = add("https://hooks.customer.com/orders")
    other = add("https://hooks.customer.com/invoices", types=["invoice.*"])
    publish(1001)
    text = search(support, "order 1001", model)
    assert f"hooks.customer.com (…{other.public_id[-5:]})" in text
    assert (f"hooks.customer.com (…{first.public_id[-5:]})" in text) == (model == "delivery")
