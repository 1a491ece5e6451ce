"""An event's page says what became of it at each endpoint, and a search leads there."""

import re
from datetime import timedelta
from html import unescape

import pytest
from django.contrib import admin
from django.db import OperationalError, connection, connections
from django.test.utils import CaptureQueriesContext
from django.urls import reverse
from django.utils import timezone

from tests.support.actions.outcomes import LARGE, add, build_every_reason, publish, quarantine, record
from tests.support.pages.admin import list_url, missed_url, page_url, settings_url, verb_url
from tests.support.pages.portal import text_of
from tests.support.plans import explained
from webhooks_app import endpoints
from webhooks_app.actions.deliveries import outbox_events
from webhooks_app.actions.deliveries.reasons import Reason
from webhooks_app.admin import outcomes
from webhooks_app.db import outbox
from webhooks_app.models import Delivery, Endpoint, Event
from webhooks_app.pages.outcomes import REASON_MESSAGES
from webhooks_app.runtime.process import PerProcess
from webhooks_app.worker import inline

pytestmark = pytest.mark.django_db
VIEW = ("view_endpoint", "view_event", "view_delivery")
# Another customer has many events with deliveries, and a backlog in the outbox.
LARGE_TABLES = """
INSERT INTO webhooks_app_event (public_id, type, tenant_id, environment, subject, occurred_at, recorded_at,
  fanned_out_at, fan_out_cursor)
SELECT 'old' || n, 'order.paid', 'birch', 'live', 'order ' || n + 20000, now(), now(), now(), 0
FROM generate_series(1, 10000) n;
INSERT INTO webhooks_app_delivery (endpoint_id, event_id, state, priority, attempts, step, deferrals, lapses,
  position, last_error, occurred_at, created_at)
SELECT %(endpoint)s, id, 'delivered', 0, 1, 0, 0, 0, id, '', now(), now()
FROM webhooks_app_event WHERE tenant_id = 'birch';
INSERT INTO webhooks_app_outboxentry (event_id, type, tenant_id, environment, body, occurred_at, failures,
  dispatched_at)
SELECT 'new' || n, 'order.paid', 'birch', 'live', '', now(), 0, CASE WHEN n <= 15000 THEN now() END
FROM generate_series(1, 20000) n;
ANALYZE webhooks_app_event, webhooks_app_delivery, webhooks_app_outboxentry
"""


class BrokenTenancy:
    def partner_of(self, tenant_id):
        raise RuntimeError("The accounts database is down.")


@pytest.fixture
def support(staff):
    return staff(*VIEW, "view_attempt", "change_endpoint")


def event_url(event_id):
    return page_url("event", Event.objects.get(public_id=event_id).pk)


def waiting_url(event_id):
    return reverse("admin:webhooks_app_event_waiting", args=[event_id])


def search(client, text, model="delivery", **query):
    response = client.get(list_url(model), {"q": text, **query})
    assert response.status_code == 200
    return response


def found_urls(response):
    """Return the links to events, above the list and in the notes of its rows."""
    section = re.search(r'(?s)id="wh-matching-events".*?</section>', response.text)
    urls = re.findall(r'class="wh-name" href="(.*?)"', section[0]) if section else []
    return urls + re.findall(r'href="([^"]*)">This event at all', response.text)


def table_of(response):
    return {row["outcome"].endpoint.description: row for row in response.context["outcomes"]["rows"]}


def test_each_reason_has_a_message():
    assert REASON_MESSAGES.keys() == set(Reason)


@pytest.mark.slow
def test_search_leads_to_each_reason(support):
    cases = build_every_reason()
    del cases["environment"]  # The admin omits other environments.
    for reason, (_, number, name) in cases.items():
        results = support.get(
            reverse("admin:webhooks_app_endpoint_search"), {"q": f"acme {number}"}, follow=True
        )
        (url,) = found_urls(results)
        page = support.get(url)
        assert table_of(page)[name]["text"].startswith(str(REASON_MESSAGES[reason]))
        assert str(REASON_MESSAGES[reason]) in unescape(text_of(page))


