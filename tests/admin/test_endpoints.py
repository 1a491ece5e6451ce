"""Endpoint changes in the admin go through audited actions, and stale forms do not revert them."""

from collections.abc import Callable
from typing import Any

import pytest
from django.contrib.admin.models import LogEntry
from django.db import connections
from django.test import Client
from django.urls import resolve, reverse

from tests.support.pages import rows
from tests.support.pages.admin import (
    fields_of,
    list_url,
    listed,
    missed_url,
    page_url,
    retry_url,
    settings_url,
    verb_url,
)
from webhooks_app.actions.endpoints.lifecycle import pause
from webhooks_app.actions.endpoints.update import update_endpoint
from webhooks_app.models import AuditEntry, Endpoint, EndpointSecret, EndpointState, Tenant

pytestmark = pytest.mark.django_db
ADD = "/admin/webhooks_app/endpoint/add/"
NEW = {"url": "https://new.customer.com/in", "events": "order.*\ninvoice.paid", "tenant_id": "birch"}


def form(client: Client, url: str, /, **changes: Any) -> dict[str, Any]:
    """Return what the browser would send from a page, with some fields changed."""
    return fields_of(client.get(url).content.decode(), **changes)


def fresh(endpoint: Endpoint) -> Endpoint:
    """Return the endpoint as it is now."""
    return Endpoint.objects.select_related("state").get(pk=endpoint.pk)


def actions_of(endpoint: Endpoint) -> list[str]:
    """Return the actions recorded in the audit log."""
    found = AuditEntry.objects.filter(target_id=endpoint.public_id).order_by("id")
    return [each.action for each in found]


def test_add_form_registers_an_endpoint(boss: Client) -> None:
    headers = {"header_0_name": "X-Team: blue", "header_1_name": "X-Key", "header_1_value": "hush"}
    response = boss.post(ADD, form(boss, ADD, **NEW, **headers, retry_delays="5s"))
    assert response.status_code == 200, response.content.decode()
    [created] = Endpoint.objects.all()
    assert (created.url, created.tenant_id, created.events) == (
        NEW["url"],
        "birch",
        ["invoice.paid", "order.*"],
    )
    assert created.policy_overrides == {"waits": [5]}
    assert created.identity_ids is None
    assert [each["name"] for each in created.headers] == ["X-Team", "X-Key"]
    assert actions_of(created) == ["webhook.registered"]
    [entry] = AuditEntry.objects.all()
    assert entry.actor_kind == "staff"


@pytest.mark.slow
@pytest.mark.parametrize(
    ("changes", "field"),
    [
        ({"url": "http://new.customer.com/"}, "url"),
        ({"url": "https://localhost/"}, "url"),
        ({"events": "order.*.x"}, "events"),
        ({"header_0_name": "webhook-id", "header_0_value": "1"}, "header_0_name"),
        ({"retry_delays": "0"}, "retry_delays"),
        ({"identity_ids": "a\na"}, "identity_ids"),
        ({"max_in_flight": "0"}, "max_in_flight"),
        ({"partner_id": "umbrella"}, "partner_id"),
    ],
)
def test_invalid_value_shows_a_field_error(boss: Client, changes: dict[str, str], field: str) -> None:
    response = boss.post(ADD, form(boss, ADD, **{**NEW, **changes}))
    assert response.status_code == 200
    assert list(response.context["form"].errors) == [field]
    assert not Endpoint.objects.exists()


def test_duplicate_url_is_allowed_with_a_warning(boss: Client) -> None:
    first = rows.endpoint(url=NEW["url"], tenant_id="birch")
    rows.endpoint(url=NEW["url"], tenant_id="oak")
    response = boss.post(ADD, form(boss, ADD, **{**NEW, "url": "https://NEW.customer.com:443/in"}))
    reported, warning = map(str, response.context["messages"])
    assert reported.endswith(f": {first.public_id}")
    assert "events may arrive twice" in warning
    assert Endpoint.objects.count() == 3
    assert not list(
        boss.post(ADD, form(boss, ADD, **{**NEW, "url": "https://b.customer.com/"})).context["messages"]
    )


def test_likely_typos_show_warnings(boss: Client) -> None:
    Tenant.objects.create(pk="globex")
    response = boss.post(ADD, form(boss, ADD, **{**NEW, "tenant_id": "Globex"}))
    [reported] = [str(message) for message in response.context["messages"]]
    assert 'The tenant ID "Globex" matches no known' in reported


def test_no_events_and_no_identities_mean_nothing_is_received(boss: Client) -> None:
    boss.post(ADD, form(boss, ADD, **{**NEW, "events": "", "require_identity": "on"}))
    [created] = Endpoint.objects.all()
    assert (created.events, created.identity_ids) == ([], [])


def test_only_changed_fields_are_saved(boss: Client) -> None:
    endpoint = rows.endpoint(headers=[{"name": "X-Key", "value": "hush", "secret": True}])
    url = settings_url(endpoint.pk)
    response = boss.post(url, form(boss, url, description="for the night job"))
    assert response.status_code == 302
    after = fresh(endpoint)
    assert after.description == "for the night job"
    assert after.headers == endpoint.headers
    [_, changed] = AuditEntry.objects.filter(target_id=endpoint.public_id).order_by("id")
    assert changed.details == {"fields": ["description"]}


