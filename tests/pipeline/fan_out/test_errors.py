"""Fan-out error handling: failing entries, a second database, database outages and crashes."""

import contextlib
from collections.abc import Callable, Iterator
from datetime import timedelta
from typing import Any

import pytest
from django.db import OperationalError, connections
from django.utils import timezone

from tests.support.pipeline.driving import (
    ALIAS,
    attempts_of,
    check_invariants,
    committed_in_both,
    run_pipeline,
    seconds_until_poll,
)
from tests.support.pipeline.factories import EndpointFactory, emit_for
from tests.support.pipeline.fixtures import Clock
from tests.support.pipeline.receiver import Receiver
from webhooks_app.db.transactions import open_cursor
from webhooks_app.models import Delivery, Event, OutboxEntry
from webhooks_app.pipeline.events import payloads
from webhooks_app.pipeline.fan_out import batch, entries
from webhooks_app.pipeline.fan_out.batch import fan_out_batch
from webhooks_app.pipeline.fan_out.entries import has_pending_entries
from webhooks_app.pipeline.scheduling.scheduler_state import inline_state
from webhooks_app.signals import entry_set_aside
from webhooks_app.worker import inline, sweep
from webhooks_app.worker.polling import poll_database

in_both = pytest.mark.django_db(databases=["default", "second"])


class Crash(BaseException):
    """Simulates the death of the process."""


@pytest.fixture
def both(configure: Callable[..., None]) -> None:
    """Configure both databases as outbox databases."""
    configure(OUTBOX_DATABASES=["default", "second"])


@pytest.fixture
def poison(monkeypatch: pytest.MonkeyPatch) -> Callable[..., None]:
    """Make the fan-out of some events raise."""
    real = batch.Item.from_entry

    def choose(*event_ids: str) -> None:
        def of(entry: Any, *rest: Any) -> Any:
            if entry.event_id in event_ids:
                raise ValueError("a poisonous entry")
            return real(entry, *rest)

        monkeypatch.setattr(batch.Item, "from_entry", of)

    return choose


@pytest.mark.django_db
def test_failing_entry_does_not_block_others(poison: Callable[..., None]):
    endpoint = EndpointFactory()
    refs = emit_for(endpoint, 5)
    poison(refs[2].id)
    inline.fan_out()
    fanned = set(Event.objects.values_list("public_id", flat=True))
    assert fanned == {ref.id for ref in refs} - {refs[2].id}
    assert Delivery.objects.count() == 4
    assert OutboxEntry.objects.get(event_id=refs[2].id).failures == 1


@pytest.mark.django_db
def test_failing_entry_is_quarantined_after_three_tries(
    poison: Callable[..., None], caplog: pytest.LogCaptureFixture
):
    received = []

    def listen(**values: Any) -> None:
        received.append((values["event_id"], values["outbox_alias"]))

    entry_set_aside.connect(listen)
    endpoint = EndpointFactory()
    (bad,) = emit_for(endpoint)
    poison(bad.id)
    for failures in (1, 2, 3):
        assert OutboxEntry.objects.get().set_aside_at is None
        inline.fan_out()
        assert OutboxEntry.objects.get().failures == failures
    assert OutboxEntry.objects.get().set_aside_at is not None
    assert not has_pending_entries(ALIAS)
    assert received == [(bad.id, ALIAS)]
    assert "was quarantined after 3 failed fan-outs" in caplog.text
    inline.fan_out()
    assert OutboxEntry.objects.get().failures == 3
    entry_set_aside.disconnect(listen)


@pytest.mark.django_db
def test_an_entry_that_recovers_is_delivered(poison: Callable[..., None], monkeypatch: pytest.MonkeyPatch):
    endpoint = EndpointFactory()
    (bad,) = emit_for(endpoint)
    poison(bad.id)
    inline.fan_out()
    poison("none")
    inline.fan_out()
    assert Delivery.objects.count() == 1


def failures() -> list[int]:
    return list(OutboxEntry.objects.order_by("pk").values_list("failures", flat=True))


@pytest.mark.django_db
def test_failures_are_counted_when_no_entry_succeeds(
    poison: Callable[..., None], caplog: pytest.LogCaptureFixture
):
    refs = [*emit_for(EndpointFactory(), 2), *emit_for(None)]
    poison(*(ref.id for ref in refs))
    for tries in (1, 2, 3):
        inline.fan_out()
        assert failures() == [tries] * 3
    assert not has_pending_entries(ALIAS)
    assert caplog.text.count("was quarantined after 3 failed fan-outs") == 3