@pytest.mark.parametrize(
    ("model", "expected"),
    [
        ("delivery", "Missed by Warehouse: The endpoint was disabled at the time. Not sent to Invoices: The"),
        ("event", "Missed: 1 No delivery: 1 Waiting: 1 Missed by Warehouse"),
    ],
)
def test_search_shows_that_an_endpoint_missed_an_event(support, model, expected):
    add()
    add(description="Warehouse", enabled=False)
    add(description="Invoices", types=["invoice.*"], enabled=False)
    publish()
    assert expected in text_of(search(support, "acme 1001", model))


def test_deleted_endpoint_is_not_described_as_disabled(support):
    endpoint = add()
    event_id = publish()
    endpoints.delete(endpoint)
    for url in (event_url(event_id), list_url("delivery"), page_url("delivery", Delivery.objects.get().pk)):
        text = text_of(support.get(url))
        assert "The endpoint was deleted." in text
        assert "The endpoint is disabled." not in text
    assert "Missed by" not in text_of(search(support, "acme 1001"))


def test_missed_event_is_shown_first_among_many(support):
    endpoint = add(enabled=False)
    missed_id = publish()
    endpoints.update(endpoint, enabled=True)
    for _ in range(6):
        publish()
    results = search(support, "1001")
    assert found_urls(results) == [event_url(missed_id)]
    assert found_urls(search(support, "1001", tenant="birch")) == []


def test_rows_link_to_the_step_that_helps(support, staff):
    add(description="Working")
    disabled = add(description="Disabled", enabled=False)
    filtered = add(description="Filtered", filter=LARGE)
    url = event_url(publish())
    publish(1002, occurred_at=timezone.now() - timedelta(minutes=1))
    assert {name: row["links"] for name, row in table_of(support.get(url)).items()} == {
        "Working": {"View delivery": page_url("delivery", Delivery.objects.earliest("pk").pk)},
        "Disabled": {"Enable": verb_url(disabled.pk, "enable")},
        "Filtered": {"Settings": settings_url(filtered.pk)},
    }
    assert table_of(staff(*VIEW).get(url))["Disabled"]["links"] == {}
    support.post(verb_url(disabled.pk, "enable"))
    assert support.post(table_of(support.get(url))["Disabled"]["links"]["Send this event"]).url == url
    assert table_of(support.get(url))["Disabled"]["status"].label == "Waiting"
    assert Delivery.objects.filter(endpoint=disabled).count() == 1


def test_enable_is_not_offered_where_it_cannot_help(support, settings):
    soon = timezone.now() + timedelta(minutes=1)
    add(description="Disabled", enabled=False)
    add(description="Expired", enabled=False, expires_at=soon)
    settings.WEBHOOKS = {**settings.WEBHOOKS, "URL_PROOF": "challenge"}
    add(description="Unverified")
    lasting = event_url(publish())
    expiring = event_url(publish(1002, expires_at=soon))
    for model in (Endpoint, Event):
        model.objects.filter(expires_at=soon).update(expires_at=timezone.now() - timedelta(seconds=1))
    assert [name for name, row in table_of(support.get(lasting)).items() if row["links"]] == ["Disabled"]
    assert not any(row["links"] for row in table_of(support.get(expiring)).values())


def test_project_can_override_the_template_of_an_event(support, settings, tmp_path):
    template = tmp_path / "admin/webhooks_app/event/change_form.html"
    template.parent.mkdir(parents=True)
    template.write_text("The shop's page")
    settings.TEMPLATES = [{**settings.TEMPLATES[0], "DIRS": [str(tmp_path)]}]
    assert support.get(event_url(publish())).text == "The shop's page"


