"""The admin saves only what the user has changed, and asks before anything that cannot be undone."""

import re
from datetime import timedelta
from html import unescape

import pytest
from django.apps import apps
from django.contrib import admin
from django.db import connection, transaction
from django.test import RequestFactory
from django.test.utils import CaptureQueriesContext
from django.utils import timezone

from tests.support.pages import rows
from tests.support.pages.admin import confirm_action, fields_of, list_url, page_url
from tests.support.pages.portal import text_of
from webhooks_app import create_endpoint, emit, endpoints
from webhooks_app.actions.access.api_keys import create_api_key
from webhooks_app.models import ApiKey, AuditEntry, InboundEvent, Partner, Tenant
from webhooks_app.topics.subscriptions import create_subscription
from webhooks_app.worker import inline

ADMINS = {
    model._meta.model_name: admin.site.get_model_admin(model)
    for model in apps.get_app_config("webhooks_app").get_models()
    if admin.site.is_registered(model)
}
# Any other admin action must ask first.
WITHOUT_CONFIRMATION = {
    "delivery": {"send_again", "send_once", "cancel_selected"},  # A canceled delivery can be replayed.
    "endpoint": {"enable_selected", "disable_selected", "pause_selected", "resume_selected", "test_selected"},
    "inboundevent": {"process_selected"},  # It asks if it would repeat a processed event.
    # A job can be started again. Canceling a broadcast asks.
    "job": {"cancel_selected", "resume_selected", "continue_selected"},
    "outboxentry": {"release_selected"},
    "topicsubscription": {"pause_selected", "resume_selected"},
}
# What someone else does while a form is open. A new form fails its test until it is listed here.
OTHER_VALUES = {
    "endpoint": {"description": "Theirs", "events": ["invoice.*"], "external_id": "7", "channels": ["eu"]},
    "partner": {},
    "tenant": {"partner_id": None, "retention_days": 3, "rate_per_second": 9.0, "rate_burst": 20},
    "topicsubscription": {"event_type": "invoice.paid", "tenant_id": "birch", "enabled": False},
}


@pytest.fixture
def stored(db, configure):
    """One row of each model that has a form or an action with a confirmation."""
    configure(TOPIC_SOURCES=["redis"])
    partner = Partner.objects.create(id="umbrella")
    endpoint = create_endpoint("https://one.customer.com/in", ["order.*"], tenant="acme").endpoint
    with transaction.atomic():
        emit("order.paid", {}, tenant="acme", deliver_at=timezone.now() + timedelta(days=1))
    inline.run()
    subscription = create_subscription(
        rows.OPERATOR, url="rediss://redis.customer.com/orders", event_type="order.paid", tenant_id="acme"
    )
    return {
        "apikey": create_api_key(rows.OPERATOR, scope="platform", name="Nightly job").api_key,
        "endpoint": endpoint,
        "event": ADMINS["event"].model.objects.get(),
        "inboundevent": InboundEvent.objects.create(
            provider="stripe", event_id="evt_1", type="invoice.paid", body=b"{}", received_at=timezone.now()
        ),
        "partner": partner,
        "tenant": Tenant.objects.create(id="acme", partner=partner, retention_days=7, rate_per_second=5),
        "topicsubscription": subscription,
    }


def read_all():
    models = [ADMINS[name].model for name in ADMINS]
    return {model: list(model._default_manager.order_by("pk").values()) for model in models}


def open_form(client, name, row):
    return fields_of(client.get(f"{page_url(name, row.pk)}?tab=settings").text)


@pytest.mark.parametrize("name", ADMINS)
def test_no_form_writes_back_an_unchanged_field(boss, admin_user, stored, name):
    request = RequestFactory().get("/")
    request.user = admin_user
    if not ADMINS[name].has_change_permission(request):
        assert name not in OTHER_VALUES
        return
    row = stored[name]
    form = open_form(boss, name, row)
    changes = dict(OTHER_VALUES[name])
    if hasattr(row, "suspended_at"):
        changes["suspended_at"] = timezone.now()
    type(row).objects.filter(pk=row.pk).update(**changes)
    before = read_all()
    with CaptureQueriesContext(connection) as queries:
        response = boss.post(page_url(name, row.pk), form)
    assert response.status_code == 302, text_of(response)
    assert read_all() == before
    assert not [query for query in queries if f'UPDATE "{row._meta.db_table}"' in query["sql"]]


@pytest.mark.parametrize(
    ("name", "field", "mine"),
    [
        ("tenant", "retention_days", "30"),
        ("endpoint", "description", "Mine"),
        ("topicsubscription", "event_type", "order.sent"),
    ],
)
def test_form_warns_of_a_conflict_and_keeps_the_other_changes(boss, stored, name, field, mine):
    row = stored[name]
    form = open_form(boss, name, row)
    current = type(row).objects.filter(pk=row.pk)
    current.update(**OTHER_VALUES[name])
    page = boss.post(page_url(name, row.pk), {**form, field: mine})
    assert "was changed after you opened the page" in text_of(page)
    assert current.values(*OTHER_VALUES[name]).get() == OTHER_VALUES[name]
    assert boss.post(page_url(name, row.pk), fields_of(page.text)).status_code == 302
    saved = current.values(*OTHER_VALUES[name]).get()
    assert str(saved.pop(field)) == mine
    assert saved.items() <= OTHER_VALUES[name].items()


