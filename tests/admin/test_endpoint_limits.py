"""Ordering, rate limit and policy fields in the endpoint forms."""

from typing import Any

import pytest
from django.test import Client

from tests.support.pages import rows
from tests.support.pages.admin import fields_of, settings_url
from webhooks_app.models import Endpoint, EndpointState

pytestmark = pytest.mark.django_db
ADD = "/admin/webhooks_app/endpoint/add/"
NEW = {"url": "https://new.customer.com/in", "events": "*", "tenant_id": "birch"}


@pytest.fixture(autouse=True)
def own_policies(settings: Any) -> None:
    settings.WEBHOOKS = {**settings.WEBHOOKS, "POLICIES": {"patient": {"base": "strict"}}}


def form(client: Client, url: str, /, **changes: Any) -> dict[str, Any]:
    """Return what the browser would send from a page, with some fields changed."""
    return fields_of(client.get(url).content.decode(), **changes)


@pytest.mark.parametrize(
    ("given", "ordering", "in_flight"),
    [
        ({}, "none", 100),
        ({"policy": "quick"}, "fifo", 1),
        ({"policy": "patient", "ordering": "subject", "max_in_flight": "9"}, "subject", 9),
        ({"ordering": "fifo"}, "fifo", 1),
    ],
)
def test_blank_fields_use_policy_defaults(
    boss: Client, given: dict[str, str], ordering: str, in_flight: int
) -> None:
    boss.post(ADD, form(boss, ADD, **NEW, **given))
    [created] = Endpoint.objects.all()
    assert (created.ordering, created.max_in_flight, created.rate_limit) == (ordering, in_flight, None)
    assert created.policy == given.get("policy", "standard")


def test_rate_limit_is_set_and_removed(boss: Client) -> None:
    boss.post(ADD, form(boss, ADD, **NEW, rate_limit="5"))
    [created] = Endpoint.objects.all()
    assert created.rate_limit == {"per_second": 5, "burst": 5.0}
    url = settings_url(created.pk)
    boss.post(url, form(boss, url, rate_limit=""))
    created.refresh_from_db()
    assert created.rate_limit is None


@pytest.mark.slow
@pytest.mark.once
@pytest.mark.parametrize(
    ("changes", "field", "message"),
    [
        ({"rate_limit": "0"}, "rate_limit", "Must be from"),
        ({"rate_limit": "NaN"}, "rate_limit", "Enter a number"),
        ({"ordering": "fifo", "max_in_flight": "2"}, "max_in_flight", "Must be 1"),
        ({"ordering": "random"}, "ordering", "not one of the available choices"),
        ({"policy": "hopeful"}, "policy", "not one of the available choices"),
        ({"policy_breaker_failures": "0"}, "policy_breaker_failures", "Must be from"),
    ],
)
def test_invalid_value_shows_a_field_error(
    boss: Client, changes: dict[str, str], field: str, message: str
) -> None:
    response = boss.post(ADD, form(boss, ADD, **NEW, **changes))
    [(named, [reported])] = response.context["form"].errors.items()
    assert named == field
    assert message in reported


def test_limits_can_be_changed_individually(boss: Client) -> None:
    endpoint = rows.endpoint(max_in_flight=1)
    url = settings_url(endpoint.pk)
    boss.post(url, form(boss, url, ordering="fifo"))
    boss.post(url, form(boss, url, policy="patient"))
    boss.post(url, form(boss, url, rate_limit="2", burst="3"))
    endpoint.refresh_from_db()
    assert (endpoint.ordering, endpoint.policy, endpoint.max_in_flight) == ("fifo", "patient", 1)
    assert endpoint.rate_limit == {"per_second": 2, "burst": 3}


def test_min_in_flight_is_set_and_removed(boss: Client) -> None:
    endpoint = rows.endpoint()
    url = settings_url(endpoint.pk)
    boss.post(url, form(boss, url, min_in_flight="30"))
    assert Endpoint.objects.get().min_in_flight == 30
    response = boss.post(url, form(boss, url, max_in_flight="29"))
    assert list(response.context["form"].errors) == ["max_in_flight"]
    boss.post(url, form(boss, url, min_in_flight="", max_in_flight="29"))
    assert Endpoint.objects.values_list("min_in_flight", "max_in_flight").get() == (None, 29)


def test_removed_policy_stays_selected(boss: Client) -> None:
    endpoint = rows.endpoint()
    Endpoint.objects.update(policy="vanished")
    url = settings_url(endpoint.pk)
    boss.post(url, form(boss, url, description="x"))
    endpoint.refresh_from_db()
    assert (endpoint.description, endpoint.policy) == ("x", "vanished")
    boss.post(url, form(boss, url, policy="strict"))
    endpoint.refresh_from_db()
    assert endpoint.policy == "strict"


def test_endpoint_with_unverified_url_cannot_be_enabled_manually(boss: Client) -> None:
    endpoint = rows.endpoint()
    EndpointState.objects.update(enabled=False, disabled_reason="url_changed")
    url = settings_url(endpoint.pk)
    response = boss.post(url, form(boss, url, enabled="on"))
    assert "send a test" in str(response.context["form"].errors["enabled"])
    sent = {"action": "enable_selected", "_selected_action": [endpoint.pk]}
    response = boss.post("/admin/webhooks_app/endpoint/", sent, follow=True)
    assert "send a test" in response.content.decode()
    assert not EndpointState.objects.get().enabled
