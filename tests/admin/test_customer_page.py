"""A customer's page shows one tenant's endpoints, missed events and activity, without a Tenant row."""

import re
from datetime import timedelta
from html import unescape

import pytest
from django.contrib import admin
from django.db import connection
from django.test.utils import CaptureQueriesContext
from django.urls import reverse
from django.utils import timezone

from tests.support.pages import rows
from tests.support.pages.admin import fields_of, list_url, listed, page_url, retry_url, settings_url
from webhooks_app.actions.deliveries import missed
from webhooks_app.admin import customer_page, customers
from webhooks_app.db import time_keys
from webhooks_app.models import ApiKey, AuditEntry, Endpoint, EndpointState, Statistic, Tenant

pytestmark = pytest.mark.django_db

DAY = timedelta(days=1)
PAGE = "/admin/webhooks_app/endpoint/customer/"
IDS = [
    "a/b/../c",
    "two words",
    " acme ",
    "Müller & Söhne?x=1#y",
    "株式会社",
    "100%_2F+",
    "<b>",
    "a\u202eb",
    "0",
]


def read(response):
    assert response.status_code == 200
    page = response.content.decode()
    return " ".join(unescape(re.sub(r"<[^>]*>", " ", page[page.index('id="content"') :])).split())


def find_link(response, label):
    return unescape(re.search(rf'href="([^"]*)"[^>]*>{label}', response.content.decode())[1])


def miss(endpoint, days_ago, subject="order 1"):
    at = timezone.now() - days_ago * DAY
    event = rows.event(tenant_id=endpoint.tenant_id, occurred_at=at, recorded_at=at, subject=subject)
    times = {"occurred_at": at, "created_at": at, "finished_at": at}
    return rows.delivery(endpoint, event, state="exhausted", last_error="timeout", **times)


def count_delivered(endpoint, days_ago, count):
    Statistic.objects.create(
        endpoint_id=endpoint.pk,
        at=timezone.now() - days_ago * DAY,
        event_type="order.paid",
        outcome="delivered",
        error="",
        http_status=200,
        latency=1,
        count=count,
    )


def test_range_selects_the_activity_and_the_missed_events(boss):
    endpoint = rows.endpoint(description="Orders")
    other = rows.endpoint(tenant_id="birch", description="Theirs")
    for days_ago in (1, 3, 20):
        miss(endpoint, days_ago, f"order {days_ago}.")
        count_delivered(endpoint, days_ago, 100 * days_ago)
    miss(other, 3, "secret")
    count_delivered(other, 3, 7)

    for query, delivered, orders in (
        ({}, 400, [1, 3]),
        ({"since": "4d", "until": "2d"}, 300, [3]),
        ({"until": "2d"}, 300, [3]),
        ({"since": "1971-01-01"}, 2400, [1, 3, 20]),
        ({"since": "2999-01-01"}, 0, []),
    ):
        response = boss.get(PAGE, {"tenant": "acme", **query})
        page = read(response)
        assert (response.context["delivered"], response.context["failed"]) == (delivered, len(orders))
        assert [int(number) for number in re.findall(r"order (\d+)\.", page)] == orders
        assert "3 events were missed" in page
        assert "Recover 3 for Orders" in page
        assert "Theirs" not in page
        assert "secret" not in page
        assert len(listed_at(boss, find_link(response, "Deliveries in this period"))) == len(orders)


def listed_at(client, url):
    return client.get(url).context["cl"].result_list


@pytest.mark.slow
@pytest.mark.parametrize("tenant_id", IDS)
def test_every_page_that_names_a_tenant_links_to_it(boss, tenant_id):
    rows.endpoint(tenant_id="acme", description="Another")
    endpoint = rows.endpoint(description="Orders")
    Endpoint.objects.filter(pk=endpoint.pk).update(tenant_id=tenant_id)
    AuditEntry.objects.filter(target_id=endpoint.public_id).update(tenant_id=tenant_id)
    endpoint.refresh_from_db()
    delivery = miss(endpoint, 3)
    rows.inbound(tenant_id=tenant_id)

    response = boss.get(reverse("admin:webhooks_app_endpoint_search"), {"q": tenant_id}, follow=True)
    assert response.context["tenant_id"] == tenant_id
    assert "Recover 1 for Orders" in read(response)
    assert "Another" not in read(response)

    url = find_link(response, "Create portal link")
    boss.post(url, fields_of(boss.get(url).content.decode()))
    assert ApiKey.objects.get().scope_id == tenant_id

    Tenant.objects.create(id=tenant_id)
    link = response.redirect_chain[0][0].partition("&")[0]
    for url in (
        "/admin/webhooks_app/",
        *map(list_url, ("endpoint", "delivery", "event", "inboundevent", "auditentry", "tenant")),
        list_url("apikey") + "?kind=links",
        page_url("endpoint", endpoint.pk),
        settings_url(endpoint.pk),
        page_url("delivery", delivery.pk),
        page_url("event", delivery.event_id),
    ):
        assert f'href="{link}"' in boss.get(url).content.decode(), url
    assert boss.get(find_link(boss.get(link), "Tenant settings")).context["original"].pk == tenant_id


