"""A test sends one signed request and records the attempt, without affecting the endpoint's health."""

import json
from datetime import timedelta

import pytest
from django.db import connection
from django.utils import timezone
from standardwebhooks import Webhook, WebhookVerificationError

from tests.support.actions.builders import OPERATOR, make_delivery, tenant
from tests.support.actions.receiving import SECRET
from webhooks_app import event_types
from webhooks_app.actions.deliveries import attempt as sending
from webhooks_app.actions.endpoints.lifecycle import delete_endpoint, disable, pause
from webhooks_app.core.states import AttemptResult
from webhooks_app.destinations import https
from webhooks_app.destinations.base import SentRequest
from webhooks_app.exceptions import InvalidRequest, NotFound, PermissionDenied
from webhooks_app.models import (
    Attempt,
    AuditEntry,
    Delivery,
    Endpoint,
    EndpointSecret,
    EndpointState,
    Event,
    OutboxEntry,
)

pytestmark = pytest.mark.django_db


def test_the_receiver_can_verify_it(endpoint, receiver):
    attempt = sending.send_test(tenant(), endpoint)
    (headers, body), *others = receiver.requests
    assert others == []
    assert Webhook(SECRET).verify(body.decode(), headers)["data"] == {"message": "hello"}
    event = json.loads(body)
    assert (event["type"], event["tenant_id"], event["sequence"]) == ("webhook.test", "acme", None)
    assert (event["id"], attempt.event_id) == (headers["webhook-id"], headers["webhook-id"])
    assert headers["webhook-delivery-id"] == attempt.public_id
    assert headers["webhook-attempt"] == "1"


def test_the_attempt_is_stored(endpoint):
    returned = sending.send_test(tenant(), endpoint)
    row = Attempt.objects.get()
    assert row.pk == returned.pk
    assert (row.trigger, row.number, row.status, row.error) == ("test", 1, "succeeded", "")
    assert (row.delivery_id, row.endpoint_id, row.http_status) == (None, endpoint.pk, 200)
    assert bytes(row.reply_body) == b"done"
    assert row.target_ip == "127.0.0.1"
    assert row.signature.startswith("v1,")
    assert len(row.body_sha256) == 32
    assert "S3CRET" not in row.url


def test_long_response_is_truncated(endpoint, monkeypatch):
    result = SentRequest(AttemptResult(error="status_5xx", http_status=500, body=b"x" * 16_384))
    monkeypatch.setattr(https, "send", lambda *_: result)
    assert len(sending.send_test(tenant(), endpoint).reply_body) == 1_024


@pytest.mark.parametrize(("status", "error"), [(500, "status_5xx"), (410, "status_410"), (302, "redirect")])
def test_a_failure_is_stored_and_disables_nothing(endpoint, receiver, status, error):
    receiver.status = status
    row = sending.send_test(tenant(), endpoint)
    assert (row.status, row.error, row.next_attempt_at) == ("failed", error, None)
    assert EndpointState.objects.get().enabled
    assert len(receiver.requests) == 1


@pytest.mark.slow
@pytest.mark.parametrize("status", [200, 500])
@pytest.mark.parametrize("breaker", ["closed", "open", "half_open"])
def test_health_state_is_unchanged(endpoint, receiver, status, breaker):
    receiver.status = status
    waiting = make_delivery(endpoint)
    at = timezone.now() + timedelta(minutes=1)
    EndpointState.objects.update(consecutive_failures=30, window=2, first_failure_at=at, warnings=1)
    EndpointState.objects.update(breaker=breaker, breaker_at=at, probe_at=at, breaker_successes=1)
    before = [list(model.objects.values()) for model in (EndpointState, EndpointSecret, Endpoint, Delivery)]
    for _ in range(10):
        sending.send_test(tenant(), endpoint)
    after = [list(model.objects.values()) for model in (EndpointState, EndpointSecret, Endpoint, Delivery)]
    # The successful test is shown to users.
    assert bool(after[0][0].pop("tested_at")) == (status == 200)
    assert bool(after[0][0].pop("test_failed_at")) == (status != 200)
    assert before[0][0].pop("tested_at") is None
    assert before[0][0].pop("test_failed_at") is None
    assert after == before
    assert (Event.objects.count(), OutboxEntry.objects.count()) == (1, 1)
    assert waiting.attempt_rows.count() == 0


