"""Every page and API read that works with a TENANCY class also works while one of its methods fails."""

import re
from datetime import timedelta
from html import unescape
from unittest import mock
from urllib.parse import parse_qs, urljoin, urlsplit

import pytest
from django.contrib.auth.models import User
from django.db import connection, transaction
from django.utils import timezone

from tests.support.api import rows
from tests.support.api.client import ROOT
from tests.support.api.every import ALL, ids_of
from tests.support.api.fixtures import api, tenants
from tests.support.pages.portal import all_states, paths, text_of
from tests.support.pages.portal_fixtures import _resolver, _worker, visitor
from webhooks_app import emit
from webhooks_app.actions.deliveries.outbox_events import search_outboxes
from webhooks_app.actions.jobs.recover import recover
from webhooks_app.db import tenancy
from webhooks_app.db.tenancy import BACKEND_METHODS, NAMING_METHODS
from webhooks_app.models import Delivery, Downtime, Endpoint, Event
from webhooks_app.ops.holds import find_suspended
from webhooks_app.ops.undelivered import outbox
from webhooks_app.worker import inline

from .page_urls import OVERVIEW

__all__ = ["_resolver", "_worker", "api", "tenants", "visitor"]

pytestmark = pytest.mark.django_db

RESEND_BUTTON = re.compile(r"Resend\s*</button>")
PUBLIC_ID = re.compile(r"\b(?:dlv|att|job|evt)_\w+|(?<!endpoint)/[\d-]+/")


class Tenancy:
    """The method that `failing` names runs a bad query, which on PostgreSQL also aborts the transaction."""

    called = set()
    failing = None

    def _respond(self, method, result):
        self.called.add(method)
        if method == self.failing:
            with connection.cursor() as cursor:
                cursor.execute("SELECT * FROM missing_accounts")
        return result

    def partner_of(self, tenant_id):
        return self._respond("partner_of", "agency")

    def is_suspended(self, tenant_id, partner_id):
        return self._respond("is_suspended", False)

    def retention_days(self, tenant_id):
        return self._respond("retention_days", 10)

    def names_of(self, tenant_ids):
        return self._respond("names_of", dict.fromkeys(tenant_ids, "Acme"))

    def find_tenants(self, text):
        return self._respond("find_tenants", ["acme"])


@pytest.fixture
def endpoint(settings):
    """A working endpoint that a partner set up, beside endpoints in other states."""
    settings.WEBHOOKS = {
        **settings.WEBHOOKS,
        "TENANCY": f"{__name__}.Tenancy",
        "QUEUE": "poll",
        "API_RATE_LIMITS": None,
        "TOPIC_SOURCES": ["redis"],
    }
    now = timezone.now()
    *_, disabled = all_states()
    Downtime.objects.create(
        endpoint=disabled,
        since=now - timedelta(hours=1),
        until=now,
        last_event_id=Event.objects.latest("pk").pk,
    )
    endpoint = rows.endpoint("acme")
    Endpoint.objects.filter(pk=endpoint.pk).update(chosen_by_partner="agency")
    rows.attempt(endpoint, rows.delivery(endpoint, state="delivered", finished_at=now))
    rows.delivery(endpoint, due_at=now - timedelta(hours=1))
    Delivery.objects.update(occurred_at=now, created_at=now)
    earlier = now - timedelta(minutes=5)
    Event.objects.update(partner_id="agency", occurred_at=earlier, recorded_at=earlier)
    return endpoint


@pytest.fixture
def staff(client):
    client.force_login(User.objects.create_superuser("staff"))
    return client


def read(client, url, **headers):
    response = client.get(url, follow=True, **headers)
    return response.status_code, response.getvalue().decode()


def describe_page(url):
    """Return the same value for pages that differ only in an ID or in their filters."""
    parts = urlsplit(url)
    return PUBLIC_ID.sub("ID", parts.path), *parse_qs(parts.query).get("tab", ())


