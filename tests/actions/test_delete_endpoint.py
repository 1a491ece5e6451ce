"""Deleting an endpoint destroys its secrets, dead-letters its deliveries and keeps its attempts."""

from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta

import pytest
from django.db import transaction
from django.utils import timezone

from tests.support.actions.builders import (
    OPERATOR,
    leased,
    make_attempt,
    make_delivery,
    make_endpoint,
    tenant,
    together,
    wait_for_a_blocked_session,
)
from tests.support.timeouts import TIMEOUT_SECONDS
from webhooks_app.actions.access.visible import get_endpoint
from webhooks_app.actions.deliveries.replay import replay
from webhooks_app.actions.endpoints.lifecycle import delete_endpoint, enable
from webhooks_app.actions.endpoints.secrets import rotate_secret
from webhooks_app.actions.endpoints.update import update_endpoint
from webhooks_app.core.states import DEAD_LETTERED, DELIVERED, PENDING
from webhooks_app.exceptions import NotFound, PermissionDenied
from webhooks_app.models import Attempt, AuditEntry, Delivery, Endpoint, EndpointSecret, EndpointState
from webhooks_app.signals import delivery_ended
from webhooks_app.worker import inline

pytestmark = pytest.mark.django_db


def test_endpoint_and_secrets_are_removed():
    row = make_endpoint(headers=[{"name": "X-Key", "value": "s3cr3t", "secret": True}])
    delete_endpoint(tenant(), row)
    with pytest.raises(NotFound):
        get_endpoint(OPERATOR, row.public_id)
    assert not EndpointSecret.objects.exists()
    kept = Endpoint.objects.get()
    assert kept.deleted_at is not None
    assert kept.headers == []
    assert kept.state.generation == 2
    assert AuditEntry.objects.latest("id").action == "webhook.deleted"


def test_a_second_delete_finds_nothing():
    row = make_endpoint()
    delete_endpoint(tenant(), row)
    with pytest.raises(NotFound):
        delete_endpoint(tenant(), row)


def test_all_pending_deliveries_are_dead_lettered():
    row = make_endpoint()
    due = make_delivery(row)
    later = make_delivery(row, due_at=timezone.now() + timedelta(hours=9), attempts=3)
    expired = make_delivery(row, **leased(timezone.now() - timedelta(seconds=1)))
    delete_endpoint(tenant(), row)
    for each in (due, later, expired):
        each.refresh_from_db()
        assert (each.state, each.last_error) == (DEAD_LETTERED, "endpoint_deleted")
        assert each.finished_at is not None
        assert (each.due_at, each.lease_token, each.lease_until) == (None, None, None)


def test_in_flight_and_finished_deliveries_are_unchanged():
    row = make_endpoint()
    sending = make_delivery(row, **leased())
    delivered = make_delivery(row, state=DELIVERED)
    make_attempt(delivered)
    other = make_delivery(make_endpoint())
    delete_endpoint(tenant(), row)
    assert Delivery.objects.get(pk=sending.pk).state == PENDING
    assert Delivery.objects.get(pk=sending.pk).lease_token == sending.lease_token
    assert Delivery.objects.get(pk=delivered.pk).state == DELIVERED
    assert Delivery.objects.get(pk=other.pk).state == PENDING
    assert Attempt.objects.exists()


def test_deliveries_finish_in_batches_with_one_signal_each(
    monkeypatch, caplog, django_capture_on_commit_callbacks
):
    monkeypatch.setattr("webhooks_app.actions.deliveries.cancel.BATCH_SIZE", 2)
    received = []

    def on_signal(**values):
        received.append(values)

    row = make_endpoint()
    events = {make_delivery(row, attempts=2).event.public_id for _ in range(5)}
    EndpointState.objects.update(due_at=timezone.now() - timedelta(days=1))
    delivery_ended.connect(on_signal)
    try:
        with django_capture_on_commit_callbacks(execute=True):
            delete_endpoint(tenant(), row)
            assert Delivery.objects.filter(state=PENDING).count() == 3, "nobody waits for more than a batch"
            inline.run()
    finally:
        delivery_ended.disconnect(on_signal)
    assert {each["event_id"] for each in received} == events
    assert len(received) == 5
    assert {(each["state"], each["error"], each["attempts"]) for each in received} == {
        ("dead_lettered", "endpoint_deleted", 2)
    }
    assert sum("endpoint_deleted" in record.message for record in caplog.records) == 5


def test_large_backlog_is_not_logged_per_delivery(caplog, django_capture_on_commit_callbacks):
    row = make_endpoint()
    for _ in range(14):
        make_delivery(row)
    with django_capture_on_commit_callbacks(execute=True):
        delete_endpoint(tenant(), row)
    lines = [each for each in caplog.messages if row.public_id in each]
    assert len(lines) == 11
    assert lines[-1].startswith("4 more deliveries")


def test_out_of_scope_endpoints_are_not_found():
    with pytest.raises(NotFound):
        delete_endpoint(tenant("other"), make_endpoint())


def test_permission_is_required():
    with pytest.raises(PermissionDenied):
        delete_endpoint(tenant(permissions=frozenset({"webhooks:read"})), make_endpoint())


LATE = {
    "update": lambda row: update_endpoint(tenant(), row, {"description": "late"}),
    "enable": lambda row: enable(tenant(), row),
    "rotate": lambda row: rotate_secret(tenant(), row),
    "replay": lambda row: replay(tenant(), row, event_ids=["evt_1"]),
    "delete": lambda row: delete_endpoint(tenant(), row),
}


@pytest.mark.slow
@pytest.mark.pg
@pytest.mark.django_db(transaction=True)
@pytest.mark.parametrize("verb", sorted(LATE))
def test_action_waiting_for_a_delete_raises_not_found(verb):
    row = make_endpoint()
    with ThreadPoolExecutor(1) as pool:
        with transaction.atomic():
            delete_endpoint(tenant(), row)
            late = pool.submit(together, lambda: LATE[verb](row))
            wait_for_a_blocked_session()
        (result,) = late.result(TIMEOUT_SECONDS)
    assert isinstance(result, NotFound)
    assert Endpoint.objects.get().description == ""
    assert not EndpointSecret.objects.exists()
