"""Which operations require the permission of a sensitive event type.

Receivers' responses are protected too, because they can echo the event's data.
"""

from collections.abc import Callable
from typing import Any

import pytest
from django.contrib.auth import get_user_model
from django.contrib.auth.models import Permission
from django.db import transaction
from django.test import Client
from django.utils import timezone

from tests.support.api import rows
from tests.support.api.client import Api
from webhooks_app import emit, event_type
from webhooks_app.actions.access.actor import PERMISSIONS
from webhooks_app.models import Delivery, Endpoint, Event
from webhooks_app.pipeline.sending import manual
from webhooks_app.worker.jobs import run_jobs

pytestmark = pytest.mark.django_db

URL = "https://x.hooks.test/in"
OTHER = "https://y.hooks.test/in"
SINCE = "2026-10-01T00:00:00Z"


@pytest.fixture(autouse=True)
def types() -> None:
    event_type("order.paid")
    event_type("message.received", permission="messages:read")
    event_type("message.quarantined", permission="quarantine:review")


@pytest.fixture
def reader(api: Callable[..., Api]) -> Api:
    """A key that can read message events but not quarantine events."""
    return api(permissions=[*PERMISSIONS, "messages:read"])


def denied(api: Api, method: str, path: str, body: Any) -> list[str]:
    before = rows.snapshot()
    response = api.send(method, path, body)
    assert (response.status_code, response.json()["code"]) == (403, "permission_denied")
    assert rows.snapshot() == before
    required: list[str] = response.json()["details"]["required"]
    assert all(name in response.json()["fix"] for name in required)
    return required


def retained_event(kind: str) -> Event:
    """Return a recent event with its body."""
    timestamp = timezone.now()
    return rows.event(type=kind, occurred_at=timestamp, recorded_at=timestamp, body=b"{}")


@pytest.mark.parametrize(
    ("events", "required"),
    [
        (["*"], ["messages:read", "quarantine:review"]),
        (["message.*"], ["messages:read", "quarantine:review"]),
        (["order.paid", "message.received"], ["messages:read"]),
        (["message.quarantined"], ["quarantine:review"]),
    ],
)
def test_create_requires_event_permissions(mine: Api, events: list[str], required: list[str]) -> None:
    assert denied(mine, "POST", "/webhooks", {"url": URL, "events": events}) == required


@pytest.mark.parametrize("events", [[], ["order.paid"], ["order.*", "message_log.*"], ["message"]])
def test_ordinary_types_require_no_permission(mine: Api, events: list[str]) -> None:
    assert mine.post("/webhooks", {"url": URL, "events": events}).status_code == 201


def test_error_lists_only_missing_permissions(reader: Api) -> None:
    assert denied(reader, "POST", "/webhooks", {"url": URL, "events": ["*"]}) == ["quarantine:review"]
    assert reader.post("/webhooks", {"url": URL, "events": ["message.received"]}).status_code == 201


def test_validation_errors_take_precedence(mine: Api) -> None:
    assert mine.post("/webhooks", {"url": "x", "events": ["*"]}).status_code == 400


@pytest.mark.parametrize(
    ("before", "change"),
    [
        (["order.paid"], {"events": ["*"]}),
        (["message.received"], {"url": OTHER}),
        (["order.paid"], {"events": ["message.*"], "url": OTHER}),
        # Pending deliveries would go to the new URL.
        (["message.received"], {"events": ["order.paid"], "url": OTHER}),
        (["message.received"], {"identity_ids": ["ann", "bob"]}),
        (["message.received"], {"identity_ids": None}),
        # On a shared host, a header can select the account.
        (["message.received"], {"headers": [{"name": "X-Api-Key", "value": "mine"}]}),
    ],
)
def test_updates_that_require_event_permission(mine: Api, before: list[str], change: Any) -> None:
    path = f"/webhooks/{rows.endpoint(events=before, identity_ids=['ann']).public_id}"
    assert "messages:read" in denied(mine, "PATCH", path, {**change, "description": "x"})


