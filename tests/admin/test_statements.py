"""What the admin says about customers, keys and jobs is true and complete."""

from datetime import timedelta
from io import StringIO

import pytest
from django.core.management import call_command
from django.db import transaction
from django.urls import reverse
from django.utils import timezone

from tests.support.pages import rows
from tests.support.pages.admin import confirm_action, fields_of, list_url, listed, page_url
from tests.support.pages.portal import text_of
from webhooks_app import broadcast, emit
from webhooks_app.actions.access.api_keys import create_api_key, revoke_api_key
from webhooks_app.actions.access.suspensions import resume_owner, suspend_owner
from webhooks_app.actions.jobs.recover import recover
from webhooks_app.models import ApiKey, EndpointState, Job, Partner, Tenant
from webhooks_app.tenants import remove_tenant
from webhooks_app.worker import inline

pytestmark = pytest.mark.django_db


class Names:
    def names_of(self, tenant_ids):
        return {"acme": "Acme Corp"}


def admin_url(name):
    return reverse(f"admin:webhooks_app_{name}")


def read_customer(client, tenant_id="acme"):
    return text_of(client.get(admin_url("endpoint_customer"), {"tenant": tenant_id}))


def hold_an_event(model, owner_id):
    Tenant.objects.create(id="acme", partner=Partner.objects.create(id="umbrella"))
    rows.endpoint()
    suspend_owner(rows.OPERATOR, model, owner_id)
    with transaction.atomic():
        emit("order.paid", {}, tenant="acme")
    inline.run()
    assert EndpointState.objects.get().is_suspended


@pytest.mark.parametrize(
    ("model", "text"),
    [("tenant", "Partner and platform endpoints still get"), ("partner", "Platform endpoints still get")],
)
def test_suspension_names_the_endpoints_that_it_does_not_hold(boss, model, text):
    assert text in text_of(boss.get(admin_url(f"{model}_suspend"), {"id": "acme"}))


@pytest.mark.parametrize(("model", "owner_id"), [(Tenant, "acme"), (Partner, "umbrella")])
def test_resumed_customer_is_not_shown_as_suspended(boss, model, owner_id):
    hold_an_event(model, owner_id)
    resume_owner(rows.OPERATOR, model, owner_id)
    assert "Suspended" not in read_customer(boss)
    assert len(EndpointState.objects.get().held_spans) == 1  # The retry window is still extended.


def test_resuming_a_tenant_keeps_the_hold_of_its_partner(boss):
    hold_an_event(Partner, "umbrella")
    suspend_owner(rows.OPERATOR, Tenant, "acme")
    resume_owner(rows.OPERATOR, Tenant, "acme")
    assert EndpointState.objects.get().is_suspended


def test_list_of_customers_marks_the_suspended_ones(boss):
    rows.endpoint()
    rows.endpoint(tenant_id="birch")
    suspend_owner(rows.OPERATOR, Tenant, "birch")
    text = text_of(boss.get(admin_url("endpoint_customer")))
    assert text.count("Suspended") == 1
    assert "birch Suspended" in text


def test_confirmation_of_a_removal_names_the_tenant(boss, configure):
    configure(TENANCY=f"{__name__}.Names")
    rows.endpoint()
    assert "Acme Corp" in boss.post(admin_url("tenant_remove"), {"tenant": "acme", "repeated": "acme"}).text


def test_page_of_a_removed_tenant(boss):
    for tenant_id in ("acme", "rowless"):
        rows.endpoint(tenant_id=tenant_id)
    suspend_owner(rows.OPERATOR, Tenant, "acme")
    for tenant_id in ("acme", "rowless"):
        remove_tenant(tenant_id)
        assert "case-sensitive" not in read_customer(boss, tenant_id)
    assert "This tenant was removed" in read_customer(boss)
    assert "Resume" not in read_customer(boss)
    assert "case-sensitive" in read_customer(boss, "Acme")
    rows.endpoint()  # The customer returns.
    assert "was removed" not in read_customer(boss)
    assert "Resume" in read_customer(boss)


@pytest.mark.parametrize("next_url", [None, "https://elsewhere.example/"])
def test_canceling_a_broadcast_asks_first(boss, next_url):
    rows.endpoint()
    job = Job.objects.get(public_id=broadcast("order.paid", {}).job_id)
    job_url = page_url("job", job.pk)
    data = {"action": "cancel_selected", "_selected_action": job.pk, "next": next_url or job_url}
    page = boss.post(list_url("job"), data)
    assert Job.objects.get().state == "queued"
    assert "order.paid" in text_of(page)
    assert "elsewhere" not in page.text
    assert confirm_action(boss, page).wsgi_request.path == (list_url("job") if next_url else job_url)
    assert Job.objects.get().state == "cancelled"