def test_popup_response_does_not_leak_fields(boss: Client) -> None:
    """Django's popup response includes the value of any field that the request names."""
    endpoint = rows.registered(headers=[{"name": "Authorization", "value": "Bearer stored"}]).endpoint
    url = settings_url(endpoint.pk)
    sent = fields_of(boss.get(url).content.decode(), _popup="1", _to_field="headers")
    response = boss.post(url, sent)
    assert response.status_code == 302
    assert not response.content


def test_an_untouched_form_changes_nothing(boss: Client) -> None:
    endpoint = rows.endpoint(identity_ids=["a"], policy_overrides={"waits": [1, 2]}, events=["a.b", "c.*"])
    url = settings_url(endpoint.pk)
    assert boss.post(url, form(boss, url)).status_code == 302
    assert fresh(endpoint).revision == endpoint.revision
    assert actions_of(endpoint) == ["webhook.registered"]


def test_a_stale_form_undoes_nothing(boss: Client) -> None:
    endpoint = rows.endpoint()
    url = settings_url(endpoint.pk)
    opened = form(boss, url, description="mine")
    update_endpoint(rows.OPERATOR, endpoint, {"events": ["order.paid"], "enabled": False, "max_in_flight": 3})
    assert boss.post(url, opened).status_code == 302
    after = fresh(endpoint)
    assert (after.description, after.events, after.max_in_flight) == ("mine", ["order.paid"], 3)
    assert not after.state.enabled


def test_concurrent_change_to_the_same_field_is_rejected(boss: Client) -> None:
    endpoint = rows.endpoint()
    url = settings_url(endpoint.pk)
    opened = form(boss, url, events="mine")
    update_endpoint(rows.OPERATOR, endpoint, {"events": ["theirs"]})
    response = boss.post(url, opened)
    assert list(response.context["form"].errors) == ["events"]
    assert fresh(endpoint).events == ["theirs"]


def test_form_without_hidden_initial_values_changes_nothing(boss: Client) -> None:
    endpoint = rows.endpoint()
    url = settings_url(endpoint.pk)
    sent = {name: value for name, value in form(boss, url).items() if name != "initial_fingerprints"}
    assert boss.post(url, sent).status_code == 200
    assert fresh(endpoint).revision == endpoint.revision


def test_url_change_with_pending_deliveries_requires_confirmation(boss: Client) -> None:
    endpoint = rows.endpoint()
    rows.delivery(endpoint)
    url = settings_url(endpoint.pk)
    response = boss.post(url, form(boss, url, url="https://moved.customer.com/"))
    assert "still pending" in response.content.decode()
    assert fresh(endpoint).url == rows.URL
    boss.post(url, form(boss, url, url="https://moved.customer.com/", retarget_pending="on"))
    assert fresh(endpoint).url == "https://moved.customer.com/"


def test_enabled_checkbox(boss: Client) -> None:
    endpoint = rows.endpoint()
    url = settings_url(endpoint.pk)
    sent = form(boss, url)
    assert sent.pop("enabled") == "on"
    boss.post(url, sent)
    assert fresh(endpoint).state.disabled_reason == "manual"
    boss.post(url, form(boss, url, enabled="on"))
    assert fresh(endpoint).state.enabled


@pytest.mark.slow
@pytest.mark.parametrize(
    ("action", "audited"),
    [
        ("disable_selected", "webhook.disabled"),
        ("pause_selected", "webhook.paused"),
        ("enable_selected", "webhook.enabled"),
        ("resume_selected", "webhook.resumed"),
    ],
)
def test_bulk_state_actions(boss: Client, action: str, audited: str) -> None:
    endpoints = [rows.endpoint(), rows.endpoint()]
    if action == "enable_selected":
        EndpointState.objects.update(enabled=False, disabled_reason="failing")
    if action == "resume_selected":
        for each in endpoints:
            pause(rows.OPERATOR, each)
    sent = {"action": action, "_selected_action": [each.pk for each in endpoints]}
    response = boss.post(list_url("endpoint"), sent, follow=True)
    assert "Action completed for 2 items." in response.content.decode()
    assert [actions_of(each)[-1] for each in endpoints] == [audited, audited]


