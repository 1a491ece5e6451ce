"""Operators set up the app, edit policies and subscriptions, browse event types and create portal links."""

from collections.abc import Callable
from typing import Any

import pytest
import trustme
from django.db import transaction
from django.test import Client

from tests.support.pages import rows
from tests.support.pages.admin import fields_of, list_url, page_url, settings_url
from webhooks_app import emit, event_types
from webhooks_app.core.retries import overrides
from webhooks_app.models import ApiKey, Endpoint, TopicSubscription

pytestmark = pytest.mark.django_db
OVERVIEW = "/admin/webhooks_app/"
ADD, LINK, TYPES = (f"{OVERVIEW}endpoint/{page}/" for page in ("add", "portal-link", "event-types"))
ADD_TOPIC = f"{OVERVIEW}topicsubscription/add/"


def submit(client: Client, path: str, /, **values: Any) -> Any:
    return client.post(path, fields_of(client.get(path).text, **values))


def test_all_tenants_must_be_selected_explicitly(boss: Client) -> None:
    for values, field in (({}, "tenant_id"), ({"tenant_id": "acme", "platform": "on"}, "platform")):
        assert list(submit(boss, ADD, url=rows.URL, **values).context["form"].errors) == [field]
    submit(boss, ADD, url=rows.URL, platform="on")
    assert Endpoint.objects.get().scope == "platform"


def test_every_policy_override_has_a_field(boss: Client) -> None:
    nested = {f"{group}/{key}" for group, (_, keys) in overrides._NESTED_FIELDS.items() for key in keys}
    fields = boss.get(ADD).context["form"].fields.values()
    assert {field.path for field in fields if hasattr(field, "path")} == {*overrides.OVERRIDES, *nested}


def test_policy_overrides_are_set_and_cleared(boss: Client) -> None:
    url = settings_url(rows.endpoint().pk)
    values = {
        "policy_window": "none",
        "policy_jitter_kind": "none",
        "policy_retried": "500, 503",
        "policy_gone_disables": "False",
        "policy_breaker_failures": "3",
        "no_auto_disable": "on",
    }
    submit(boss, url, **values)
    assert Endpoint.objects.get().policy_overrides == {
        "window": None,
        "jitter_kind": "none",
        "retried": [500, 503],
        "gone_disables": False,
        "breaker": {"failures": 3},
        "auto_disable": False,
    }
    assert fields_of(boss.get(url).text).items() >= values.items()
    submit(boss, url, **dict.fromkeys(values, ""))
    assert Endpoint.objects.get().policy_overrides == {}


def test_topic_subscription_is_added_and_edited(
    boss: Client, staff: Callable[..., Client], settings: Any
) -> None:
    settings.WEBHOOKS = {**settings.WEBHOOKS, "TOPIC_SOURCES": ["redis"], "EXTRA_PORTS": [6379]}
    values = {"url": "rediss://redis.customer.com/orders", "start": "earliest", "password": "hush"}
    rejected = submit(boss, ADD_TOPIC, **values, event_type="not a type")
    assert list(rejected.context["form"].errors) == ["event_type"]
    assert "hush" not in rejected.text
    assert submit(boss, ADD_TOPIC, **values).url == list_url("topicsubscription")
    before = TopicSubscription.objects.get()
    assert (before.start, before.enabled, list(before.authentication)) == ("earliest", True, ["login"])

    url = page_url("topicsubscription", before.pk)
    submit(boss, url, event_type="order.paid", enabled="")
    after = TopicSubscription.objects.get()
    assert (after.event_type, after.enabled, after.authentication) == (
        "order.paid",
        False,
        before.authentication,
    )

    viewer = staff("view_endpoint")
    assert before.authentication["login"]["sealed"] not in viewer.get(url).text
    assert [viewer.post(path, values).status_code for path in (url, ADD_TOPIC)] == [403, 403]
    submit(boss, url, remove_login="on")
    assert TopicSubscription.objects.get().authentication is None