@pytest.mark.django_db
def test_control_fan_out_of_healthy_entry_leaves_no_rows(poison: Callable[..., None]):
    endpoint = EndpointFactory()
    emit_for(endpoint)
    inline.fan_out()
    (bad,) = emit_for(endpoint)
    poison(bad.id)
    inline.fan_out()
    assert failures() == [0, 1]
    poison()
    inline.fan_out()
    assert (Event.objects.count(), Delivery.objects.count()) == (2, 2)


class UnavailableTenancy:
    """A custom tenancy class that is unavailable."""

    def partner_of(self, tenant_id: str) -> str | None:
        raise ConnectionError("away")

    def is_suspended(self, tenant_id: str | None, partner_id: str | None) -> bool:
        return False


@pytest.mark.django_db
@pytest.mark.parametrize("count", [1, 3])
def test_error_affecting_all_events_is_not_counted_against_entries(
    count: int, configure: Callable[..., None], caplog: pytest.LogCaptureFixture
):
    """Such an outage can last for days. No entry is quarantined, and fan-out resumes automatically."""
    emit_for(EndpointFactory(tenant_id="acme\x1b[2J\nERROR"), count)
    configure(TENANCY="tests.pipeline.fan_out.test_errors.UnavailableTenancy")
    for _ in range(4):
        inline.fan_out()
    assert failures() == [0] * count
    assert "raised ConnectionError for 'acme\\x1b[2J\\nERROR'" in caplog.text
    configure(TENANCY=None)
    inline.fan_out()
    assert Delivery.objects.count() == count


@pytest.mark.django_db
def test_a_tenant_whose_events_all_fail_does_not_hold_up_the_others(
    monkeypatch: pytest.MonkeyPatch, configure: Callable[..., None]
):
    """The next batch starts with the next tenant, even if this batch made no progress."""

    def partner_of(self: object, tenant_id: str) -> str | None:
        if tenant_id == "z":
            raise ConnectionError("away")
        return None

    monkeypatch.setattr(UnavailableTenancy, "partner_of", partner_of)
    monkeypatch.setattr(batch, "FAN_OUT_BATCH_SIZE", 4)
    configure(TENANCY="tests.pipeline.fan_out.test_errors.UnavailableTenancy")
    mine = EndpointFactory(tenant_id="a")
    emit_for("z", 9)
    emit_for("a", 9)
    inline_state.outbox_cursors[ALIAS] = "b"
    while fan_out_batch(ALIAS, ALIAS).has_more:
        pass
    assert Delivery.objects.filter(endpoint=mine).count() == 9


@pytest.mark.django_db
def test_single_entry_fallback_preserves_outbox_order(
    poison: Callable[..., None], monkeypatch: pytest.MonkeyPatch
):
    """An event that is split across batches also finishes before the next event starts."""
    real = batch.plan_batch
    monkeypatch.setattr(batch, "plan_batch", lambda items, found: real(items, found, 2))
    endpoints = EndpointFactory.create_batch(5, tenant_id=None)
    refs = [ref for tenant in ("b", "a", None, "b", "a") for ref in emit_for(tenant)]
    poison(refs[2].id)
    inline.fan_out()
    for endpoint in endpoints:
        rows = Delivery.objects.filter(endpoint=endpoint).order_by("position", "pk").select_related("event")
        assert [row.event.public_id for row in rows] == [ref.id for ref in refs if ref is not refs[2]]


@pytest.mark.django_db
def test_duplicate_id_from_another_row_is_quarantined_and_reported(caplog: pytest.LogCaptureFixture):
    endpoint = EndpointFactory()
    (ref,) = emit_for(endpoint, event_id="mine")
    inline.fan_out()
    OutboxEntry.objects.update(event_id="pruned")
    emit_for(endpoint, event_id="restored")
    OutboxEntry.objects.filter(event_id="restored").update(event_id="mine")
    emit_for(endpoint, event_id="next")
    inline.fan_out()
    assert OutboxEntry.objects.get(event_id="mine").set_aside_at is not None
    assert set(Event.objects.values_list("public_id", flat=True)) == {"mine", "next"}
    assert "another event has its ID" in caplog.text
    assert not has_pending_entries(ALIAS)
    assert ref.id == "mine"