@pytest.mark.parametrize(
    "change",
    [
        {"events": ["order.paid"]},
        {"events": ["message.received"]},
        {"events": ["message.received", "order.paid"]},
        {"identity_ids": ["ann"], "events": ["message.received"]},
        {"headers": [], "method": "PUT"},
        {"url": URL.replace("/in", "/in")},
        {"description": "x", "enabled": False},
    ],
)
def test_updates_that_require_no_event_permission(mine: Api, change: Any) -> None:
    """Keeping or narrowing a subscription is always allowed."""
    endpoint = rows.endpoint(events=["message.received"], identity_ids=["ann", "bob"])
    assert mine.patch(f"/webhooks/{endpoint.public_id}", change).status_code == 200


def test_url_change_requires_permission_for_pending_events(mine: Api, reader: Api) -> None:
    endpoint = rows.endpoint(events=["order.paid"])
    rows.delivery(endpoint, retained_event("message.received"))
    rows.delivery(endpoint, retained_event("message.quarantined"), state="exhausted")
    path, change = f"/webhooks/{endpoint.public_id}", {"url": OTHER, "retarget_pending": True}
    assert denied(mine, "PATCH", path, change) == ["messages:read"]
    assert reader.patch(path, change).status_code == 200


def test_reading_event_requires_its_permission(mine: Api, reader: Api) -> None:
    message, plain = retained_event("message.received"), retained_event("order.paid")
    Event.objects.update(body=b'{"data":{"n":1}}')
    path = f"/events/{message.public_id}"
    assert denied(mine, "GET", path, None) == ["messages:read"]
    assert reader.get(path).json()["data"] == {"n": 1}
    assert mine.get(f"/events/{plain.public_id}").json()["data"] == {"n": 1}
    assert len(mine.get("/events").json()["data"]) == 2


def test_reading_outbox_event_requires_its_permission(mine: Api, reader: Api) -> None:
    with transaction.atomic():
        ref = emit("message.received", {"n": 1}, tenant="a")
    Event.objects.all().delete()
    assert denied(mine, "GET", f"/events/{ref.id}", None) == ["messages:read"]
    assert reader.get(f"/events/{ref.id}").json()["data"] == {"n": 1}


def test_response_is_shown_only_with_event_permission(mine: Api, reader: Api) -> None:
    endpoint = rows.endpoint()
    shown = {"headers": [{"name": "a", "value": "b"}], "body": "echo"}
    fields = {"reply_headers": [["a", "b"]], "reply_body": b"echo"}
    attempts = {
        kind: rows.attempt(endpoint, event_type=kind, **fields) for kind in ("order.paid", "message.received")
    }
    expected: dict[str, Any] = {"order.paid": shown, "message.received": None}
    for kind, attempt in attempts.items():
        assert mine.get(f"/attempts/{attempt.public_id}").json()["reply"] == expected[kind]
        assert reader.get(f"/attempts/{attempt.public_id}").json()["reply"] == shown
    listed = mine.get(f"/webhooks/{endpoint.public_id}/attempts").json()["data"]
    assert {each["event_type"]: each["reply"] for each in listed} == expected


def test_partner_cannot_see_responses_from_previous_partner(
    api: Callable[..., Api], mine: Api, django_assert_num_queries: Any
) -> None:
    endpoint = rows.endpoint()
    created: dict[str | None, Any] = {}
    for partner_id in ("p", "q", None):
        about = rows.event(partner_id=partner_id)
        job = rows.delivery(endpoint, about, state="delivered")
        created[partner_id] = rows.attempt(endpoint, job, event_id=about.public_id, reply_body=b"echo")
    created["test"] = rows.attempt(endpoint, reply_body=b"echo")
    partner, path = api("partner:p"), f"/webhooks/{endpoint.public_id}/attempts"
    for caller, hidden in ((mine, set()), (api("platform"), set()), (partner, {"q", None})):
        listed = {each["id"]: each["reply"] for each in caller.get(path).json()["data"]}
        for whose, attempt in created.items():
            shown = None if whose in hidden else {"headers": [], "body": "echo"}
            assert caller.get(f"/attempts/{attempt.public_id}").json()["reply"] == shown
            assert listed[attempt.public_id] == shown
    # Queries: the clock, the API key, the endpoint, the scan boundary, the page and, for partners only, the
    # events' owners.
    for caller, statements in ((mine, 5), (partner, 6)):
        with django_assert_num_queries(statements):
            caller.get(path)


