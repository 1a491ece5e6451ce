"""Delivering, pruning and erasing the events of a MySQL outbox."""

from collections import Counter
from datetime import timedelta
from io import StringIO

import pytest
from django.core.management import call_command
from django.db import transaction
from django.utils import timezone

from tests.support.actions.builders import OPERATOR
from tests.support.pipeline.driving import run_pipeline
from tests.support.pipeline.factories import EndpointFactory, emit_for
from webhooks_app import broadcast, cancel_event, emit, emit_many, remove_tenant, withdraw_events
from webhooks_app.actions.retention.erase import erase
from webhooks_app.actions.retention.erase_outbox import release_entries
from webhooks_app.actions.retention.prune import prune
from webhooks_app.db.mysql import session
from webhooks_app.endpoints import create_endpoint, update
from webhooks_app.management.base import run_job
from webhooks_app.models import Delivery, Endpoint, Event
from webhooks_app.pipeline.fan_out import batch
from webhooks_app.pipeline.scheduling.scheduler_state import clear_backoffs
from webhooks_app.worker import inline

from .shop import SHOP, SIMILAR, atomic, committed, entries, execute, other_transaction, sent

pytestmark = committed


def test_payloads_tenants_and_times_arrive_unchanged(receiver):
    endpoints = [EndpointFactory(tenant_id=name) for name in SIMILAR]
    data = {"text": "grün 😀 \\ ' \" %s", "sequence": None, "long": "x" * 100_000}
    started_at = timezone.now()
    occurred_at = started_at.replace(microsecond=0) - timedelta(hours=2)
    expires_at = started_at + timedelta(minutes=30)
    for name in SIMILAR:
        emit_for(
            name, 2, using=SHOP, data=data, subject="é😀", occurred_at=occurred_at, expires_at=expires_at
        )
    run_pipeline()
    for endpoint in endpoints:
        events = sent(receiver, endpoint)
        assert sorted(event["sequence"] for event in events) == [1, 2]
        assert [event["data"] for event in events] == [data, data]
    for rows in (entries, Event.objects):
        times = {"occurred_at": occurred_at, "expires_at": expires_at}
        assert rows.filter(recorded_at__range=(started_at, timezone.now()), **times).count() == 12
    assert entries.filter(dispatched_at__range=(started_at, timezone.now())).count() == 12


def test_seq_increases_within_a_subject_that_several_sequences_share(receiver):
    endpoint = EndpointFactory()
    update(endpoint, format="cloudevents")
    order = {"owner": ("order", "é")}
    for options in (order, order, {"subject": "order/é"}, order):
        emit_for(endpoint, using=SHOP, **options)
        run_pipeline()
    assert [event["seq"] for event in sent(receiver, endpoint)] == ["1", "2", "3", "4"]


def test_withdrawal_does_not_wait_for_an_emitting_transaction(receiver):
    endpoint = EndpointFactory()
    since = timezone.now()
    with atomic():
        for event_type in ("card.deleted", "Card.deleted"):
            emit(event_type, {}, tenant=endpoint.tenant_id, using=SHOP)
    with other_transaction() as call:
        call(emit, "card.deleted", {}, tenant="other", using=SHOP)
        assert withdraw_events("card.*", since=since).job.done == 1
    run_pipeline()
    assert [event["type"] for event in sent(receiver, endpoint)] == ["Card.deleted"]


def test_new_owners_start_above_the_floor_after_a_restore():
    def emit_for_order(order_id):
        with atomic():
            return emit("order.paid", {}, tenant="acme", owner=("order", order_id), using=SHOP).sequence

    emit_for_order("old")
    call_command("webhooks_advance_sequences", by=10, stdout=StringIO())
    assert [emit_for_order(name) for name in ("old", "new", "new")] == [12, 11, 12]


def test_payload_filter_reads_the_body(receiver):
    endpoint = EndpointFactory(filter={"data": {"n": 1}})
    emit_for(endpoint, 3, using=SHOP)
    run_pipeline()
    assert [event["data"] for event in sent(receiver, endpoint)] == [{"n": 1}]


def test_backlog_is_shared_fairly_among_tenants():
    counts = {None: 3, "a": 1200, "b": 70, "c": 49, "d": 600, **{f"small-{n}": 1 + n % 2 for n in range(90)}}
    with atomic():
        emit_many({"type": "a.b", "data": {}, "tenant": tenant} for tenant in Counter(counts).elements())
    batch.fan_out_batch("default", SHOP)
    first_batch = Counter(Event.objects.values_list("tenant_id", flat=True))
    assert abs(first_batch["a"] - first_batch["d"]) <= 1
    assert all(first_batch[tenant] == count for tenant, count in counts.items() if count < 4)
    inline.fan_out()
    assert Counter(Event.objects.values_list("tenant_id", flat=True)) == counts