@in_both
@pytest.mark.usefixtures("both")
@pytest.mark.parametrize("using", ["default", "second"])
def test_duplicate_id_does_not_restore_erased_payload(using: str, receiver: Receiver):
    """A caller that retries after an erasure does not intend to create a new event."""
    endpoint = EndpointFactory()
    emit_for(endpoint, event_id="mine", using=using)
    run_pipeline()
    Event.objects.update(body=None, outbox_alias=None, outbox_id=None)
    OutboxEntry.objects.using(using).all().delete()
    emit_for(endpoint, event_id="mine", using=using)
    run_pipeline()
    assert not OutboxEntry.objects.using(using).exists()
    assert receiver.ids() == ["mine"]


@in_both
@pytest.mark.usefixtures("both")
def test_entries_of_both_databases_are_delivered(receiver: Receiver):
    endpoint = EndpointFactory()
    refs = [*emit_for(endpoint, 2), *emit_for(endpoint, 2, using="second")]
    run_pipeline()
    assert sorted(receiver.ids()) == sorted(ref.id for ref in refs)
    assert set(Event.objects.values_list("outbox_alias", flat=True)) == {"default", "second"}
    assert not has_pending_entries("default")
    assert not has_pending_entries("second")
    bodies = {bytes(entry.body) for entry in OutboxEntry.objects.using("second")}
    assert bodies <= {request.body for request in receiver.requests}
    check_invariants()


@in_both
@pytest.mark.usefixtures("both")
def test_duplicate_id_from_another_database_is_quarantined(
    receiver: Receiver, caplog: pytest.LogCaptureFixture
):
    endpoint = EndpointFactory()
    emit_for(endpoint, event_id="mine")
    emit_for(endpoint, event_id="mine", using="second")
    emit_for(endpoint, event_id="next", using="second")
    run_pipeline()
    assert sorted(receiver.ids()) == ["mine", "next"]
    assert OutboxEntry.objects.using("second").get(event_id="mine").set_aside_at is not None
    assert OutboxEntry.objects.get(event_id="mine").set_aside_at is None
    assert "outbox second was quarantined" in caplog.text
    assert not has_pending_entries("second")


@in_both
@pytest.mark.usefixtures("both")
def test_duplicate_id_signal_is_sent_after_commit():
    endpoint = EndpointFactory()
    emit_for(endpoint, event_id="mine", using="second")
    emit_for(endpoint, event_id="mine")
    fan_out_batch(ALIAS, "second")
    outside, reported = list(connections[ALIAS].savepoint_ids), []

    def listen(**_: object) -> None:
        reported.append(list(connections[ALIAS].savepoint_ids))

    entry_set_aside.connect(listen)
    try:
        fan_out_batch(ALIAS, ALIAS)
    finally:
        entry_set_aside.disconnect(listen)
    assert reported == [outside]


@in_both
@pytest.mark.usefixtures("both")
def test_crash_between_the_two_commits_creates_no_duplicates(
    receiver: Receiver, monkeypatch: pytest.MonkeyPatch
):
    endpoint = EndpointFactory()
    refs = emit_for(endpoint, 3, using="second")

    def crash(*_: object) -> None:
        raise Crash

    with monkeypatch.context() as patch:
        patch.setattr(batch, "mark_dispatched", crash)
        with pytest.raises(Crash):
            inline.fan_out()
    assert has_pending_entries("second")
    assert Delivery.objects.count() == 3
    Delivery.objects.update(state="delivered", due_at=None, finished_at=timezone.now())
    # Created after the events, so it gets them only through a replay.
    EndpointFactory(tenant_id=endpoint.tenant_id)
    run_pipeline()
    assert not has_pending_entries("second")
    assert (Event.objects.count(), Delivery.objects.count()) == (len(refs), 3)
    assert not receiver.requests


@in_both
@pytest.mark.usefixtures("both")
def test_split_event_from_second_database_continues(monkeypatch: pytest.MonkeyPatch):
    real = batch.plan_batch
    monkeypatch.setattr(batch, "plan_batch", lambda items, found: real(items, found, 2))
    EndpointFactory.create_batch(5, tenant_id="acme")
    emit_for("acme", using="second")
    for expected in (2, 4, 5):
        assert has_pending_entries("second")
        fan_out_batch(ALIAS, "second")
        assert Delivery.objects.count() == expected
    assert not has_pending_entries("second")


def fails(alias: str, monkeypatch: pytest.MonkeyPatch) -> None:
    """Make every statement on one database fail, as in an outage."""
    real = batch.run_transaction

    def short(used: str, work: Callable[[Any], Any], **options: Any) -> Any:
        if used == alias:
            raise OperationalError("the server is down")
        return real(used, work, **options)

    for module in (batch, entries, sweep):
        monkeypatch.setattr(module, "run_transaction", short)


