"""Rejected records are kept whole, and become events when their subscription is corrected."""

import json
from datetime import timedelta

import pytest
from django.db import DataError
from django.urls import reverse

from tests.support.brokers.reading import OPERATOR, STRUCTURED, event, let_claims_lapse, written
from tests.support.pipeline.fixtures import clock
from webhooks_app import Actor, remove_tenant
from webhooks_app.actions.retention import erase as erasure
from webhooks_app.actions.retention import erase_steps
from webhooks_app.actions.retention.prune import prune
from webhooks_app.db.transactions import db_now
from webhooks_app.events import record_drafts
from webhooks_app.models import OutboxEntry, RateBucket, RefusedRecord, Tenant, TopicSubscription
from webhooks_app.ops.doctor.flow import check_rejected_records
from webhooks_app.topics import reading
from webhooks_app.topics.base import Record, TopicError
from webhooks_app.topics.claims import claim_subscription
from webhooks_app.topics.redis_streams import RedisStreams
from webhooks_app.topics.store import store_records
from webhooks_app.topics.subscriptions import create_subscription, resume, update_subscription
from webhooks_app.worker import inline
from webhooks_app.worker.jobs import run_jobs

__all__ = ["clock"]

pytestmark = pytest.mark.django_db


@pytest.fixture(autouse=True)
def _unreachable_broker(configure, monkeypatch):
    def fail(*arguments):
        raise TopicError("unavailable")

    configure(DEV_RECEIVERS=True, TOPIC_SOURCES=["redis"])
    monkeypatch.setattr(RedisStreams, "open", fail)


def subscribe(**values):
    return create_subscription(OPERATOR, url="redis://localhost/orders", **values)


def receive(records):
    let_claims_lapse()
    store_records(claim_subscription("default"), records)


def run_reader(*, stopping=lambda: False, sleep=lambda seconds: None):
    let_claims_lapse()
    reading.read_topic("default", claim_subscription("default"), stopping=stopping, sleep=sleep)


def correct(subscription, **changes):
    update_subscription(OPERATOR, subscription, changes)
    run_reader()


def plain(number, **data):
    return Record(str(number), json.dumps({"n": number, **data}).encode())


def binary(number, record_id="", body=b"", **attributes):
    required = {"specversion": "1.0", "id": str(number), "source": "/shop", "type": "order.paid"}
    return Record(record_id or str(number), body or plain(number).body, attributes=required | attributes)


def test_every_record_becomes_one_event_in_order():
    subscription = subscribe(tenant_attribute="tenant")
    records = [binary(number, tenantid="acme") for number in range(1_100)]
    records[5] = Record("5", event(5, tenantid="acme", data={"n": 5, "text": "x" * 100_000}), STRUCTURED)
    records[7] = Record("7", b"{", STRUCTURED)
    receive(records)
    receive(records[-3:])  # The worker has crashed before its acknowledgment.
    correct(subscription, tenant_attribute="tenantt")
    assert (written(), RefusedRecord.objects.count()) == ([], 1_100)
    update_subscription(OPERATOR, subscription, {"tenant_attribute": "tenantid"})
    run_reader(stopping=lambda: True)
    assert 0 < len(written()) < 1_099
    run_reader()
    receive(records[-3:])
    correct(subscription, enabled=True)
    assert written() == [number for number in range(1_100) if number != 7]
    assert set(OutboxEntry.objects.values_list("tenant_id", flat=True)) == {"acme"}
    assert [bytes(row.body) for row in RefusedRecord.objects.all()] == [b"{"]


def test_retried_record_equals_one_that_was_read_after_the_correction():
    subscription = subscribe()
    record = Record("\0\ud800" * 200, b"<a>\xff</a>", "application/xml")
    receive([record])
    TopicSubscription.objects.update(event_type="order.paid")
    run_reader()
    assert "application/xml" in OutboxEntry.objects.get().attributes
    receive([record])
    subscription.refresh_from_db()
    assert (subscription.events, subscription.repeats, subscription.refused) == (1, 1, 0)


def test_events_that_share_a_message_id_and_a_body_are_all_kept():
    subscription = subscribe(tenant_attribute="tenant")
    receive([binary(number, "same", b"{}", tenantid="acme") for number in range(3)])
    correct(subscription, tenant_attribute="tenantid")
    assert OutboxEntry.objects.count() == 3


def test_record_that_stays_invalid_gets_the_new_reason_and_keeps_its_age(clock, monkeypatch):
    def emit_unless_bad(drafts, using):
        if {"n": 1} in [draft.data for draft in drafts]:
            raise DataError
        return record_drafts(drafts, using)

    subscription = subscribe()
    receive([plain(number) for number in range(4)])
    rejected_at = RefusedRecord.objects.get(record_id="1", code="no_event_type").refused_at
    clock.advance(days=1)
    with monkeypatch.context() as patch:
        patch.setattr("webhooks_app.topics.store.record_drafts", emit_unless_bad)
        correct(subscription, event_type="order.paid")
    row = RefusedRecord.objects.get()
    assert (row.reason, row.code, row.refused_at) == ("was rejected by the database", "invalid", rejected_at)
    run_reader()
    assert written() == [0, 2, 3]
    clock.advance(seconds=1)
    resume(OPERATOR, subscription)
    run_reader()
    assert written() == [0, 2, 3, 1]


def test_retry_waits_while_the_outbox_is_full(monkeypatch):
    monkeypatch.setattr(reading, "MAX_OUTBOX_BACKLOG", 1)
    monkeypatch.setattr("webhooks_app.topics.rejected.MAX_BATCH_RECORDS", 2)
    subscription = subscribe()
    receive([plain(number) for number in range(4)])
    update_subscription(OPERATOR, subscription, {"event_type": "order.paid"})
    waits = []

    def sleep(seconds):
        waits.append((TopicSubscription.objects.get().error, written()))
        inline.fan_out()

    run_reader(sleep=sleep)
    assert waits == [("outbox_full", [0, 1])]
    assert written() == [0, 1, 2, 3]