def list_pages(client, *starts):
    """Follow all links, and return each URL with the methods that its page calls."""
    pages = {}
    seen = set()
    pending = list(starts)
    for url in pending:
        Tenancy.called.clear()
        status, text = read(client, url)
        if status == 200:
            pages[url] = set(Tenancy.called)
        for link in re.findall(r'href="([/?][^"#]*)', text):
            target = urljoin(url, unescape(link))
            if target.startswith(starts[0]) and describe_page(target) not in seen:
                seen.add(describe_page(target))
                pending.append(target)
    return pages


def list_failures(monkeypatch, client, pages, **headers):
    """Read each page in a transaction, as with ATOMIC_REQUESTS, and describe the failures."""
    client.raise_request_exception = False
    failures = set()
    # `retention_days` comes last, because payloads stay unavailable for a while after it has failed.
    for method in (*NAMING_METHODS, "partner_of", "is_suspended", "retention_days"):
        monkeypatch.setattr(Tenancy, "failing", method)
        for url in [url for url, methods in pages.items() if method in methods]:
            with transaction.atomic():
                status, _ = read(client, url, **headers)
                transaction.set_rollback(True)
            if status != 200:
                failures.add((describe_page(url)[0], method, status))
    return failures


@pytest.mark.slow
def test_admin(endpoint, staff, monkeypatch):
    lists = ("endpoint", "endpoint/customer", "delivery", "attempt", "event", "job", "tenant", "apikey")
    searches = [f"{OVERVIEW}{name}/?q=acme" for name in lists]
    pages = list_pages(staff, OVERVIEW, *searches, get_delivery_urls(endpoint)[0])
    assert set().union(*pages.values()) == {*BACKEND_METHODS, *NAMING_METHODS}
    assert list_failures(monkeypatch, staff, pages) == set()


@pytest.mark.slow
@pytest.mark.parametrize("name", ["jo@acme", "pat@partner:agency"])
def test_portal(endpoint, visitor, monkeypatch, name):
    client = visitor(name)
    pages = list_pages(client, "/portal/", get_delivery_urls(endpoint)[1], *paths(endpoint).values())
    assert len(pages) > 10
    failures = list_failures(monkeypatch, client, pages)
    # Without `partner_of()`, it is unknown what a partner may see.
    assert {failure[1:] for failure in failures} == ({("partner_of", 503)} if "partner" in name else set())


@pytest.mark.parametrize("method", ["get", "post"])
def test_partner_is_told_to_try_again_and_the_error_is_logged(endpoint, visitor, monkeypatch, caplog, method):
    client = visitor("pat@partner:agency")
    monkeypatch.setattr(Tenancy, "failing", "partner_of")
    response = getattr(client, method)(f"/portal/{endpoint.public_id}/settings/")
    assert response.status_code == 503
    assert "temporarily unavailable" in text_of(response)
    assert endpoint.url not in response.text
    assert "missing_accounts" not in response.text
    assert "missing_accounts" in caplog.text


def test_empty_search_logs_why_it_names_no_retention_period(endpoint, staff, visitor, monkeypatch, caplog):
    monkeypatch.delattr(Tenancy, "find_tenants")
    monkeypatch.setattr(Tenancy, "failing", "retention_days")
    searches = {
        f"{OVERVIEW}event/?q=acme+987654": staff,
        "/portal/deliveries/?q=987654": visitor("jo@acme"),
    }
    for url, client in searches.items():
        caplog.clear()
        tenancy._error_log.clear()
        assert "10 days" not in text_of(client.get(url))
        assert "Could not look up the retention period of tenant 'acme'" in caplog.text, url


