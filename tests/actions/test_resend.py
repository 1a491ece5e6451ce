"""A resend makes one immediate attempt outside the retry schedule."""

from datetime import timedelta

import pytest
from django.db import OperationalError
from django.utils import timezone

from tests.support.actions.builders import OPERATOR, leased, make_delivery, make_event, tenant, together
from webhooks_app.actions.deliveries import attempt as resend_module
from webhooks_app.actions.deliveries.attempt import resend
from webhooks_app.actions.endpoints.lifecycle import delete_endpoint, disable, pause
from webhooks_app.core.states import DELIVERED, EXHAUSTED, PENDING, UNDELIVERED_STATES
from webhooks_app.exceptions import ActionError, Conflict, NotFound, PermissionDenied
from webhooks_app.models import (
    Attempt,
    AuditEntry,
    Delivery,
    Endpoint,
    EndpointState,
    Event,
    OutboxEntry,
    Tenant,
)
from webhooks_app.pipeline.sending import manual
from webhooks_app.pipeline.sending.in_flight import InFlight, ResultsNotRecordedError
from webhooks_app.pipeline.sending.manual import ManualResult

pytestmark = pytest.mark.django_db

DAY = timedelta(days=1)
COLUMNS = ("state", "step", "deferrals", "due_at", "started_at", "finished_at", "position", "priority")


def columns(row: Delivery) -> dict:
    return Delivery.objects.values(*COLUMNS).get(pk=row.pk)


def test_success_finishes_a_pending_delivery(endpoint, receiver):
    row = make_delivery(endpoint, attempts=3, step=3, last_error="timeout", due_at=timezone.now() + DAY)
    attempt = resend(tenant(), row)
    assert (attempt.trigger, attempt.status, attempt.number) == ("manual", "succeeded", 4)
    row.refresh_from_db()
    assert (row.state, row.due_at, row.attempts) == (DELIVERED, None, 4)
    assert row.first_delivered_at is not None
    ((headers, body),) = receiver.requests
    assert headers["webhook-id"] == row.event.public_id
    assert headers["webhook-delivery-id"] == attempt.public_id
    assert body == b"{}"


def test_unsubscribed_event_is_not_sent(endpoint, receiver):
    """Otherwise a user could narrow the filters, change the URL and resend an event they may not read."""
    row = make_delivery(endpoint, state=EXHAUSTED)
    Endpoint.objects.update(events=["something.else"], url="https://elsewhere.example/")
    with pytest.raises(Conflict) as caught:
        resend(OPERATOR, row)
    assert caught.value.code == "not_subscribed"
    assert not receiver.requests


def test_a_failure_leaves_the_schedule_as_it_was(endpoint, receiver):
    receiver.status = 500
    row = make_delivery(endpoint, attempts=3, step=3, last_error="timeout", due_at=timezone.now() + DAY)
    before = columns(row)
    attempt = resend(OPERATOR, row)
    assert (attempt.status, attempt.error, attempt.http_status) == ("failed", "status_5xx", 500)
    assert columns(row) == before
    row.refresh_from_db()
    assert (row.attempts, row.lease_token) == (4, None)


@pytest.mark.slow
@pytest.mark.once
@pytest.mark.parametrize("state", sorted(UNDELIVERED_STATES))
def test_finished_delivery_changes_only_on_success(state, endpoint, receiver):
    row = make_delivery(endpoint, state=state, attempts=13, last_error="timeout")
    before = columns(row)
    receiver.status = 503
    assert resend(OPERATOR, row).status == "failed"
    assert columns(row) == before
    receiver.status = 200
    assert resend(OPERATOR, row).status == "succeeded"
    row.refresh_from_db()
    assert (row.state, row.attempts) == (DELIVERED, 15)


def test_resend_works_when_paused_but_not_when_disabled(endpoint, receiver):
    row = make_delivery(endpoint)
    pause(OPERATOR, endpoint)
    assert resend(OPERATOR, row).status == "succeeded"
    disable(OPERATOR, endpoint)
    with pytest.raises(Conflict) as caught:
        resend(OPERATOR, row)
    assert caught.value.code == "webhook_disabled"
    assert len(receiver.requests) == 1


@pytest.mark.parametrize(("status", "control", "reason"), [(410, "", "gone"), (503, "disable", "consumer")])
def test_receiver_that_unsubscribes_is_disabled(status, control, reason, endpoint, receiver):
    receiver.status = status
    receiver.headers = {"webhook-delivery": control} if control else {}
    resend(OPERATOR, make_delivery(endpoint, state=EXHAUSTED, attempts=13))
    endpoint.state.refresh_from_db()
    assert (endpoint.state.enabled, endpoint.state.disabled_reason) == (False, reason)


def test_a_suspended_tenant_gets_nothing_and_its_delivery_stays(endpoint, receiver):
    row = make_delivery(endpoint)
    Tenant.objects.create(id="acme", suspended_at=timezone.now())
    before = columns(row)
    with pytest.raises(Conflict) as caught:
        resend(OPERATOR, row)
    assert (caught.value.code, receiver.requests) == ("tenant_suspended", [])
    assert columns(row) == before
    Tenant.objects.update(suspended_at=None)
    assert resend(OPERATOR, row).status == "succeeded"


def test_in_flight_delivery_is_a_conflict(endpoint, receiver):
    row = make_delivery(endpoint, **leased())
    with pytest.raises(Conflict) as caught:
        resend(OPERATOR, row)
    assert caught.value.code == "delivery_in_flight"
    assert not receiver.requests