def test_bulk_action_rejects_too_many_rows(boss: Client, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("webhooks_app.admin.endpoints.MAX_SELECTED", 1)
    endpoints = [rows.endpoint(), rows.endpoint()]
    sent = {"action": "pause_selected", "_selected_action": [each.pk for each in endpoints]}
    assert "at most 1 items." in boss.post(list_url("endpoint"), sent, follow=True).content.decode()
    assert fresh(endpoints[0]).state.paused_at is None


def test_delete_keeps_delivery_history(boss: Client) -> None:
    endpoint = rows.endpoint()
    job = rows.delivery(endpoint)
    url = reverse("admin:webhooks_app_endpoint_delete", args=[endpoint.pk])
    assert "S3CRET" not in boss.get(url).content.decode()
    boss.post(url, {"post": "yes"})
    assert fresh(endpoint).deleted_at is not None
    assert not EndpointSecret.objects.exists()
    job.refresh_from_db()
    assert (job.state, job.last_error) == ("dead_lettered", "endpoint_deleted")
    assert actions_of(endpoint)[-1] == "webhook.deleted"


def test_bulk_delete(boss: Client) -> None:
    endpoints = [rows.endpoint(), rows.endpoint()]
    sent = {"action": "delete_selected", "_selected_action": [each.pk for each in endpoints], "post": "yes"}
    boss.post(list_url("endpoint"), sent)
    assert [actions_of(each)[-1] for each in endpoints] == ["webhook.deleted"] * 2
    assert listed(boss, "endpoint") == []


def test_payload_and_signing_options(boss: Client) -> None:
    chosen = {"format": "cloudevents", "source": "/shop", "payload_mode": "snapshot", "fields": "id\ntotal"}
    page = boss.post(ADD, form(boss, ADD, **NEW, **chosen, signing=["v1a"])).content.decode()
    [created] = Endpoint.objects.all()
    [key] = created.secrets.all()
    assert (created.format, created.source, created.fields) == ("cloudevents", "/shop", ["id", "total"])
    assert key.public_key in page
    assert "whsk_" not in page  # The receiver does not need the private key.
    url = settings_url(created.pk)
    boss.post(url, form(boss, url, fields="id", expires_at="2030-01-02T03:04:05"))
    assert (fresh(created).fields, fresh(created).source) == (["id"], "/shop")
    assert str(fresh(created).expires_at) == "2030-01-02 03:04:05+00:00"
    boss.post(url, form(boss, url))
    assert actions_of(created) == ["webhook.registered", "webhook.updated"]


def test_wildcard_subscription_shows_a_warning(boss: Client) -> None:
    endpoint = rows.endpoint(events=["order.*"])
    url = settings_url(endpoint.pk)
    page = boss.post(url, form(boss, url, events="*"), follow=True)
    assert "including any added later." in page.content.decode()


def test_a_deleted_endpoint_is_shown_and_cannot_be_changed(boss: Client) -> None:
    endpoint = rows.endpoint()
    Endpoint.objects.filter(pk=endpoint.pk).update(deleted_at=rows.NOW)
    url = settings_url(endpoint.pk)
    assert boss.get(url).status_code == 200
    assert boss.post(url, {"description": "x"}).status_code == 403
    assert boss.get(verb_url(endpoint.pk, "rotate-secret")).status_code == 403


def test_view_permission_is_read_only(staff: Callable[..., Client]) -> None:
    endpoint = rows.endpoint()
    client = staff("view_endpoint")
    url = settings_url(endpoint.pk)
    stored = {"name": "X-Key", "secret": True, "sealed": "CIPHERTEXT"}
    Endpoint.objects.filter(pk=endpoint.pk).update(headers=[stored])
    page = client.get(url)
    assert page.status_code == 200
    assert '<fieldset class="wh-stack" disabled>' in page.content.decode()
    assert "X-Key" in page.content.decode()
    assert "CIPHERTEXT" not in page.content.decode()
    assert client.post(url, {"description": "x"}).status_code == 403
    assert client.get(ADD).status_code == 403
    assert client.get(verb_url(endpoint.pk, "test")).status_code == 403
    sent = {"action": "disable_selected", "_selected_action": [endpoint.pk]}
    client.post(list_url("endpoint"), sent)
    assert fresh(endpoint).state.enabled


def test_user_without_permissions_is_denied(staff: Callable[..., Client]) -> None:
    endpoint = rows.endpoint()
    client = staff()
    for url in (list_url("endpoint"), settings_url(endpoint.pk), ADD, list_url("delivery")):
        assert client.get(url).status_code == 403


@pytest.mark.parametrize(
    "path", ["/admin/webhooks_app/endpoint/99/change/", "/admin/webhooks_app/endpoint/1x/change/"]
)
def test_a_missing_endpoint_is_not_found(boss: Client, path: str) -> None:
    assert boss.get(path).status_code == 404


def test_unknown_action_returns_404(boss: Client) -> None:
    assert boss.get(verb_url(rows.endpoint().pk, "explode")).status_code == 404


def test_the_history_names_fields_and_no_values(boss: Client) -> None:
    endpoint = rows.endpoint()
    url = settings_url(endpoint.pk)
    boss.post(url, form(boss, url, url="https://moved.customer.com/S3CRET"))
    assert [each.change_message for each in LogEntry.objects.all()] == ['[{"changed": {"fields": ["url"]}}]']


def test_views_are_exempt_from_atomic_requests(db: None) -> None:
    """This applies to every database, and to the delivery changelist, whose actions also send requests."""
    for url in (
        ADD,
        list_url("endpoint"),
        page_url("endpoint", 1),
        verb_url(1, "test"),
        list_url("delivery"),
        missed_url(1),
        retry_url(),
    ):
        assert resolve(url).func._non_atomic_requests == set(connections)