def test_new_endpoint_receives_the_events_that_commit_after_it(receiver, configure):
    configure(STATIC_HOSTS={"shop.example.com": ["93.184.216.34"]})
    with other_transaction() as call:
        call(emit, "a.b", "open", tenant="acme")
        emit_for("acme", 2, using=SHOP, data="before")
        with atomic():
            emit("a.b", "same transaction", tenant="acme")
            create_endpoint("https://shop.example.com/hook", ["*"], "acme")
    emit_for("acme", using=SHOP, data="after")
    run_pipeline()
    received = sorted(event["data"] for event in sent(receiver, Endpoint.objects.get()))
    assert received == ["after", "open", "same transaction"]


def test_crash_before_the_outbox_is_updated_creates_no_duplicates(receiver, monkeypatch):
    endpoint = EndpointFactory()
    emit_for(endpoint, 3, using=SHOP, subject="order")

    def crash(*args):
        raise SystemExit

    with monkeypatch.context() as patch, pytest.raises(SystemExit):  # noqa: PT012
        patch.setattr(batch, "mark_dispatched", crash)
        inline.fan_out()
    assert (Delivery.objects.count(), entries.filter(dispatched_at=None).count()) == (3, 3)
    run_pipeline()
    assert sorted(event["sequence"] for event in sent(receiver, endpoint)) == [1, 2, 3]
    assert not entries.filter(dispatched_at=None).exists()


def test_id_from_another_outbox_is_renamed_or_quarantined(receiver):
    acme = EndpointFactory()
    globex = EndpointFactory()
    for event_id in ("renamed", "duplicate"):
        emit_for(acme, using="default", event_id=event_id)
    run_pipeline()
    emit_for(globex, using=SHOP, event_id="renamed")
    emit_for(acme, using=SHOP, event_id="duplicate")
    run_pipeline()
    assert sorted(receiver.ids(acme)) == ["duplicate", "renamed"]
    assert receiver.ids(globex) == [event["id"] for event in sent(receiver, globex)] != ["renamed"]
    assert len(receiver.ids(globex)) == 1
    assert entries.get(set_aside_at__isnull=False).event_id == "duplicate"


def test_entry_is_quarantined_after_three_failures_and_can_be_released(receiver, monkeypatch):
    endpoint = EndpointFactory()
    emit_for(endpoint, using=SHOP, event_id="poison")
    from_entry = batch.Item.from_entry

    def fail(entry, *args):
        if entry.event_id == "poison":
            raise ValueError
        return from_entry(entry, *args)

    with monkeypatch.context() as patch:
        patch.setattr(batch.Item, "from_entry", fail)
        for failures in (1, 2, 3):
            batch.fan_out_batch("default", SHOP)
            clear_backoffs()
            assert entries.filter(failures=failures, set_aside_at__isnull=failures < 3).exists()
    assert release_entries(OPERATOR, outbox_alias=SHOP, ids=[entries.get().pk]) == 1
    run_pipeline()
    assert receiver.ids(endpoint) == ["poison"]


@pytest.mark.parametrize(
    ("argument", "criterion", "values"),
    [
        ("tenant", "tenant_id", SIMILAR),
        ("identity", "identity_id", SIMILAR),
        ("subject", "subject", SIMILAR),
        ("channels", "channel", [["acme"], ["ACME"]]),
    ],
)
def test_erasure_removes_only_exact_matches(argument, criterion, values):
    def emit_all():
        with atomic():
            return [emit("a.b", {}, **{"tenant": "t", argument: value}).id for value in values]

    dispatched = emit_all()
    inline.fan_out()
    pending = emit_all()
    run_job(erase(OPERATOR, **{"tenant_id": "t", criterion: "acme"}))
    assert set(entries.values_list("event_id", flat=True)) == {*dispatched[1:], *pending[1:]}


