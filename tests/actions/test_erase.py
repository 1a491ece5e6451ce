"""Erasure removes every payload and keeps the delivery history."""

from datetime import timedelta

import pytest
from django.db import transaction
from django.utils import timezone

from tests.support.actions.builders import (
    ALL,
    OPERATOR,
    leased,
    make_attempt,
    make_delivery,
    make_endpoint,
    tenant,
)
from tests.support.actions.erasing import CANARY, canaries, copy_of, gone_on, personal
from tests.support.actions.jobs import counts, finished, one_batch
from webhooks_app.actions.access.actor import Actor
from webhooks_app.actions.access.visible import get_job, visible_jobs
from webhooks_app.actions.deliveries.replay import replay
from webhooks_app.actions.endpoints.lifecycle import delete_endpoint
from webhooks_app.actions.jobs.job import cancel_job
from webhooks_app.actions.retention import erase_steps
from webhooks_app.actions.retention.erase import erase
from webhooks_app.core.states import CANCELLED, DELIVERED, EXHAUSTED, PENDING
from webhooks_app.events import emit
from webhooks_app.exceptions import InvalidRequest, PermissionDenied
from webhooks_app.models import Attempt, AuditEntry, Delivery, EndpointState, Event, Job, OutboxEntry
from webhooks_app.pipeline.events.payloads import read_payloads
from webhooks_app.signals import delivery_ended
from webhooks_app.worker.jobs import run_jobs

pytestmark = pytest.mark.django_db

DAY = timedelta(days=1)


def test_payloads_are_removed_from_every_table():
    row, event = make_endpoint(), personal(identity_id="ann")
    delivered = make_delivery(row, event, state=DELIVERED)
    attempt = make_attempt(delivered)
    Attempt.objects.filter(pk=attempt.pk).update(reply_body=CANARY, reply_headers=[["X-Echo", "ann"]])
    copy_of(event)
    OutboxEntry.objects.create(
        event_id="waiting",
        type="a",
        tenant_id="acme",
        identity_id="ann",
        environment="live",
        body=CANARY,
        occurred_at=timezone.now(),
        set_aside_at=timezone.now(),
    )
    other = personal(identity_id="bob")
    assert canaries() == 5
    assert counts(finished(erase(OPERATOR, identity_id="ann", all_tenants=True))) == ("succeeded", 3, 3, 0)
    assert canaries() == 1
    assert OutboxEntry.objects.get().pk == other.outbox_id
    attempt.refresh_from_db()
    assert (bytes(attempt.reply_body), attempt.reply_headers) == (b"", [])
    assert read_payloads("default", [event.pk], with_cancelled=True)[event.pk].body is None
    delivered.refresh_from_db()
    assert delivered.state == DELIVERED


def test_pending_deliveries_finish_and_in_flight_requests_are_awaited():
    row, event = make_endpoint(), personal(subject="order/1")
    other = make_endpoint()
    waiting = make_delivery(row, event, attempts=2, last_error="timeout")
    sending = make_delivery(other, event, **leased())
    dead = make_delivery(make_endpoint(), event, state=EXHAUSTED, last_error="timeout")
    received = []

    def listen(**values):
        received.append((values["event_id"], values["state"], values["error"]))

    delivery_ended.connect(listen)
    job = erase(OPERATOR, subject="order/1", all_tenants=True)
    try:
        finished(job)
    finally:
        delivery_ended.disconnect(listen)
    waiting.refresh_from_db(), sending.refresh_from_db(), dead.refresh_from_db()
    assert (waiting.state, waiting.last_error, waiting.due_at) == (CANCELLED, "event_erased", None)
    assert waiting.finished_at is not None
    assert (sending.state, dead.state, dead.last_error) == (PENDING, CANCELLED, "event_erased")
    assert (job.state, job.params["busy"]) == ("running", [sending.pk])
    assert received == []
    assert EndpointState.objects.get(pk=row.pk).dead_lettered == 0
    Delivery.objects.filter(pk=sending.pk).update(lease_until=timezone.now() - DAY)
    assert counts(gone_on(job)) == ("succeeded", 1, 1, 0)
    sending.refresh_from_db()
    assert (sending.state, sending.lease_token) == (CANCELLED, None)


def test_all_labels_must_match():
    wanted = personal(tenant_id="acme", identity_id="ann")
    personal(tenant_id="other", identity_id="ann"), personal(tenant_id="acme", identity_id="bob")
    finished(erase(OPERATOR, tenant_id="acme", identity_id="ann"))
    assert canaries() == 2
    wanted.refresh_from_db()
    assert (wanted.outbox_id, wanted.outbox_alias, wanted.type) == (None, None, "order.paid")
    finished(erase(OPERATOR, tenant_id="other"))
    assert canaries() == 1


def test_erasure_is_idempotent():
    make_delivery(make_endpoint(), personal(identity_id="ann"))
    assert counts(finished(erase(OPERATOR, identity_id="ann", all_tenants=True))) == ("succeeded", 1, 1, 0)
    before = list(Delivery.objects.values())
    assert counts(finished(erase(OPERATOR, identity_id="ann", all_tenants=True))) == ("succeeded", 0, 0, 0)
    assert list(Delivery.objects.values()) == before