@pytest.mark.parametrize("tenant_id", ["acme", "a&b=c/d #1"])
def test_page_links_to_a_prefilled_tenant_form(boss, staff, tenant_id):
    rows.endpoint(tenant_id=tenant_id)
    query = {"tenant": tenant_id}
    url = find_link(boss.get(PAGE, query), "Add tenant settings")
    response = boss.post(url, fields_of(boss.get(url).text, rate_per_second="300"), follow=True)
    assert Tenant.objects.values_list("pk", "rate_per_second").get() == (tenant_id, 300)
    assert [message.level_tag for message in response.context["messages"]] == ["success"]
    assert "a retention period, a rate limit or a suspension" in response.text
    assert "Add tenant settings" not in boss.get(PAGE, query).text
    # This user cannot see that the row exists.
    assert "Add tenant settings" not in staff("view_endpoint", "add_tenant").get(PAGE, query).text


def test_search_opens_a_customer_only_if_it_names_one(boss, staff):
    for tenant_id in ("acme", "Elm", "ELM", "Jörg"):
        rows.endpoint(tenant_id=tenant_id)

    def search(client, text):
        return client.get(reverse("admin:webhooks_app_endpoint_search"), {"q": text}).url

    assert search(boss, "\ufeffACME ").startswith(f"{PAGE}?tenant=acme&")
    assert search(boss, "Jo\u0308rg").startswith(f"{PAGE}?tenant=J%C3%B6rg&")
    assert search(boss, "Elm").startswith(f"{PAGE}?tenant=Elm&")
    assert search(boss, "elm") == f"{PAGE}?q=elm"
    assert search(boss, "acme 4711") == list_url("delivery") + "?q=acme+4711"
    assert search(staff("view_endpoint"), "acm") == f"{PAGE}?q=acm"


def test_list_has_tenants_without_a_row(boss, monkeypatch):
    monkeypatch.setattr(customers, "PAGE_SIZE", 2)
    for tenant_id in ("a", "b/1", "b/1", "c", None):
        rows.endpoint(tenant_id=tenant_id)
    first = boss.get(find_link(boss.get(list_url("tenant")), "Customers"))
    assert "a 1 endpoint b/1 2 endpoints Next page" in read(first)
    assert [row["tenant_id"] for row in boss.get(PAGE + find_link(first, "Next page")).context["rows"]] == [
        "c"
    ]
    assert "No customers match" in read(boss.get(PAGE, {"q": "\x00"}))


def test_permissions(staff):
    miss(rows.endpoint(), 1, "private subject")
    Tenant.objects.create(id="acme")
    for url in (PAGE, f"{PAGE}?tenant=acme", reverse("admin:webhooks_app_endpoint_search")):
        assert staff("view_event", "view_tenant").get(url).status_code == 403
    client = staff("view_endpoint")
    response = client.get(PAGE, {"tenant": "acme"})
    page = read(response)
    assert "1 event was missed" in page
    for hidden in ("private subject", "Recover 1", "Create portal link", "Endpoint added", "Tenant settings"):
        assert hidden not in page
    for url in set(re.findall(r'href="(/admin/webhooks_app/[^"]*)"', response.content.decode())):
        assert client.get(unescape(url)).status_code == 200, url


def test_page_follows_the_queryset_of_a_subclass(boss, monkeypatch):
    miss(rows.endpoint(description="Orders"), 1)
    model_admin = admin.site.get_model_admin(Endpoint)
    visible = Endpoint.objects.select_related("state").exclude(tenant_id="acme")
    monkeypatch.setattr(model_admin, "get_queryset", lambda request: visible.all())
    assert "No endpoints have this tenant ID" in read(boss.get(PAGE, {"tenant": "acme"}))
    assert "acme" not in read(boss.get(PAGE))