@in_both
@pytest.mark.usefixtures("both")
@pytest.mark.parametrize("count", [1, 3])
def test_delivery_database_outage_quarantines_nothing(count: int, monkeypatch: pytest.MonkeyPatch):
    EndpointFactory(tenant_id="acme")
    emit_for("acme", count, using="second")
    with monkeypatch.context() as patch:
        fails(ALIAS, patch)
        for _ in range(4):
            with pytest.raises(OperationalError):
                fan_out_batch(ALIAS, "second")
    assert set(OutboxEntry.objects.using("second").values_list("failures", flat=True)) == {0}
    inline.fan_out()
    assert Delivery.objects.count() == count


@in_both
@pytest.mark.usefixtures("both")
def test_temporarily_unreadable_body_does_not_block_others(
    receiver: Receiver, monkeypatch: pytest.MonkeyPatch, clock: Clock
):
    endpoint = EndpointFactory()
    there = emit_for(endpoint, 6, using="second")
    inline.fan_out()
    (here,) = emit_for(endpoint)
    inline.fan_out()

    def reading_half(alias: str) -> Any:
        if alias == "second":
            raise OperationalError("the server is down")
        return open_cursor(alias)

    with monkeypatch.context() as patch:
        patch.setattr(payloads, "open_cursor", reading_half)
        for _ in range(4):
            inline.deliver([endpoint.pk])
        assert receiver.ids() == [here.id]
        assert 5 < seconds_until_poll(endpoint) <= 10
    assert set(Delivery.objects.filter(state="pending").values_list("attempts", "lapses")) == {(0, 0)}
    clock.advance(minutes=1)
    run_pipeline()
    assert sorted(receiver.ids()) == sorted([here.id, *(ref.id for ref in there)])
    check_invariants()


@pytest.fixture
def lose() -> Iterator[Callable[[str], None]]:
    """Terminate this thread's database session, as a server restart does."""

    def end(alias: str) -> None:
        with connections[alias].cursor() as cursor:
            cursor.execute("SELECT pg_backend_pid()")
            (pid,) = cursor.fetchone()
        (other,) = {"default", "second"} - {alias}
        with connections[other].cursor() as cursor:
            cursor.execute("SELECT pg_terminate_backend(%s)", [pid])

    yield end
    for alias in ("default", "second"):
        if not connections[alias].is_usable():
            connections[alias].close()


@in_both
@pytest.mark.pg
@pytest.mark.usefixtures("both")
def test_timestamps_are_preserved_from_database_in_another_time_zone():
    with connections["second"].cursor() as cursor:
        cursor.execute("SET LOCAL TimeZone = 'Asia/Kolkata'")
    timestamp = timezone.now() - timedelta(days=2)
    EndpointFactory(tenant_id="acme")
    emit_for("acme", using="second", occurred_at=timestamp)
    inline.fan_out()
    assert Event.objects.get().occurred_at == timestamp
    assert Delivery.objects.get().occurred_at == timestamp


@committed_in_both
@pytest.mark.pg
@pytest.mark.usefixtures("both")
def test_lost_connection_to_second_database_is_reopened(
    receiver: Receiver, clock: Clock, lose: Callable[[str], None]
):
    endpoint = EndpointFactory()
    emit_for(endpoint, using="second")
    inline.fan_out()
    lose("second")
    for _ in range(3):
        inline.deliver([endpoint.pk])
        clock.advance(minutes=1)
    assert len(receiver.requests) == 1
    assert [each.number for each in attempts_of(Delivery.objects.get())] == [1]


@committed_in_both
@pytest.mark.pg
@pytest.mark.usefixtures("both")
def test_poll_survives_lost_connection_to_second_database(lose: Callable[[str], None]):
    emit_for("acme", using="second")
    lose("second")
    poll_database(ALIAS)
    assert poll_database(ALIAS).outboxes == ["second"]


@committed_in_both
@pytest.mark.pg
@pytest.mark.usefixtures("both")
@pytest.mark.parametrize("alias", ["default", "second"])
def test_a_fan_out_survives_a_lost_connection(alias: str, receiver: Receiver, lose: Callable[[str], None]):
    EndpointFactory(tenant_id="acme")
    emit_for("acme", 3, using="second")
    lose(alias)
    with contextlib.suppress(OperationalError):
        inline.fan_out()
    run_pipeline()
    assert len(receiver.requests) == 3
    assert set(OutboxEntry.objects.using("second").values_list("failures", flat=True)) == {0}
