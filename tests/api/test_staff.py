"""A staff session has the same permissions in the API as in the admin."""

from collections.abc import Callable
from typing import Any

import pytest
from django.contrib.admin import site
from django.contrib.auth.models import Permission, User
from django.test import Client
from django.urls import reverse

from tests.support.api import rows
from tests.support.api.client import Api
from tests.support.api.every import ALL, HOSTS, Call, call_nobody, ids_of, operations
from tests.support.api.fixtures import EVERY_PERMISSION
from webhooks_app.actions.access.actor import (
    PERMISSIONS,
    VIEW_PERMISSIONS,
    WEBHOOKS_MANAGE,
    WEBHOOKS_READ,
    WEBHOOKS_REPLAY,
    WEBHOOKS_SECRETS,
    Actor,
    get_django_permissions,
)
from webhooks_app.actions.jobs.job import cancel_job
from webhooks_app.actions.retention.erase import erase
from webhooks_app.api.views import webhooks
from webhooks_app.exceptions import PermissionDenied
from webhooks_app.models import AuditEntry, Endpoint, OutboxEntry

pytestmark = pytest.mark.django_db

NEEDS = {
    "createEvent": {"add_event"},
    "createEvents": {"add_event"},
    "createBroadcast": {"add_event"},
    "createErasure": {"delete_event"},
    "cancelEvent": {"add_event"},
    "listEvents": {"view_event"},
    "getEvent": {"view_event"},
    "listEventTypes": {"view_endpoint"},
    "listEventSamples": {"view_event"},
    "matchWebhooks": {"view_endpoint"},
    "createWebhook": {"add_endpoint", "view_event"},
    "updateOrCreateWebhook": {"add_endpoint", "change_endpoint", "view_event"},
    "createPortalLink": {"change_endpoint", *VIEW_PERMISSIONS},
    "deletePortalLink": {"change_endpoint"},
    "listWebhooks": {"view_endpoint"},
    "getWebhook": {"view_endpoint"},
    "updateWebhook": {"change_endpoint"},
    "deleteWebhook": {"delete_endpoint"},
    "listWebhookHealth": {"view_endpoint"},
    "getWebhookHealth": {"view_endpoint"},
    "getWebhookStatus": {"view_endpoint"},
    "listWebhookSecrets": {"view_endpoint"},
    "getEventEvidence": {"view_event"},
    "listEventOutcomes": {"view_delivery", "view_endpoint", "view_event"},
    "getAwsTrustPolicy": {"view_endpoint"},
    "getStats": {"view_endpoint"},
    "rotateWebhookSecret": {"change_endpoint", "view_event"},
    "expireOldWebhookSecrets": {"change_endpoint"},
    "rotatePullToken": {"change_endpoint", "view_event"},
    "pullEvents": {"change_endpoint", "view_event"},
    "acknowledgeEvents": {"change_endpoint", "view_event"},
    "reportFailedEvents": {"change_endpoint", "view_event"},
    "extendEventDeadlines": {"change_endpoint", "view_event"},
    "testWebhook": {"change_endpoint"},
    "replayWebhook": {"change_endpoint"},
    "recoverWebhook": {"change_endpoint"},
    "backfillWebhook": {"change_endpoint"},
    "countWebhookBackfill": {"change_endpoint"},
    "listMissedEvents": {"view_endpoint"},
    "previewWebhookFilter": {"change_endpoint", "view_event"},
    "dismissMissedEvents": {"change_endpoint"},
    "pauseWebhook": {"change_endpoint"},
    "resumeWebhook": {"change_endpoint"},
    "listWebhookDeliveries": {"view_delivery"},
    "listWebhookAttempts": {"view_attempt", "view_endpoint", "view_event"},
    "listDeliveries": {"view_delivery"},
    "exportDeliveries": {"view_delivery"},
    "exportAttempts": {"view_attempt", "view_delivery", "view_endpoint", "view_event"},
    "exportWebhookAttempts": {"view_attempt", "view_endpoint", "view_event"},
    "getDelivery": {"view_delivery"},
    "resendDelivery": {"change_endpoint", "view_attempt", "view_delivery", "view_event"},
    "cancelDelivery": {"change_endpoint", "view_delivery"},
    "retryDeliveries": {"change_endpoint"},
    "getAttempt": {"view_attempt", "view_endpoint", "view_event"},
    "listJobs": {"view_job"},
    "getJob": {"view_job"},
    "cancelJob": {"change_endpoint", "view_job"},
    "listAudit": {"view_auditentry"},
    "listSubscriptions": {"view_endpoint"},
    "getSubscription": {"view_endpoint"},
    "createSubscription": {"change_endpoint"},
    "updateSubscription": {"change_endpoint"},
    "deleteSubscription": {"change_endpoint"},
}
CALLS = list({call.operation: call for call in ALL}.values())
OTHERS = [f"{verb}_{model}" for verb in ("view", "add", "change", "delete") for model in ("tenant", "apikey")]