@pytest.mark.django_db(databases=["default", "second"])
@pytest.mark.parametrize(("hangs", "expected_tries"), [(True, [1, 0]), (False, [3, 3])])
def test_search_names_an_unavailable_outbox_and_waits_for_it_once(
    support, settings, monkeypatch, hangs, expected_tries
):
    settings.WEBHOOKS = {**settings.WEBHOOKS, "OUTBOX_DATABASES": ["default", "second"]}
    monkeypatch.setattr(outbox, "_skipped_until", PerProcess(dict))
    monkeypatch.setattr(outbox, "SLOW_FAILURE_SECONDS", -1 if hangs else 3_600)
    add(filter=LARGE)
    publish(using="second")
    tries = []

    def fail(*_):
        tries[-1] += 1
        raise OperationalError("connection timeout expired")

    with connections["second"].execute_wrapper(fail):
        for _ in range(2):
            tries.append(0)
            text = text_of(support.get(list_url("delivery"), {"q": "acme 1001"}))
            assert "An outbox is unavailable" in text
            assert "The payload is temporarily unavailable" in text
    assert tries == expected_tries


def test_page_has_no_empty_fields_and_claims_no_deliveries(support):
    add(filter=LARGE)
    page = support.get(event_url(publish()))
    labels = re.findall(r"<label[^>]*>(.*?):</label>", page.text)
    assert labels == [
        "ID",
        "Type",
        "Subject",
        "Customer",
        "Environment",
        "Sequence number",
        "Occurred",
        "Recorded",
        "Processed",
        "Body",
    ]
    assert "deliveries of this event" in support.get(event_url(publish(data={"total": 500}))).text


def test_delivery_links_to_its_event(support):
    add()
    url = event_url(publish())
    assert (
        f'href="{url}">This event at all' in support.get(page_url("delivery", Delivery.objects.get().pk)).text
    )


def test_missed_page_has_the_reason(staff):
    endpoint = add(enabled=False, filter=LARGE)
    publish(data={"total": 500})
    assert "disabled at the time" in staff("view_endpoint", "view_delivery").get(missed_url(endpoint.pk)).text


@pytest.mark.parametrize("lacking", VIEW)
def test_outcomes_need_every_view_permission(staff, lacking):
    add(description="Warehouse", filter=LARGE)
    url = event_url(publish())
    waiting_id = record()
    client = staff(*(name for name in VIEW if name != lacking))
    assert client.get(waiting_url(waiting_id)).status_code == 403
    for page in (url, *(f"{list_url(model)}?q=1001" for model in ("event", "delivery"))):
        text = client.get(page).text
        assert not any(part in text for part in ("Warehouse", "at least 100", "No delivery", waiting_id)), (
            page
        )


def test_querysets_of_the_project_apply(support, monkeypatch):
    add(description="Shown")
    add(description="Hidden", enabled=False)
    url = event_url(publish())
    waiting_id = record()
    shown = Endpoint.objects.filter(description="Shown")
    monkeypatch.setattr(admin.site.get_model_admin(Endpoint), "get_queryset", lambda _: shown)
    assert list(table_of(support.get(url))) == ["Shown"]
    others = Event.objects.exclude(tenant_id="acme")
    monkeypatch.setattr(admin.site.get_model_admin(Event), "get_queryset", lambda _: others)
    assert found_urls(search(support, "1001")) == []
    assert support.get(waiting_url(waiting_id)).status_code == 403


def test_misleading_characters_are_escaped_but_still_match(support):
    add(tenant="a\u202eb", description="<b>Filtered</b>", filter={"data.name": "x"})
    page = support.get(event_url(publish(tenant="a\u202eb", data={"name": "<script>\u202e"})))
    assert 'name is "<script>\\u202e"' in table_of(page)["<b>Filtered</b>"]["text"]
    assert not any(part in page.text for part in ("\u202e", "<script>", "<b>Filtered"))
    assert "No delivery: 1" in text_of(search(support, "1001", "event"))