@pytest.mark.parametrize("stop", [disable, pause])
def test_paused_and_disabled_endpoints_can_be_tested(endpoint, stop):
    stop(tenant(), endpoint)
    assert sending.send_test(tenant(), endpoint).status == "succeeded"
    assert EndpointState.objects.get().enabled == (stop is pause)


def test_undecryptable_secret_is_a_failed_attempt(endpoint, receiver):
    EndpointSecret.objects.update(sealed="whs1.broken")
    row = sending.send_test(tenant(), endpoint)
    assert (row.status, row.error) == ("failed", "secret_unavailable")
    assert receiver.requests == []


@pytest.mark.django_db(transaction=True)
def test_no_transaction_is_open_while_the_receiver_is_waited_for(endpoint, monkeypatch):
    seen = []

    def send(config, message):
        seen.append(connection.in_atomic_block)
        return SentRequest(AttemptResult())

    monkeypatch.setattr(https, "send", send)
    sending.send_test(tenant(), endpoint)
    assert seen == [False]


def test_audit_entry_has_no_url_or_secret(endpoint):
    row = sending.send_test(tenant(), endpoint)
    entry = AuditEntry.objects.latest("id")
    assert entry.action == "webhook.tested"
    assert entry.details == {"attempt": row.public_id, "trigger": "test", "status": "succeeded", "error": ""}


def test_verifying_receiver_rejects_a_forged_test(endpoint, receiver):
    sending.send_test(tenant(), endpoint, forged=True)
    ((headers, body),) = receiver.requests
    with pytest.raises(WebhookVerificationError):
        Webhook(SECRET).verify(body.decode(), headers)
    attempt = Attempt.objects.get()
    assert (attempt.trigger, attempt.status, attempt.event_type) == ("forged", "succeeded", "webhook.test")
    assert EndpointState.objects.get().tested_at is None, "taking a forged event proves nothing"


def test_event_type_example_is_sent(endpoint, receiver):
    event_types.event_type(
        "order.paid", example={"total": "12.90", "email": "a@example.com"}, personal=["email"]
    )
    sending.send_test(tenant(), endpoint, event_type="order.paid")
    ((headers, body),) = receiver.requests
    event = Webhook(SECRET).verify(body.decode(), headers)
    assert (event["type"], event["data"]) == ("order.paid", {"total": "12.90"}), "filtered like any other"
    assert headers["webhook-event-type"] == "order.paid"
    with pytest.raises(InvalidRequest, match="event_type: is not a registered"):
        sending.send_test(tenant(), endpoint, event_type="order.lost")
    assert len(receiver.requests) == 1


def test_replay_permission_allows_testing_an_enabled_endpoint(endpoint, receiver):
    helper = tenant(permissions=frozenset({"webhooks:replay"}))
    assert sending.send_test(helper, endpoint).status == "succeeded"
    EndpointState.objects.update(enabled=False, disabled_reason="unverified")
    with pytest.raises(PermissionDenied, match="webhooks:manage"):
        sending.send_test(helper, endpoint)
    assert len(receiver.requests) == 1


def test_out_of_scope_and_deleted_endpoints_are_not_found(endpoint, receiver):
    with pytest.raises(NotFound):
        sending.send_test(tenant("other"), endpoint)
    delete_endpoint(OPERATOR, endpoint)
    with pytest.raises(NotFound):
        sending.send_test(tenant(), endpoint)
    assert receiver.requests == []


def test_without_the_permission_nothing_is_sent(endpoint, receiver):
    with pytest.raises(PermissionDenied):
        sending.send_test(tenant(permissions=frozenset({"webhooks:read"})), endpoint)
    assert receiver.requests == []