@pytest.mark.parametrize("removed", ["ACME", "acme "])
def test_removing_a_tenant_leaves_similar_tenants_alone(receiver, removed):
    endpoints = {tenant_id: EndpointFactory(tenant_id=tenant_id) for tenant_id in SIMILAR}
    for endpoint in endpoints.values():
        emit_for(endpoint, using=SHOP)
    inline.fan_out()
    for endpoint in endpoints.values():
        emit_for(endpoint, using=SHOP)
    removal = remove_tenant(removed)
    assert (removal.endpoints, removal.payloads, run_job(removal.job).done) == (1, 2, 2)
    run_pipeline()
    kept = Counter({tenant_id: 2 for tenant_id in SIMILAR if tenant_id != removed})
    assert Counter(entries.values_list("tenant_id", flat=True)) == kept
    assert Counter({name: len(receiver.to(endpoint)) for name, endpoint in endpoints.items()}) == kept


def test_open_transaction_blocks_neither_fan_out_nor_pruning_nor_erasure(receiver):
    endpoint = EndpointFactory(tenant_id="acme")
    now = timezone.now()
    with other_transaction() as call:
        call(emit, "a.b", "late", tenant="acme", owner=("order", 1))
        emit_for("acme", 40, using=SHOP, subject="order", occurred_at=now - timedelta(days=2))
        emit_for("erased", 40, using=SHOP)
        (kept,) = emit_for("acme", using=SHOP)
        (quarantined,) = emit_for("acme", using=SHOP, occurred_at=now - timedelta(days=2))
        entries.filter(event_id=quarantined.id).update(set_aside_at=now)
        run_pipeline()
        assert len(receiver.requests) == 41
        run_job(erase(OPERATOR, tenant_id="erased"))
        assert prune(now=now + timedelta(days=29)).outbox == 41
        assert entries.get().event_id == kept.id
    run_pipeline()
    assert sent(receiver, endpoint)[-1]["data"] == "late"


def test_session_settings_of_the_project_are_restored(isolation):
    execute("SET SESSION innodb_lock_wait_timeout = 77, SESSION wait_timeout = 7777")
    emit_for("acme", using=SHOP)
    inline.fan_out()
    assert execute("SELECT @@innodb_lock_wait_timeout, @@wait_timeout") == [(77, 7777)]
    with atomic():
        entries.count()
        with other_transaction() as call:
            call(emit, "a.b", {})
        assert entries.count() == (2 if isolation == "read committed" else 1)


def test_worker_continues_after_the_server_stops_responding(
    server, worker, receiver, until, caplog, monkeypatch
):
    endpoint = EndpointFactory()
    monkeypatch.setitem(session.TIMEOUTS, "read_timeout", 1)
    worker().wake()
    emit_for(endpoint, using=SHOP)
    until(lambda: len(receiver.requests) == 1)
    with server.frozen():
        emit_for(endpoint, using="default")
        until(lambda: len(receiver.requests) == 2 and SHOP in caplog.text)
    emit_for(endpoint, using=SHOP)
    until(lambda: len(receiver.requests) == 3)


def test_delayed_events_wait_and_can_be_canceled(receiver):
    EndpointFactory(tenant_id="a")
    deliver_at = timezone.now() + timedelta(hours=1)
    early, late, kept = emit_for("a", 3, using=SHOP, deliver_at=deliver_at)
    assert cancel_event(early.id, tenant="a")
    run_pipeline()
    with atomic():
        assert cancel_event(late.id, tenant="a")
    run_pipeline()
    assert set(Delivery.objects.values_list("event__public_id", "last_error", "due_at")) == {
        (late.id, "event_cancelled", None),
        (kept.id, "", deliver_at),
    }
    assert (receiver.ids(), entries.filter(dispatched_at=None).count()) == ([], 0)
    assert (
        Event.objects.filter(cancelled_at__range=(deliver_at - timedelta(hours=1), timezone.now())).count()
        == 2
    )


def test_broadcast_commits_with_the_transaction(receiver):
    endpoints = [EndpointFactory(tenant_id=name) for name in SIMILAR]
    data = {"text": "grün 😀 \\ ' \" %s", "sequence": None}
    with atomic():
        broadcast("terms.drafted", {})
        transaction.set_rollback(True, using=SHOP)
    with atomic():
        broadcast("terms.erased", {}, channels=["eu"])
    erase(OPERATOR, channel="eu", all_tenants=True)
    created = []
    for _ in range(2):
        with atomic():
            created += [broadcast("terms.updated", data, event_id="terms").created for _ in range(2)]
        inline.fan_out()
        inline.run_jobs()
        run_pipeline()
    assert (created, entries.count()) == ([True, False, False, False], 0)
    for endpoint in endpoints:
        assert [(event["type"], event["data"]) for event in sent(receiver, endpoint)] == [
            ("terms.updated", data)
        ]
