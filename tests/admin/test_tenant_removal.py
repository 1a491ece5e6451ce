"""Staff remove a tenant's data after a confirmation, whether or not the tenant has a row."""

import pytest
from django.urls import reverse

from tests.support.actions.builders import make_endpoint, make_event
from webhooks_app.models import AuditEntry, Endpoint, Job, Tenant

pytestmark = pytest.mark.django_db

PERMISSIONS = {"delete_tenant", "delete_apikey", "change_endpoint", "delete_endpoint", "delete_event"}
CONFIRMED = {"tenant": "acme", "repeated": "acme", "confirmed": "yes"}


def url(name):
    return reverse(f"admin:webhooks_app_tenant_{name}")


def test_action_asks_for_confirmation(boss):
    Tenant.objects.bulk_create([Tenant(id="acme"), Tenant(id="other")])
    make_endpoint()
    action = {"action": "remove_selected", "_selected_action": ["acme", "other"]}
    assert "Select one tenant." in boss.post(url("changelist"), action, follow=True).text
    page = boss.post(url("changelist"), {**action, "_selected_action": ["acme"]}, follow=True)
    assert page.context["form"].initial == {"tenant": "acme"}
    assert "The two IDs are different." in boss.post(url("remove"), {**CONFIRMED, "repeated": "other"}).text
    assert Endpoint.objects.get().deleted_at is None
    response = boss.post(url("remove"), CONFIRMED)
    assert response.url == reverse("admin:webhooks_app_job_change", args=[Job.objects.get().pk])
    assert Endpoint.objects.get().deleted_at is not None
    assert AuditEntry.objects.get(action="tenant.removal_begun").actor_kind == "staff"


def test_counts_come_first(boss):
    make_endpoint(), make_event(), make_event()
    page = boss.post(url("remove"), {"tenant": "acme", "repeated": "acme"}).text
    assert "Endpoints to delete: 1. Payloads to erase: 2." in page
    assert 'value="Remove"' in page
    page = boss.post(url("remove"), {"tenant": "Acme", "repeated": "Acme"}).text
    assert "This tenant has nothing to remove." in page
    assert 'value="Remove"' not in page
    assert (Endpoint.objects.get().deleted_at, Job.objects.count()) == (None, 0)


@pytest.mark.parametrize("missing", [None, *sorted(PERMISSIONS)])
def test_every_permission_is_required(staff, missing):
    make_endpoint()
    client = staff("view_tenant", *PERMISSIONS - {missing})
    assert (url("remove") in client.get(url("changelist")).text) is (missing is None)
    assert client.post(url("remove"), CONFIRMED).status_code == (403 if missing else 302)
    assert (Endpoint.objects.get().deleted_at is None) is bool(missing)
