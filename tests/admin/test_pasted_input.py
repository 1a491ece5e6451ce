"""Admin and portal forms trim values and parse times as the API does."""

from datetime import UTC, datetime
from typing import Any

import pytest
from django.test import Client
from django.utils import translation

from tests.support.pages import rows
from tests.support.pages.admin import fields_of, list_url, listed, settings_url, verb_url
from tests.support.pages.portal_fixtures import visitor
from webhooks_app import event_types
from webhooks_app.models import ApiKey, Endpoint, Tenant
from webhooks_app.portal.forms import SinceForm

from .customers import customer

__all__ = ["customer", "visitor"]

pytestmark = pytest.mark.django_db

NOON = datetime(2026, 10, 1, 12, tzinfo=UTC)


@pytest.fixture(autouse=True)
def _time_zone(settings: Any) -> None:
    settings.TIME_ZONE = "Europe/Berlin"


def pasted(text: str) -> str:
    return f"\ufeff {text}\u200b\xa0\u200e"


def recovery_forms(boss: Client, customer: Client, since: str) -> list[Any]:
    endpoint = rows.endpoint()
    pages = (boss, verb_url(endpoint.pk, "recover")), (customer, f"/portal/{endpoint.public_id}/recover/")
    return [client.post(url, {"since": since}).context["form"] for client, url in pages]


@pytest.mark.parametrize(
    "since", [pasted("2026-10-01T14:00"), "2026-10-01 12:00 UTC", "Thu, 01 Oct 2026 12:00:00 GMT"]
)
def test_time_formats(boss: Client, customer: Client, since: str) -> None:
    for form in recovery_forms(boss, customer, since):
        assert form.fields["since"].clean(form["since"].data) == NOON


@pytest.mark.parametrize(
    ("since", "cause"),
    [
        ("2026-10-01 12:00 CST", "abbreviation"),
        ("2026-10-25 02:30", "daylight saving"),
        ("2026-02-30", "out of range"),
    ],
)
def test_time_errors_name_the_cause(boss: Client, customer: Client, since: str, cause: str) -> None:
    for form in recovery_forms(boss, customer, since):
        assert cause in form.errors["since"][0]


def add_key(boss: Client, date: str, time: str) -> list[datetime | None]:
    data = {"name": "Sync", "scope": "platform", "environment": "live", "permissions": ["webhooks:read"]}
    boss.post(f"{list_url('apikey')}add/", {**data, "expires_at_0": date, "expires_at_1": time})
    return list(ApiKey.objects.values_list("expires_at", flat=True))


FUTURE_NOON = NOON.replace(year=2036)


@pytest.mark.parametrize(("date", "time"), [(pasted("2036-10-01T12:00:00Z"), ""), ("01.10.2036", "14:00")])
def test_split_time_inputs(boss: Client, settings: Any, date: str, time: str) -> None:
    settings.LANGUAGE_CODE = "de"
    assert add_key(boss, date, time) == [FUTURE_NOON]


@pytest.mark.parametrize(
    ("language", "expected"), [("en-gb", [FUTURE_NOON]), ("tr", [FUTURE_NOON]), ("en-us", [])]
)
def test_day_and_month_are_never_swapped(
    boss: Client, settings: Any, language: str, expected: list[datetime]
) -> None:
    settings.LANGUAGE_CODE = language
    assert add_key(boss, "01/10/2036", "14:00") == expected


def test_new_tenants_are_trimmed(boss: Client) -> None:
    boss.post(f"{list_url('tenant')}add/", {"id": pasted("acme")})
    assert Tenant.objects.get().pk == "acme"


def test_new_endpoints_are_trimmed(boss: Client, customer: Client) -> None:
    url, events = f"{list_url('endpoint')}add/", f"{pasted('order.paid')}\n{pasted('order.sent')}"
    data = {"url": pasted(rows.URL), "description": pasted("Orders")}
    boss.post(url, fields_of(boss.get(url).content.decode(), **data, events=events, tenant_id=pasted("acme")))
    customer.post("/portal/add/", {**data, "events_typed": events})
    stored = Endpoint.objects.values_list("url", "description", "events", "tenant_id")
    assert list(stored) == [(rows.URL, "Orders", ["order.paid", "order.sent"], "acme")] * 2


def test_search_terms_are_trimmed(boss: Client) -> None:
    delivery = rows.delivery(rows.endpoint())
    assert listed(boss, "endpoint", q=pasted(delivery.endpoint.public_id)) == [delivery.endpoint_id]
    assert listed(boss, "delivery", q=pasted(delivery.public_id)) == [delivery.pk]


def test_stored_value_with_outer_whitespace_can_be_edited(boss: Client) -> None:
    url = settings_url(rows.endpoint().pk)
    Endpoint.objects.update(description=" Orders ")
    boss.post(url, fields_of(boss.get(url).content.decode(), description="Invoices"))
    assert Endpoint.objects.get().description == "Invoices"


@pytest.mark.parametrize("term", ["order.*", "order.paid, order.sent"])
def test_search_accepts_patterns_and_lists_of_types(boss: Client, term: str) -> None:
    paid, sent, _ = (rows.event(type=name) for name in ("order.paid", "order.sent", "user.created"))
    assert listed(boss, "event", q=term) == [sent.pk, paid.pk]


def test_portal_groups_types_with_any_separator(customer: Client) -> None:
    for name in ("orders/create", "orders2.paid", "orders:update"):
        event_types.event_type(name)
    groups = customer.get("/portal/add/").context["form"].basic_sections[-1].groups
    assert [(group.title, len(group.choices)) for group in groups] == [("Orders", 2), ("Orders2", 1)]


@pytest.mark.parametrize(
    ("language", "since"),
    [
        ("de", "24.09.2026 00:00"),
        ("de", "24.09.26"),
        ("en", "09/24/2026 00:00"),
        ("en", "September 24, 2026"),
        ("tr", "24/09/2026"),
    ],
)
def test_formats_of_the_active_language(language: str, since: str) -> None:
    with translation.override(language):
        assert SinceForm().fields["since"].clean(since) == datetime(2026, 9, 23, 22, tzinfo=UTC)


@pytest.mark.parametrize(
    ("since", "cause"), [("01/02/2026", "such as"), ("10/25/2026 02:30", "daylight saving")]
)
def test_ambiguous_localized_time_is_rejected(since: str, cause: str) -> None:
    assert cause in SinceForm({"since": since}).errors["since"][0]