def test_job_recovers_from_a_crash_between_databases(monkeypatch):
    monkeypatch.setattr(erase_steps, "EVENT_BATCH_SIZE", 2)
    events = [personal(identity_id="ann") for _ in range(5)]
    for event in events:
        make_delivery(make_endpoint(), event)
    job = erase(OPERATOR, identity_id="ann", all_tenants=True)
    one_batch(job)

    def die(*_, **__):
        raise SystemExit

    with monkeypatch.context() as patch:
        patch.setattr(erase_steps, "erase_events", die)
        with pytest.raises(SystemExit):
            run_jobs()
    Job.objects.update(claimed_until=timezone.now() - DAY)
    assert counts(finished(job)) == ("succeeded", 5, 5, 0)
    assert canaries() == 0
    assert set(Delivery.objects.values_list("state", flat=True)) == {CANCELLED}


def test_an_event_for_very_many_endpoints_has_a_batch_of_its_own(monkeypatch):
    monkeypatch.setattr(erase_steps, "DELIVERY_BATCH_SIZE", 2)
    for number in (1, 3, 1):
        event = personal(identity_id="ann")
        for _ in range(number):
            make_delivery(make_endpoint(), event)
    job = erase(OPERATOR, identity_id="ann", all_tenants=True)
    assert [one_batch(job).done for _ in range(2)] == [1, 2]
    assert counts(finished(job)) == ("succeeded", 3, 3, 0)


def test_deliveries_of_deleted_endpoints_do_not_block_erasure():
    row = make_endpoint()
    make_delivery(row, personal(identity_id="ann"), **leased())
    delete_endpoint(OPERATOR, row)
    Delivery.objects.update(lease_until=timezone.now() - DAY)
    assert counts(finished(erase(OPERATOR, identity_id="ann", all_tenants=True))) == ("succeeded", 1, 1, 0)
    assert Delivery.objects.get().state == CANCELLED


def test_finished_job_clears_its_criteria():
    personal(identity_id="ann-canary")
    job = erase(OPERATOR, identity_id="ann-canary", all_tenants=True)
    assert finished(job).params == {}
    assert (job.tenant_id, job.partner_id) == (None, None)
    entry = AuditEntry.objects.latest("id")
    assert (entry.action, entry.target_id) == ("payloads.erasure_begun", job.public_id)
    assert entry.details == {"job": job.public_id, "total": 1, "labels": ["identity_id"]}
    assert "canary" not in str(list(AuditEntry.objects.values()))


def test_the_audit_names_the_tenant_and_the_kinds_of_the_labels():
    erase(OPERATOR, tenant_id="acme", subject="canary")
    entry = AuditEntry.objects.latest("id")
    assert (entry.target_type, entry.target_id, entry.tenant_id) == ("tenant", "acme", "acme")
    assert entry.details["labels"] == ["subject", "tenant_id"]
    assert "canary" not in str(entry.details)


def test_platform_keys_can_view_but_not_cancel_the_job():
    job = erase(OPERATOR, tenant_id="acme")
    key = Actor("key", "key_3", "platform", environment="live", permissions=ALL)
    assert get_job(key, job.public_id) == job
    assert list(visible_jobs(key)) == [job]
    assert not visible_jobs(tenant(environment="live")).exists()
    with pytest.raises(PermissionDenied):
        cancel_job(key, job)
    cancelled = cancel_job(OPERATOR, job)
    assert (cancelled.state, cancelled.params) == ("cancelled", {})


def test_failed_job_clears_its_criteria(monkeypatch):
    personal(identity_id="ann-canary")
    job = erase(OPERATOR, identity_id="ann-canary", all_tenants=True)

    def fail(*_: object) -> None:
        raise ValueError("a slip")

    monkeypatch.setattr(erase_steps.EraseSteps, "find_batch", fail)
    assert (finished(job).state, finished(job).params) == ("failed", {})


def test_replay_skips_erased_events():
    row, event = make_endpoint(), personal(identity_id="ann")
    make_delivery(row, event, state=DELIVERED)
    assert replay(OPERATOR, row, event_ids=[event.public_id]).queued == 1
    finished(erase(OPERATOR, identity_id="ann", all_tenants=True))
    assert replay(OPERATOR, row, event_ids=[event.public_id]).queued == 0


def test_responses_are_erased_when_the_payload_is_already_gone():
    event = personal(identity_id="ann")
    attempt = make_attempt(make_delivery(make_endpoint(), event, state=DELIVERED))
    Attempt.objects.filter(pk=attempt.pk).update(reply_body=CANARY)
    OutboxEntry.objects.all().delete()
    Event.objects.update(outbox_alias=None, outbox_id=None)
    assert counts(finished(erase(OPERATOR, identity_id="ann", all_tenants=True))) == ("succeeded", 0, 0, 0)
    assert canaries() == 0


@pytest.mark.parametrize(
    ("values", "path"),
    [
        ({}, "tenant_id"),
        ({"tenant_id": ""}, "tenant_id"),
        ({"identity_id": 7}, "identity_id"),
        ({"subject": "x" * 257}, "subject"),
        ({"subject": "a\x00b"}, "subject"),
    ],
)
def test_invalid_requests_are_rejected(values, path):
    with pytest.raises(InvalidRequest) as caught:
        erase(OPERATOR, **values)
    assert [each for each, _ in caught.value.errors] == [path]


def test_only_the_operator_erases():
    with pytest.raises(PermissionDenied):
        erase(tenant(), tenant_id="acme")


@pytest.mark.django_db(transaction=True)
def test_event_erased_before_fan_out_is_never_sent():
    make_endpoint()
    with transaction.atomic():
        emit("order.paid", {"a": 1}, tenant="acme", identity="ann")
    finished(erase(OPERATOR, identity_id="ann", all_tenants=True))
    assert not OutboxEntry.objects.exists()