def test_older_tenant_form_keeps_a_suspension(boss, stored):
    form = open_form(boss, "tenant", stored["tenant"])
    click(boss, "acme", "Suspend")
    Tenant.objects.update(partner=None)
    assert boss.post(page_url("tenant", "acme"), {**form, "rate_per_second": "2"}).status_code == 302
    tenant = Tenant.objects.get()
    assert (tenant.rate_per_second, tenant.partner_id, bool(tenant.suspended_at)) == (2, None, True)
    assert "Changed Requests per second" in text_of(boss.get(f"{list_url('tenant')}acme/history/"))


@pytest.mark.parametrize("name", ADMINS)
def test_every_other_action_changes_nothing_before_its_confirmation(boss, stored, name):
    choices = boss.get(list_url(name)).context["action_form"]
    actions = {action for action, _ in choices.fields["action"].choices if action} if choices else set()
    before = read_all()
    for action in actions - WITHOUT_CONFIRMATION.get(name, set()):
        data = {"action": action, "_selected_action": stored[name].pk, "index": 0}
        page = boss.post(list_url(name), data, follow=True)
        assert "cl" not in page.context, action
        assert read_all() == before, action


@pytest.mark.parametrize(
    ("name", "action", "line"),
    [
        ("apikey", "revoke_selected", "platform, live, never used"),
        ("event", "cancel_selected", "delayed until"),
        ("inboundevent", "erase_selected", "stripe invoice.paid evt_1: not processed"),
        ("topicsubscription", "delete_subscriptions", "redis.customer.com/orders"),
    ],
)
def test_confirmation_lists_the_rows_and_then_acts(boss, stored, name, action, line):
    page = boss.post(list_url(name), {"action": action, "_selected_action": stored[name].pk})
    assert line in text_of(page)
    assert "Action completed for 1 item." in text_of(confirm_action(boss, page))


def test_confirmation_does_not_cover_a_row_that_it_has_not_listed(boss, stored):
    data = {"action": "revoke_selected", "_selected_action": stored["apikey"].pk, "select_across": 1}
    page = boss.post(list_url("apikey"), data)
    later = create_api_key(rows.OPERATOR, scope="platform").api_key
    confirm_action(boss, page)
    assert list(ApiKey.objects.filter(revoked_at=None)) == [later]


def test_deleting_an_endpoint_counts_its_pending_events(boss, stored):
    endpoints.pause(stored["endpoint"])
    with transaction.atomic():
        emit("order.paid", {}, tenant="acme")
    inline.run()
    page = boss.get(f"{list_url('endpoint')}{stored['endpoint'].pk}/delete/")
    assert "can then no longer be sent: 1 pending" in text_of(page)


def find_button(client, tenant_id, label):
    page = client.get(f"{list_url('endpoint')}customer/", {"tenant": tenant_id})
    match = re.search(rf'href="([^"]*)">{label}<', page.text)
    return match and unescape(match[1])


def click(client, tenant_id, label):
    url = find_button(client, tenant_id, label)
    return text_of(client.post(url, fields_of(client.get(url).text), follow=True))


@pytest.mark.parametrize("tenant_id", ["birch", "a/b_5F ?&é"])
def test_customer_without_a_row_is_suspended_and_resumed(boss, db, tenant_id):
    create_endpoint("https://one.customer.com/in", ["order.*"], tenant=tenant_id)
    assert "holds all deliveries to 1 endpoint " in text_of(boss.get(find_button(boss, tenant_id, "Suspend")))
    assert not Tenant.objects.exists()
    assert "The tenant is suspended." in click(boss, tenant_id, "Suspend")
    assert Tenant.objects.get(pk=tenant_id).suspended_at
    assert "Held events and new events will be sent." in click(boss, tenant_id, "Resume")
    assert Tenant.objects.get().suspended_at is None
    entries = AuditEntry.objects.filter(target_type="tenant", tenant_id=tenant_id).order_by("pk")
    assert [entry.action for entry in entries] == ["tenant.suspended", "tenant.resumed"]


def test_resuming_a_tenant_says_that_its_partner_is_suspended(boss, stored):
    url = f"{list_url('partner')}suspend/?id=umbrella"
    assert f'href="{url}"' in boss.get(page_url("partner", "umbrella")).text
    assert "to 1 endpoint " in text_of(boss.get(url))
    boss.post(url)
    click(boss, "acme", "Suspend")
    assert "its partner is suspended" in click(boss, "acme", "Resume")


@pytest.mark.parametrize(
    ("permissions", "tenant_id", "is_allowed"),
    [
        (["change_endpoint", "view_tenant"], "acme", False),
        (["change_tenant"], "acme", True),
        (["change_tenant"], "birch", False),
        (["change_tenant", "add_tenant"], "birch", True),
    ],
)
def test_suspending_needs_the_permissions_of_a_tenant(staff, stored, permissions, tenant_id, is_allowed):
    client = staff("view_endpoint", *permissions)
    assert bool(find_button(client, tenant_id, "Suspend")) == is_allowed
    response = client.post(f"{list_url('tenant')}suspend/?id={tenant_id}")
    assert response.status_code == (302 if is_allowed else 403)
    assert Tenant.objects.exclude(suspended_at=None).exists() == is_allowed


@pytest.mark.parametrize("owner_id", ["", "%00", "x" * 129])
def test_invalid_id_cannot_be_suspended(boss, owner_id):
    assert boss.post(f"{list_url('tenant')}suspend/?id={owner_id}").status_code == 404