@pytest.fixture
def job(admin_user):
    endpoint = rows.endpoint()
    job = recover(rows.OPERATOR, endpoint, since=endpoint.created_at)
    claimed_until = timezone.now() + timedelta(minutes=1)
    Job.objects.update(
        state="running", claimed_until=claimed_until, actor_kind="staff", actor_id=admin_user.pk
    )
    return job


def test_canceling_a_running_job_is_not_called_complete(boss, job):
    data = {"action": "cancel_selected", "_selected_action": job.pk, "next": page_url("job", job.pk)}
    text = text_of(boss.post(list_url("job"), data, follow=True))
    assert "Action completed" not in text
    assert "Cancellation was requested." in text
    assert "Cancel job" not in text


def test_job_names_the_staff_user_who_started_it(boss, job):
    assert "Started by: admin" in text_of(boss.get(page_url("job", job.pk)))


def add_key(client, **values):
    values = {"name": "Sync", "environment": "live", "permissions": "webhooks:read", **values}
    return text_of(client.post(admin_url("apikey_add"), values))


def test_key_without_an_owner_says_what_is_missing(boss):
    assert "required for the tenant scope" in add_key(boss, scope="tenant")


@pytest.mark.parametrize("has_row", [True, False])
def test_partner_id_in_another_case_gets_a_warning(boss, has_row):
    if has_row:
        Partner.objects.create(id="umbrella")
    else:
        rows.endpoint(tenant_id=None, partner_id="umbrella")
    warning = "Partner IDs are case-sensitive."
    assert warning not in add_key(boss, scope="partner", scope_id="umbrella")
    assert warning in add_key(boss, scope="partner", scope_id="Umbrella")
    errors = StringIO()
    call_command("webhooks_apikey", "create", "--scope=partner:Umbrella", stdout=StringIO(), stderr=errors)
    assert warning in errors.getvalue()
    assert warning in " ".join(rows.registered(tenant_id=None, partner_id="Umbrella").warnings)


def test_key_is_revoked_from_its_page(boss, staff):
    key = create_api_key(rows.OPERATOR, scope="platform").api_key
    url = page_url("apikey", key.pk)
    assert "revoke_selected" not in staff("view_apikey").get(url).text
    page = boss.get(url)
    assert "revoke_selected" in page.text
    page = confirm_action(boss, boss.post(list_url("apikey"), fields_of(page.text)))
    assert ApiKey.objects.get().revoked_at
    assert page.wsgi_request.path == url
    assert "revoke_selected" not in page.text


def test_revoked_key_is_not_offered_again(boss):
    old, new = (create_api_key(rows.OPERATOR, scope="platform").api_key for _ in range(2))
    revoke_api_key(rows.OPERATOR, old.public_id)
    page = boss.post(list_url("apikey"), {"action": "revoke_selected", "_selected_action": [old.pk, new.pk]})
    assert (old.public_id in page.text, new.public_id in page.text) == (False, True)
    data = {"action": "revoke_selected", "_selected_action": old.pk}
    assert "applies to none of the selected" in boss.post(list_url("apikey"), data, follow=True).text


def test_erased_body_is_not_offered_again(boss):
    data = {"action": "erase_selected", "_selected_action": rows.inbound(body=None).pk}
    assert "applies to none of the selected" in boss.post(list_url("inboundevent"), data, follow=True).text


@pytest.mark.parametrize("model", ["delivery", "attempt", "endpoint", "apikey"])
def test_lists_search_by_exact_tenant_id(boss, model):
    keys = {}
    for tenant_id in ("5", "55"):
        endpoint = rows.endpoint(tenant_id=tenant_id)
        delivery = rows.delivery(endpoint, rows.event(tenant_id=tenant_id, subject="order 5"))
        key = create_api_key(rows.OPERATOR, scope="tenant", scope_id=tenant_id).api_key
        found = {"delivery": delivery, "attempt": rows.attempt(delivery), "endpoint": endpoint, "apikey": key}
        keys[tenant_id] = found[model].pk
    assert listed(boss, model, q="tenant:5") == [keys["5"]]
    assert listed(boss, model, q="tenant:6") == []