def test_queueing_past_events_requires_event_permission(mine: Api, reader: Api) -> None:
    endpoint, plain = rows.endpoint(events=["message.received"]), rows.endpoint(events=["order.paid"])
    rows.event(type="message.received")
    path = f"/webhooks/{endpoint.public_id}"
    for verb, body in (("replay", {"since": SINCE}), ("recover", {"since": SINCE})):
        assert denied(mine, "POST", f"{path}/{verb}", body) == ["messages:read"]
        assert mine.post(f"/webhooks/{plain.public_id}/{verb}", body).status_code == 202
        assert reader.post(f"{path}/{verb}", body).status_code == 202
    there = {"since": SINCE, "to": endpoint.public_id}
    assert denied(mine, "POST", f"/webhooks/{plain.public_id}/replay", there) == ["messages:read"]


def test_resend_requires_event_permission(mine: Api, reader: Api, monkeypatch: pytest.MonkeyPatch) -> None:
    endpoint = rows.endpoint(events=["*"])
    calls: list[int] = []
    monkeypatch.setattr(manual, "send_now", lambda pk: calls.append(pk) or manual.ManualResult(None, ""))
    message = rows.delivery(endpoint, retained_event("message.received"), state="exhausted")
    plain = rows.delivery(endpoint, retained_event("order.paid"), state="exhausted")
    path = f"/deliveries/{message.public_id}/resend"
    assert denied(mine, "POST", path, {}) == ["messages:read"]
    assert calls == []
    reader.post(path, {}), mine.post(f"/deliveries/{plain.public_id}/resend", {})
    assert calls == [message.pk, plain.pk]


def test_bulk_retry_checks_named_type_and_skips_forbidden_ones(mine: Api, reader: Api) -> None:
    all_of_it, plain = rows.endpoint(events=["*"]), rows.endpoint(events=["order.paid"])
    for kind in ("message.received", "message.quarantined", "order.paid"):
        rows.delivery(all_of_it, retained_event(kind), state="exhausted")
    path = "/deliveries/bulk-retry"
    assert denied(mine, "POST", path, {"event_type": "message.received"}) == ["messages:read"]
    assert denied(reader, "POST", path, {"webhook_id": all_of_it.public_id}) == ["quarantine:review"]
    for body in ({"webhook_id": plain.public_id}, {"event_type": "order.sent"}):
        assert mine.post(path, body).json()["total"] == 0
    named = {"webhook_id": all_of_it.public_id, "event_type": "message.received"}
    assert (mine.post(path, {}).json()["total"], reader.post(path, named).json()["total"]) == (1, 1)
    run_jobs()
    pending = Delivery.objects.filter(state="pending").values_list("event__type", flat=True)
    assert sorted(pending) == ["message.received", "order.paid"]


def test_rotation_requires_event_permission(mine: Api, reader: Api) -> None:
    """A caller with the secret could forge these events."""
    path = f"/webhooks/{rows.endpoint(events=['message.received']).public_id}/rotate-secret"
    assert denied(mine, "POST", path, {}) == ["messages:read"]
    assert reader.post(path, {}).status_code == 200


def test_other_actions_require_no_event_permission(mine: Api) -> None:
    path = f"/webhooks/{rows.endpoint(events=['*']).public_id}"
    for verb in ("pause", "resume", "test"):
        assert mine.post(f"{path}/{verb}", {}).status_code == 200
    assert mine.get(path).status_code == 200
    assert mine.delete(path).status_code == 204


def test_operators_need_no_event_permission() -> None:
    user = get_user_model().objects.create_user("ann", is_staff=True)
    user.user_permissions.set(Permission.objects.filter(codename__in=["add_endpoint", "view_event"]))
    client = Client()
    client.force_login(user)
    assert (
        Api(client=client).post("/webhooks", {"url": URL, "events": ["*"], "platform": True}).status_code
        == 201
    )


def test_platform_key_is_not_an_operator(api: Callable[..., Api]) -> None:
    assert denied(api("platform"), "POST", "/webhooks", {"url": URL, "events": ["*"], "platform": True})
    assert not Endpoint.objects.exists()
