"""The overview's buttons that pause and resume all sending."""

import pytest
from django.urls import reverse

from tests.support.actions.builders import make_endpoint
from tests.support.commands import run
from webhooks_app import pause_sending
from webhooks_app.actions.access.actor import VIEW_PERMISSIONS
from webhooks_app.admin.endpoints import EndpointAdmin
from webhooks_app.models import AuditEntry
from webhooks_app.worker.sweep import run_sweep

pytestmark = pytest.mark.django_db

PAUSE = "admin:webhooks_app_job_pause_sending"
RESUME = "admin:webhooks_app_job_resume_sending"
MANAGE = VIEW_PERMISSIONS | {"add_endpoint", "change_endpoint", "delete_endpoint"}


def is_paused():
    return "has been paused" in run("webhooks_sending", "status").out


def read_overview(client):
    return client.get(reverse("admin:app_list", args=["webhooks_app"])).text


def test_pause_and_resume_from_two_tabs(boss):
    make_endpoint()
    run_sweep("default")
    assert reverse(PAUSE) in read_overview(boss)
    assert "Customers see a delay" in boss.get(reverse(PAUSE)).text
    assert not is_paused()

    assert "Sending is paused." in boss.post(reverse(PAUSE), follow=True).text
    page = boss.post(reverse(PAUSE), follow=True).text
    assert "Sending was already paused." in page
    assert "All sending is paused" in page
    assert "No problem was found" not in page
    assert reverse(RESUME) in page
    assert reverse(PAUSE) not in page

    assert "Sending has resumed." in boss.post(reverse(RESUME), follow=True).text
    page = boss.post(reverse(RESUME), follow=True).text
    assert "Sending was not paused." in page
    assert "No problem was found" in page
    assert AuditEntry.objects.filter(action__startswith="installation.", actor_kind="staff").count() == 2


@pytest.mark.parametrize(
    ("permissions", "hides_endpoints", "is_allowed"),
    [
        (VIEW_PERMISSIONS, False, False),
        (VIEW_PERMISSIONS | {"change_endpoint"}, False, False),
        (MANAGE, True, False),
        (MANAGE, False, True),
    ],
)
def test_permissions(staff, monkeypatch, permissions, hides_endpoints, is_allowed):
    make_endpoint()
    if hides_endpoints:
        get_queryset = EndpointAdmin.get_queryset
        monkeypatch.setattr(EndpointAdmin, "get_queryset", lambda *args: get_queryset(*args).none())
    client = staff(*permissions)
    assert (reverse(PAUSE) in read_overview(client)) == is_allowed
    assert client.post(reverse(PAUSE)).status_code == (302 if is_allowed else 403)
    assert is_paused() == is_allowed

    pause_sending()
    assert (reverse(RESUME) in read_overview(client)) == is_allowed
    assert client.post(reverse(RESUME)).status_code == (302 if is_allowed else 403)
    assert is_paused() != is_allowed
