"""An event whose fan-out fails is quarantined, reported, and delivered once an operator releases it."""

from collections.abc import Callable
from typing import Any

import pytest
from django.contrib.auth import get_user_model
from django.contrib.auth.models import Permission
from django.test import Client
from django.urls import reverse

from tests.conformance.consumer import Consumer
from tests.conformance.driving import delivery
from webhooks_app.models import Endpoint, OutboxEntry
from webhooks_app.ops.doctor.flow import check_quarantine
from webhooks_app.pipeline.fan_out import batch
from webhooks_app.worker import inline

Emit = Callable[..., str]
LIST = "admin:webhooks_app_outboxentry_changelist"


@pytest.fixture
def entry(endpoint: Endpoint, emit: Emit, monkeypatch: pytest.MonkeyPatch, consumer: Consumer) -> OutboxEntry:
    """An outbox entry whose fan-out failed three times for a reason that has since been fixed."""

    real = batch.Item.from_entry

    def fail(entry: Any, *rest: Any) -> Any:
        if OutboxEntry.objects.filter(event_id=entry.event_id).exists():
            raise ValueError("a fault of ours")
        return real(entry, *rest)

    with monkeypatch.context() as broken:
        broken.setattr(batch.Item, "from_entry", fail)
        emit()
        for _ in range(2):
            inline.fan_out()
    inline.run()
    found = OutboxEntry.objects.get()
    assert (found.failures, consumer.requests) == (3, [])
    assert found.set_aside_at is not None
    return found


def release(client: Client, entry: OutboxEntry, run: Any) -> str:
    """Choose the entry and the action in the admin; return the page that follows."""
    sent = {"action": "release_selected", "_selected_action": [entry.pk]}
    with run(execute=True):
        response = client.post(reverse(LIST) + "?progress=set_aside", sent, follow=True)
    return str(response.content.decode())


def test_doctor_reports_quarantined_event_and_admin_releases_it(
    entry: OutboxEntry, consumer: Consumer, admin_client: Client, django_capture_on_commit_callbacks: Any
):
    (finding,) = check_quarantine()
    assert entry.event_id in finding.message
    assert entry.event_id in admin_client.get(reverse(LIST) + "?progress=set_aside").content.decode()
    assert "1 of 1" in release(admin_client, entry, django_capture_on_commit_callbacks)
    assert delivery().state == "delivered"
    assert [request.headers["webhook-id"] for request in consumer.requests] == [entry.event_id]
    (finding,) = check_quarantine()
    assert "no events are quarantined" in finding.message


def test_view_permission_cannot_release_event(
    entry: OutboxEntry, consumer: Consumer, django_capture_on_commit_callbacks: Any
):
    clerk = get_user_model().objects.create_user("clerk", is_staff=True)
    clerk.user_permissions.set(Permission.objects.filter(codename="view_outboxentry"))
    client = Client()
    client.force_login(clerk)
    release(client, entry, django_capture_on_commit_callbacks)
    assert consumer.requests == []
    entry.refresh_from_db()
    assert entry.set_aside_at is not None