def test_topic_forms_split_a_combined_pem_file(boss: Client, settings: Any) -> None:
    settings.WEBHOOKS = {**settings.WEBHOOKS, "TOPIC_SOURCES": ["redis"], "EXTRA_PORTS": [6379]}
    path, values = ADD_TOPIC, {"url": "rediss://redis.customer.com/orders"}
    for name in ("first.hooks.test", "renewed.hooks.test"):
        issued = trustme.CA().issue_cert(name)
        combined = issued.private_key_and_cert_chain_pem.bytes().decode()
        rejected = submit(boss, path, **values, client_certificate=combined, event_type="not a type")
        assert list(rejected.context["form"].errors) == ["event_type"]
        assert "PRIVATE KEY" not in rejected.text
        assert submit(boss, path, **values, client_certificate=combined).status_code == 302
        saved = TopicSubscription.objects.get()
        certificate = saved.authentication["client_certificate"]["certificate"]
        assert certificate == issued.cert_chain_pems[0].bytes().decode()
        path, values = page_url("topicsubscription", saved.pk), {}


def test_portal_link_opens_the_portal_of_one_tenant(boss: Client) -> None:
    own, other = (rows.endpoint(tenant_id=name, environment="test") for name in ("acme", "birch"))
    assert list(submit(boss, LINK).context["form"].errors) == ["tenant_id"]
    response = submit(boss, f"{LINK}?tenant_id=acme&environment=test&permissions=webhooks:manage")
    assert "no-store" in response["Cache-Control"]
    assert ApiKey.objects.get().permissions == ["webhooks:read"]
    page = Client().get(response.context["url"], follow=True).text
    assert own.public_id in page
    assert other.public_id not in page


def test_portal_link_cannot_exceed_the_users_permissions(staff: Callable[..., Client]) -> None:
    assert staff("view_endpoint").post(LINK, {"tenant_id": "acme"}).status_code == 403
    assert "webhooks_app.view_" in submit(staff("change_endpoint"), LINK, tenant_id="acme").text
    assert not ApiKey.objects.exists()


def test_event_types_can_be_browsed(
    boss: Client,
    staff: Callable[..., Client],
) -> None:
    assert "No event types are registered" in boss.get(TYPES).text
    event_types.event_type("order.paid", title="Payment received", example={"total": "129.90"})
    event_types.event_type("user.created")
    page = boss.get(TYPES, {"q": " PAYMENT"}).text
    assert "129.90" in page
    assert "user.created" not in page
    assert 'name="events" value="user.created"' in boss.get(ADD).text
    assert staff().get(TYPES).status_code == 403


def test_new_installation_shows_setup_steps_instead_of_an_outage(boss: Client) -> None:
    def find_headings() -> list[str]:
        page = boss.get(OVERVIEW).text
        return [text for text in ("Set up webhooks", "Deliveries are delayed") if text in page]

    assert find_headings() == ["Set up webhooks"]
    rows.endpoint()
    assert find_headings() == ["Set up webhooks"]
    with transaction.atomic():
        emit("order.paid", {}, tenant="acme")
    assert find_headings() == ["Set up webhooks", "Deliveries are delayed"]
    rows.event()
    assert find_headings() == ["Deliveries are delayed"]


def test_editing_metadata_keeps_the_other_pairs_exactly(boss: Client) -> None:
    stored = {"a=b": "two\nlines "}
    url = settings_url(rows.endpoint(metadata=stored).pk)
    text = fields_of(boss.get(url).text)["metadata"]
    assert list(submit(boss, url, metadata="team").context["form"].errors) == ["metadata"]
    submit(boss, url, metadata=f"{text}\r\nteam = x=1", external_id="7")
    assert list(Endpoint.objects.values_list("metadata", "external_id")) == [({**stored, "team": "x=1"}, "7")]