@pytest.fixture(autouse=True)
def no_outgoing_requests(monkeypatch: pytest.MonkeyPatch, settings: Any) -> None:
    call_nobody(monkeypatch)
    settings.WEBHOOKS = {**settings.WEBHOOKS, "STATIC_HOSTS": HOSTS, "TOPIC_SOURCES": ["redis"]}


@pytest.fixture
def staff_api(tenants: None) -> Callable[..., Client]:
    """Return a function that signs a new member of the staff in, with exactly these permissions."""

    def sign_in(*permissions: str) -> Client:
        user = User.objects.create_user(f"clerk{User.objects.count()}", is_staff=True)
        found = Permission.objects.filter(codename__in=permissions, content_type__app_label="webhooks_app")
        user.user_permissions.set(found)
        client = Client(raise_request_exception=False)
        client.force_login(user)
        return client

    return sign_in


def send(client: Client, call: Call) -> Any:
    ids = ids_of(rows.endpoint("a"))
    path = call.path.format(id=ids.get(call.noun, ""))
    needs_owner = call.operation in ("createPortalLink", "createWebhook", "updateOrCreateWebhook")
    body = {**call.body, "tenant_id": "a"} if needs_owner else call.body
    return Api(client=client).send(call.method, path, body, call.media_type)


@pytest.mark.slow
@pytest.mark.parametrize("call", CALLS, ids=lambda call: call.operation)
def test_operations_require_same_permissions_as_admin(staff_api: Callable[..., Client], call: Call) -> None:
    needed = NEEDS[call.operation]
    nothing = send(staff_api(), call)
    assert nothing.status_code == 403
    assert nothing.json()["details"]["required"] == sorted(f"webhooks_app.{name}" for name in needed)
    done = send(staff_api(*needed), call)
    assert done.status_code < 300, done.content
    everything = set().union(*NEEDS.values()) | set(OTHERS)
    for name in needed:
        # The change permission implies the view permission, so remove both.
        missing = {name, name.replace("view_", "change_")}
        rejected = send(staff_api(*(everything - missing)), call)
        assert rejected.status_code == 403
        assert f"webhooks_app.{name}" in rejected.json()["details"]["required"]


def test_all_operations_are_covered() -> None:
    assert {call.operation for call in ALL} == set(NEEDS)


def test_creating_key_requires_permissions_of_its_operations() -> None:
    """To create a key, a staff user needs the permissions of every operation that the key allows."""
    requested: dict[str, set[str]] = {name: set() for name in EVERY_PERMISSION}
    for _, _, operation in operations():
        requested[operation.permission] |= set(operation.staff_permissions)
    for name in (WEBHOOKS_REPLAY, WEBHOOKS_SECRETS, WEBHOOKS_MANAGE):
        requested[name] |= requested[WEBHOOKS_READ]
    requested[WEBHOOKS_MANAGE] |= requested[WEBHOOKS_REPLAY] | requested[WEBHOOKS_SECRETS]
    assert {name: set(get_django_permissions(name)) for name in EVERY_PERMISSION} == requested


@pytest.mark.parametrize(
    "change",
    [
        {"url": "https://mine.example.com/"},
        {"headers": [{"name": "X-Api-Key", "value": "mine"}]},
        {"events": ["order.*"]},
        {"identity_ids": None},
    ],
)
def test_routing_events_requires_permission_to_read_them(
    staff_api: Callable[..., Client], change: dict[str, Any]
) -> None:
    endpoint = rows.endpoint("a", events=["order.paid"], identity_ids=["ann"])
    path = f"/webhooks/{endpoint.public_id}"
    editor = Api(client=staff_api("change_endpoint"))
    rejected = editor.patch(path, change)
    assert (rejected.status_code, rejected.json()["details"]["required"]) == (
        403,
        ["webhooks_app.view_event"],
    )
    assert editor.patch(path, {"description": "x", "enabled": False}).status_code == 200
    assert Api(client=staff_api("change_endpoint", "view_event")).patch(path, change).status_code == 200