def test_limit_keeps_the_endpoints_that_missed_events(boss, monkeypatch):
    monkeypatch.setattr(customer_page, "MAX_ENDPOINTS", 2)
    miss(rows.endpoint(description="Oldest"), 1)
    for _ in range(2):
        rows.endpoint()
    page = read(boss.get(PAGE, {"tenant": "acme"}))
    assert "Recover 1 for Oldest" in page
    assert "covers 2 of 3 endpoints" in page


def test_old_failures_are_listed_behind_any_number_of_delivered_events(boss, monkeypatch):
    monkeypatch.setattr(missed, "CHUNK_SIZE", 1)
    monkeypatch.setattr(missed, "MAX_CHUNKS", 2)
    monkeypatch.setattr(customer_page, "MAX_LISTED_ROWS", 2)
    endpoint = rows.endpoint()
    for days_ago in (4, 3, 5):
        miss(endpoint, days_ago, f"order {days_ago}.")
    for _ in range(3):
        rows.delivery(endpoint, rows.event(tenant_id="acme", occurred_at=timezone.now()), state="delivered")

    page = read(boss.get(PAGE, {"tenant": "acme"}))
    assert re.findall(r"order (\d+)\.", page) == ["3", "4"]
    assert "All missed events" in page

    Endpoint.objects.update(created_at=timezone.now() - 6 * DAY)
    EndpointState.objects.update(dismissed_at=timezone.now() - 4.5 * DAY)
    page = read(boss.get(PAGE, {"tenant": "acme"}))
    assert re.findall(r"order (\d+)\.", page) == ["3", "4"]
    assert "includes dismissed events" in page
    assert "All missed events" in page


def test_healthy_endpoints_add_no_queries(boss):
    counts = []
    for _ in range(3):
        rows.endpoint()
        with CaptureQueriesContext(connection) as queries:
            boss.get(PAGE, {"tenant": "acme"})
        counts.append(len(queries))
    assert counts[1] == counts[2]


@pytest.mark.parametrize(
    ("query", "message"),
    [
        ({"since": "soon"}, "Since: Enter a valid date/time"),
        ({"since": "1d", "until": "2d"}, "The end must be later than the start"),
        ({"until": "0001-01-02"}, "between the years"),
        ({"since": "9999-12-31"}, "between the years"),
    ],
)
def test_invalid_range_is_explained_and_kept(boss, query, message):
    miss(rows.endpoint(), 1)
    for url in (PAGE, list_url("delivery")):
        response = boss.get(url, {"tenant": "acme", **query})
        assert message in read(response)
        assert "order 1" not in read(response)
        assert all(f'value="{value}"' in response.content.decode() for value in query.values())
    export = boss.get(reverse("admin:webhooks_app_delivery_export", args=["deliveries", "csv"]), query)
    assert export.status_code == 302


@pytest.mark.slow
def test_delivery_range_reaches_past_the_scan_limit(boss, monkeypatch):
    monkeypatch.setattr(time_keys, "SAMPLE_SIZE", 1)
    monkeypatch.setattr("webhooks_app.admin.base.MAX_SCANNED_ROWS", 5)
    endpoint = rows.endpoint()
    by_age = {days_ago: miss(endpoint, days_ago + 0.5) for days_ago in range(20, -1, -1)}
    for days_ago in (15, 14, 13, 7):
        by_age.pop(days_ago).delete()

    for since, until in ((25, 18), (17, 12), (14, 13), (8, 5), (2, 0)):
        expected = [by_age[age].pk for age in sorted(by_age) if until <= age < since]
        query = {"since": f"{since}d", "until": f"{until}d"}
        for more in ({}, {"q": endpoint.public_id}, {"state": "failed"}, {"last_error": "timeout"}):
            assert listed(boss, "delivery", **query, **more) == expected
        assert listed(boss, "delivery", tenant="birch", **query) == []


def test_bulk_recovery_says_which_filters_it_ignores(boss):
    page = boss.get(retry_url(), {"tenant": "acme", "since": "3d"}).content.decode()
    assert "customer filter does not apply" in page
    assert "period filter does not apply" in page
