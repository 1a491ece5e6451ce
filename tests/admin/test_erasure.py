"""Staff see the number of payloads before they erase them."""

import pytest
from django.contrib import admin
from django.urls import reverse

from tests.support.actions.builders import make_endpoint, make_event
from webhooks_app.models import Endpoint, Job, OutboxEntry
from webhooks_app.worker.jobs import run_jobs

pytestmark = pytest.mark.django_db

SELECTION = {"owners": "order/1\r\n order/2 \r\n", "tenant_id": "acme"}


def url(name="erase"):
    return reverse(f"admin:webhooks_app_event_{name}")


def test_count_comes_first(boss):
    events = [make_event(owner_kind="order", owner_id=str(number)) for number in (1, 2, 3)]
    assert "Payloads to erase: 2." in boss.post(url(), SELECTION).text
    assert "No payloads match" in boss.post(url(), {**SELECTION, "tenant_id": "Acme"}).text
    assert "Payloads to erase: 1." in boss.post(url(), {"event_ids": events[2].public_id}).text
    assert not Job.objects.exists()
    response = boss.post(url(), {**SELECTION, "confirmed": "yes"})
    assert response.url == reverse("admin:webhooks_app_job_change", args=[Job.objects.get().pk])
    run_jobs()
    assert OutboxEntry.objects.get().event_id == events[2].public_id


@pytest.mark.parametrize(
    ("values", "message"),
    [
        ({}, "Fill in at least one field."),
        ({"owners": "42", "tenant_id": "acme"}, "such as order/42."),
        ({"event_ids": "a.b", "tenant_id": "acme"}, "1 to 64 characters"),
    ],
)
def test_invalid_selection_starts_no_job(boss, values, message):
    page = boss.post(url(), {**values, "confirmed": "yes"})
    assert message in str(page.context["form"].errors)
    assert not Job.objects.exists()


@pytest.mark.parametrize("permissions", [["view_event"], ["view_event", "delete_event"]])
def test_permission_is_required(staff, permissions):
    client = staff(*permissions)
    is_allowed = "delete_event" in permissions
    assert (url() in client.get(url("changelist")).text) is is_allowed
    assert client.post(url(), {**SELECTION, "confirmed": "yes"}).status_code == (302 if is_allowed else 403)


def test_staff_who_see_only_some_customers_cannot_erase(staff, monkeypatch):
    make_endpoint()
    monkeypatch.setattr(
        admin.site.get_model_admin(Endpoint), "get_queryset", lambda _: Endpoint.objects.filter(tenant_id="b")
    )
    assert staff("view_event", "delete_event").post(url(), SELECTION).status_code == 403