def test_unauthorized_staff_cannot_probe_hostnames(staff_api: Callable[..., Client]) -> None:
    endpoint = rows.endpoint("a")
    unknown = {"url": "https://nowhere.invalid/"}
    response = Api(client=staff_api("change_endpoint")).patch(f"/webhooks/{endpoint.public_id}", unknown)
    assert response.status_code == 403


def test_retargeting_pending_events_requires_read_permission(staff_api: Callable[..., Client]) -> None:
    endpoint = rows.endpoint("a")
    rows.delivery(endpoint)
    editor, path = Api(client=staff_api("change_endpoint")), f"/webhooks/{endpoint.public_id}"
    assert editor.patch(path, {"events": []}).status_code == 200
    change = {"url": "https://mine.example.com/", "retarget_pending": True}
    assert editor.patch(path, change).status_code == 403


def test_session_rejected_by_admin_is_rejected_by_api(
    staff_api: Callable[..., Client], monkeypatch: Any
) -> None:
    """A site may ask for a second factor."""
    api = Api(client=staff_api("view_endpoint"))
    assert api.get("/webhooks").status_code == 200
    monkeypatch.setattr(site, "has_permission", lambda request: False)
    assert api.get("/webhooks").status_code == 401


def test_response_to_test_event_requires_view_attempt(
    staff_api: Callable[..., Client], monkeypatch: Any
) -> None:
    endpoint = rows.endpoint("a")
    attempt = rows.attempt(endpoint, reply_body=b"what it says")
    monkeypatch.setattr(webhooks, "send_test", lambda *_, **__: attempt)
    path = f"/webhooks/{endpoint.public_id}/test"
    assert Api(client=staff_api("change_endpoint")).post(path).json()["reply"] is None
    reader = staff_api("change_endpoint", "view_attempt", "view_event")
    assert Api(client=reader).post(path).json()["reply"]["body"] == "what it says"


def test_changing_includes_viewing(staff_api: Callable[..., Client]) -> None:
    assert Api(client=staff_api("change_endpoint")).get("/webhooks").status_code == 200


def test_canceling_erasure_requires_change_job(staff_api: Callable[..., Client]) -> None:
    """Otherwise, a user who manages endpoints could stop a legally required erasure."""
    job = erase(rows.OPERATOR, tenant_id="a")
    path, page = f"/jobs/{job.public_id}/cancel", reverse("admin:webhooks_app_job_changelist")
    chosen = {"action": "cancel_selected", "_selected_action": [job.pk]}
    editor = staff_api("change_endpoint", "view_job")
    rejected = Api(client=editor).post(path)
    assert (rejected.status_code, rejected.json()["details"]["required"]) == (
        403,
        ["webhooks_app.change_job"],
    )
    assert "webhooks_app.change_job" in editor.post(page, chosen, follow=True).content.decode()
    with pytest.raises(PermissionDenied):
        cancel_job(Actor("other", "1", "platform", permissions=frozenset(PERMISSIONS)), job)
    job.refresh_from_db()
    assert job.state == "queued"
    assert Api(client=staff_api("change_endpoint", "change_job")).post(path).json()["state"] == "cancelled"


def test_the_admin_and_the_api_agree_about_an_editor(staff_api: Callable[..., Client]) -> None:
    editor = staff_api(
        "view_endpoint", "change_endpoint", "add_endpoint", "view_delivery", "view_event", "view_job"
    )
    endpoint = rows.endpoint("a")
    page = reverse("admin:webhooks_app_endpoint_delete", args=[endpoint.pk])
    audit = reverse("admin:webhooks_app_auditentry_changelist")
    assert [editor.get(page).status_code, editor.get(audit).status_code] == [403, 403]
    responses = Api(client=editor).delete(f"/webhooks/{endpoint.public_id}"), Api(client=editor).get("/audit")
    assert [each.status_code for each in responses] == [403, 403]
    assert Endpoint.objects.filter(deleted_at__isnull=True).count() == 1


def test_events_created_by_staff_are_audited(staff_api: Callable[..., Client]) -> None:
    sent = {"type": "order.paid", "data": {}, "tenant_id": "a", "event_id": "e1"}
    client, path = staff_api("add_event"), reverse("webhooks_app:event-list")
    for _ in range(2):
        assert client.post(path, sent, content_type="application/json").status_code == 202
    audit_entries = AuditEntry.objects.filter(action="events.created").order_by("pk")
    event_id = OutboxEntry.objects.get().event_id
    assert [(each.actor_kind, each.tenant_id, each.details) for each in audit_entries] == [
        ("staff", "a", {"event_ids": [event_id]}),
        ("staff", "a", {"event_ids": []}),
    ]