@pytest.mark.slow
@pytest.mark.parametrize("scope", ["tenant:acme", "partner:agency", "platform"])
def test_api(endpoint, api, monkeypatch, scope):
    key = api(scope)
    ids = ids_of(endpoint)
    Event.objects.update(partner_id="agency")  # This includes the new event.
    urls = [ROOT + call.path.format(id=ids.get(call.noun)) for call in ALL if call.method == "GET"]
    pages = {url: BACKEND_METHODS for url in urls if read(key.client, url, **key.headers)[0] == 200}
    assert len(pages) > 10
    # A payload is never shown if it may be past its retention period.
    assert list_failures(monkeypatch, key.client, omit_access_check(pages, scope), **key.headers) == {
        (f"{ROOT}/events/ID", "retention_days", 503),
        (f"{ROOT}/event-types/order.paid/samples", "retention_days", 503),
    }


def omit_access_check(pages, caller):
    """Without `partner_of()`, it is unknown what a partner may see."""
    omitted = {"partner_of"} if "partner" in caller else set()
    return {url: set(methods) - omitted for url, methods in pages.items()}


def get_delivery_urls(endpoint):
    delivery = endpoint.deliveries.get(state="delivered")
    return f"{OVERVIEW}delivery/{delivery.pk}/change/", f"/portal/deliveries/{delivery.public_id}/"


@pytest.mark.parametrize("method", ["is_suspended", "retention_days"])
def test_delivery_page_names_the_problem_instead_of_offering_a_resend(
    endpoint, staff, visitor, monkeypatch, method
):
    pages = list(zip((staff, visitor("jo@acme")), get_delivery_urls(endpoint), strict=True))
    for client, url in pages:
        assert RESEND_BUTTON.search(client.get(url).text)
    monkeypatch.setattr(Tenancy, "failing", method)
    for client, url in pages:
        response = client.get(url)
        assert "a problem on our side" in text_of(response)
        assert not RESEND_BUTTON.search(response.text)


@pytest.mark.parametrize("debug", [False, True])
def test_portal_names_the_failing_class_only_with_debug(endpoint, visitor, monkeypatch, settings, debug):
    client = visitor("jo@acme")
    monkeypatch.setattr(Tenancy, "failing", "is_suspended")
    settings.DEBUG = debug
    assert ("TENANCY class raised" in text_of(client.get(get_delivery_urls(endpoint)[1]))) is debug


def test_recovery_waits_for_the_retention_period(endpoint, clock):
    now = timezone.now()
    for days in (1, 20):
        at = now - timedelta(days=days)
        event = rows.event("acme", partner_id="agency", occurred_at=at, recorded_at=at)
        rows.delivery(endpoint, event, state="exhausted", occurred_at=at, finished_at=at)
    failed = endpoint.deliveries.filter(state="exhausted")
    with mock.patch.object(Tenancy, "retention_days", side_effect=LookupError):
        recover(rows.OPERATOR, endpoint, since=now - timedelta(days=25))
        inline.run_jobs()
    assert failed.count() == 2
    clock.advance(hours=1)
    inline.run_jobs()
    assert failed.get().occurred_at == now - timedelta(days=20)


@pytest.mark.parametrize(
    ("method", "report"),
    [
        ("partner_of", lambda endpoint: search_outboxes(rows.OPERATOR, "1001", None)),
        ("partner_of", lambda endpoint: outbox._PartnerLookup()["acme"]),
        ("is_suspended", lambda endpoint: find_suspended([endpoint])),
        ("retention_days", lambda endpoint: tenancy.find_retention_days("acme")),
        ("names_of", lambda endpoint: tenancy.load_tenant_names(["acme"])),
        ("find_tenants", lambda endpoint: tenancy.find_tenants_by_name("Acme", 10)),
    ],
)
def test_report_logs_a_failure_once_and_keeps_its_transaction(endpoint, monkeypatch, caplog, method, report):
    emit("order.paid", {}, tenant="acme", subject="order 1001")
    monkeypatch.setattr(Tenancy, "failing", method)
    with transaction.atomic():
        for _ in range(3):
            report(endpoint)
        assert Endpoint.objects.exists()
    assert ["missing_accounts" in str(record.exc_info[1]) for record in caplog.records] == [True]