@pytest.mark.parametrize("is_finished", [True, False])
@pytest.mark.parametrize(("tenant_id", "expected"), [("acme", [9]), ("birch", [0, 1, 2, 9])])
def test_erased_records_do_not_become_events(tenant_id, expected, is_finished, clock, monkeypatch):
    monkeypatch.setattr(erase_steps, "REJECTED_BATCH_SIZE", 2)
    subscription = subscribe(tenant_id="acme")
    receive([plain(number) for number in range(3)])
    erasure.erase(OPERATOR, tenant_id=tenant_id)
    clock.advance(seconds=1)
    receive([plain(9)])
    if is_finished:
        run_jobs()
    correct(subscription, event_type="order.paid")
    assert written() == expected


@pytest.mark.parametrize("is_finished", [True, False])
@pytest.mark.parametrize(
    ("criteria", "expected"),
    [
        ({"subject": "ann"}, [2, 3]),
        ({"identity_id": "7"}, [2, 3]),
        ({"owners": [["user", "7"], ["order", "8"]]}, [2, 3]),
        ({"tenant_id": "acme"}, [3]),
        ({"tenant_id": "birch", "subject": "ann"}, [0, 1, 2, 3, 4]),
        ({"event_ids": ["evt_1"]}, [0, 1, 2, 3, 4]),
    ],
)
def test_erasure_spares_the_records_of_other_people(criteria, expected, is_finished, monkeypatch):
    subscription = subscribe(tenant_attribute="tenantid")
    ann = {"tenantid": "acme", "subject": "ann", "identityid": "7", "ownerkind": "user", "ownerid": "7"}
    bob = {**ann, "subject": "bob", "identityid": "8", "ownerid": "8"}
    records = [
        binary(0, **ann),
        Record("1", event(1, **ann), STRUCTURED),
        binary(2, **bob),
        Record("3", event(3, **{**bob, "tenantid": "birch"}), STRUCTURED),
        binary(4, tenantid="acme"),
    ]
    with monkeypatch.context() as patch:
        patch.setattr("webhooks_app.topics.store.convert_record", None)
        receive(records)
    erasure.erase(OPERATOR, **criteria, all_tenants="tenant_id" not in criteria)
    if is_finished:
        run_jobs()
        erased = RefusedRecord.objects.filter(envelope=None)
        assert set(erased.values_list("subject", "identity_id", "owner_id")) <= {(None, None, None)}
    correct(subscription, event_type="order.paid")
    assert written() == expected


def test_customer_erases_only_records_that_are_known_to_be_its_own():
    subscribe(tenant_attribute="tenantid")
    receive([binary(0, tenantid="acme", type=""), binary(1)])
    erasure.erase(Actor("key", "1", "tenant", "acme", permissions={"events:erase"}), subject="ann")
    run_jobs()
    assert RefusedRecord.objects.get(envelope=None).tenant_id == "acme"
    assert RefusedRecord.objects.get(envelope__isnull=False).tenant_id is None


def test_labels_that_no_event_could_have_are_unknown():
    subscribe(tenant_attribute="tenantid")
    odd = {"tenantid": ["a"], "subject": "a\x00", "identityid": "x" * 129, "ownerkind": "user"}
    receive([Record("1", event(1, **odd), STRUCTURED), plain(2, subject="Hello")])
    labels = RefusedRecord.objects.values_list(
        "tenant_id", "subject", "identity_id", "owner_kind", "owner_id"
    )
    assert list(labels) == [(None,) * 5] * 2


def test_removing_a_tenant_erases_bodies_and_attributes():
    subscribe(tenant_attribute="tenant")
    receive([binary(1, body=b'"confidential"', subject="confidential")])
    remove_tenant("acme")
    run_jobs()
    assert list(RefusedRecord.objects.filter(body=b"").values_list("envelope", flat=True)) == [None]


@pytest.mark.parametrize(("tenant_id", "days"), [(None, 30), ("acme", 3)])
def test_records_are_pruned_after_the_retention_period(tenant_id, days):
    Tenant.objects.create(pk="acme", retention_days=3)
    subscribe(tenant_id=tenant_id)
    receive([plain(1)])
    for age, count in ((days - 1, 0), (days + 1, 1)):
        assert prune(now=db_now("default") + timedelta(days=age)).refused_records == count


def test_quota_limits_the_kept_records_and_does_not_stop_reading():
    subscription = subscribe()
    receive([plain(0)])
    RateBucket.objects.update(tokens=900_000)
    receive([*(plain(number, text="x" * 200_000) for number in range(1, 8)), binary(8)])
    assert written() == [8]
    assert RefusedRecord.objects.get(code="over_quota").reason.startswith(
        "records that exceeded the storage quota: 3;"
    )
    assert "exceed TENANT_STORAGE_BYTES" in next(check_rejected_records()).fix
    correct(subscription, event_type="order.paid")
    assert written() == [8, 0, 1, 2, 3, 4]


def test_admin_shows_the_attributes(admin_client):
    subscribe(tenant_attribute="tenant")
    receive([binary(1, tenantid="<b>")])
    url = reverse("admin:webhooks_app_refusedrecord_change", args=[RefusedRecord.objects.get().pk])
    page = admin_client.get(url, follow=True).text
    assert "tenantid: &lt;b&gt;" in page
    assert "tried again when you change or resume" in page