@pytest.mark.parametrize("values", [{"age": 31 * DAY}, {"expires_at": timezone.now() - DAY}])
def test_event_that_is_too_old_is_not_sent(values, endpoint, receiver):
    row = make_delivery(endpoint, make_event(**values))
    with pytest.raises(Conflict) as caught:
        resend(OPERATOR, row)
    assert caught.value.code == "event_unavailable"
    assert not receiver.requests


def test_erased_event_is_not_sent(endpoint, receiver):
    row = make_delivery(endpoint)
    OutboxEntry.objects.all().delete()
    Event.objects.update(outbox_id=None, outbox_alias=None)
    with pytest.raises(Conflict) as caught:
        resend(OPERATOR, row)
    assert caught.value.code == "event_unavailable"


def test_unreachable_outbox(endpoint, monkeypatch):
    row = make_delivery(endpoint)
    monkeypatch.setattr(resend_module.manual, "send_now", lambda key: ManualResult(None, PENDING))
    with pytest.raises(ActionError) as caught:
        resend(OPERATOR, row)
    assert caught.value.code == "unavailable"


@pytest.mark.parametrize("error", [OperationalError("away"), ResultsNotRecordedError()])
def test_recording_is_retried_after_an_error(error, endpoint, receiver, monkeypatch):
    """Otherwise the delivery would be sent again and this request would go unrecorded."""
    row = make_delivery(endpoint, due_at=timezone.now() + DAY)
    real, tries = InFlight.record, []

    def record(batch, *args):
        tries.append(len(receiver.requests))
        if len(tries) < 3:
            raise error
        return real(batch, *args)

    monkeypatch.setattr(InFlight, "record", record)
    monkeypatch.setattr(manual, "RECORD_RETRY_SECONDS", 0.001)
    attempt = resend(OPERATOR, row)
    row.refresh_from_db()
    assert (tries, attempt.status, row.state) == ([1, 1, 1], "succeeded", DELIVERED)


def test_recording_is_retried_only_until_the_lease_expires(endpoint, receiver, monkeypatch):
    def record(batch, *args):
        batch.lease.monotonic_start -= 60
        raise OperationalError("away")

    monkeypatch.setattr(InFlight, "record", record)
    with pytest.raises(OperationalError):
        resend(OPERATOR, make_delivery(endpoint, due_at=timezone.now() + DAY))


def test_permissions_and_audit_entry(endpoint):
    row = make_delivery(endpoint)
    with pytest.raises(NotFound) as caught:
        resend(tenant("other"), row)
    assert caught.value.code == "delivery_not_found"
    with pytest.raises(PermissionDenied):
        resend(tenant(permissions=frozenset({"webhooks:read"})), row)
    attempt = resend(tenant(), row)
    entry = AuditEntry.objects.latest("id")
    assert (entry.action, entry.target_id, entry.actor_id) == ("delivery.resent", endpoint.public_id, "key_1")
    expected = {"delivery": row.public_id, "attempt": attempt.public_id, "status": "succeeded", "error": ""}
    assert entry.details == expected
    delete_endpoint(OPERATOR, endpoint)
    with pytest.raises(NotFound):
        resend(OPERATOR, row)


@pytest.mark.pg
@pytest.mark.django_db(transaction=True)
def test_only_one_concurrent_resend_runs(endpoint, receiver):
    row = make_delivery(endpoint)
    results = together(*[lambda: resend(OPERATOR, row)] * 4)
    attempts = [each for each in results if isinstance(each, Attempt)]
    conflicts = [each.code for each in results if isinstance(each, Conflict)]
    assert len(attempts) == len(receiver.requests) >= 1
    assert len(attempts) + conflicts.count("delivery_in_flight") == 4
    numbers = list(Attempt.objects.order_by("number").values_list("number", flat=True))
    assert numbers == list(range(1, len(attempts) + 1))


def test_failure_does_not_reopen_a_delivered_delivery(endpoint, receiver):
    receiver.status = 500
    long_ago = timezone.now() - 3 * DAY
    times = {"finished_at": long_ago, "first_delivered_at": long_ago}
    row = make_delivery(endpoint, state=DELIVERED, attempts=1, **times)
    reported = EndpointState.objects.values("delivered", "retried", "last_success_at")
    before, state = columns(row), reported.get()
    assert resend(OPERATOR, row).status == "failed"
    assert columns(row) == before
    assert reported.all().get() == state


@pytest.mark.parametrize("state", [PENDING, EXHAUSTED])
def test_unsent_request_changes_nothing(state, endpoint, receiver, monkeypatch):
    due_at = timezone.now() + DAY if state == PENDING else None
    row = make_delivery(endpoint, state=state, due_at=due_at)
    Endpoint.objects.update(rate_limit={"per_second": 1, "burst": 5})
    EndpointState.objects.update(tokens=2, tokens_at=timezone.now())
    before = columns(row)

    def fail(*_: object) -> None:
        raise OperationalError("away")

    monkeypatch.setattr("webhooks_app.pipeline.sending.in_flight.load_payloads", fail)
    with pytest.raises(OperationalError):
        resend(OPERATOR, row)
    row.refresh_from_db()
    assert (columns(row), row.lease_token) == (before, None)
    assert EndpointState.objects.get().tokens == 2