def test_page_of_a_waiting_event_follows_its_fan_out(support):
    event_id = record()
    assert found_urls(search(support, event_id, "event")) == [waiting_url(event_id)]
    inline.fan_out()
    assert support.get(waiting_url(event_id)).url == event_url(event_id)
    assert found_urls(search(support, event_id)) == [event_url(event_id)]
    assert support.get(waiting_url("evt_missing")).status_code == 404


def test_page_of_a_waiting_event_shows_its_id(support):
    event_id = record()
    text = text_of(support.get(waiting_url(event_id)))
    assert "order 1001" in text
    assert event_id in text


def test_search_of_a_backlog_is_limited(support, monkeypatch):
    monkeypatch.setattr(outbox_events, "MAX_SEARCHED_ENTRIES", 2)
    add()
    event_id = record()
    for number in range(3):
        record(number, tenant="zeta")
    assert found_urls(search(support, "1001")) == []
    assert "of the events that wait in an outbox were searched" in text_of(search(support, "1001"))
    for text in ("acme 1001", event_id):
        assert found_urls(search(support, text)) == [waiting_url(event_id)]
    quarantine(event_id)
    assert found_urls(search(support, "1001")) == [waiting_url(event_id)]


def test_event_that_waits_for_a_broken_tenancy_class(support, settings):
    add()
    event_id = record()
    settings.WEBHOOKS = {**settings.WEBHOOKS, "TENANCY": f"{__name__}.BrokenTenancy"}
    (url,) = found_urls(search(support, event_id))
    assert "waiting to be processed" in support.get(url).text


def test_long_table_is_paged(support, monkeypatch):
    monkeypatch.setattr(outcomes, "PAGE_SIZE", 2)
    for name in "abc":
        add(description=name)
    url = event_url(publish())
    first = support.get(url)
    assert list(table_of(first)) == ["c", "b"]
    assert list(table_of(support.get(url + re.search(r'href="(\?cursor=.*?)"', first.text)[1]))) == ["a"]
    assert support.get(url, {"cursor": "x"}).status_code == 404


@pytest.mark.slow
def test_queries_depend_on_neither_endpoints_nor_events(support):
    def count_queries(rounds):
        for _ in range(rounds):
            for options in ({}, {"filter": LARGE}, {"enabled": False}):
                add(**options)
            event_id = publish()
        Delivery.objects.update(
            state="exhausted", attempts=1, last_error="timeout", finished_at=timezone.now()
        )
        waiting = [record() for _ in range(rounds)]
        searches = [f"{list_url(model)}?q=acme+1001" for model in ("event", "delivery")]
        counts = []
        for url in (event_url(event_id), waiting_url(waiting[0]), *searches):
            with CaptureQueriesContext(connection) as queries:
                assert support.get(url).status_code == 200
            counts.append(len(queries))
        return counts

    count_queries(1)  # This fills the caches.
    assert count_queries(1) == count_queries(3)


@pytest.mark.pg
@pytest.mark.slow
@pytest.mark.usefixtures("truncated_tables")
def test_search_and_page_read_few_rows_of_large_tables(support, monkeypatch):
    monkeypatch.setattr(outbox_events, "MAX_SEARCHED_ENTRIES", 50)
    add(filter=LARGE)
    other = add(tenant="birch")
    url = event_url(publish())
    with connection.cursor() as cursor:
        for statement in LARGE_TABLES.split(";"):
            cursor.execute(statement, {"endpoint": other.pk})
    with explained(analyze=True) as plans:
        assert found_urls(search(support, "acme 1001")) == [url]
        assert "No delivery: 1" in text_of(search(support, "acme 1001", "event"))
        assert len(table_of(support.get(url))) == 1
    for table in ("event", "delivery", "outboxentry"):
        assert plans.most_read(f"webhooks_app_{table}") <= 200, table
