"""Sequence numbers of model instances and subjects."""

import json
import threading
from typing import Any

import pytest
from django.db import transaction

from tests.support.connect.models import Gift, Order, RushOrder
from tests.support.pipeline.driving import committed, committed_in_both, in_threads
from tests.support.timeouts import TIMEOUT_SECONDS
from webhooks_app import emit, emit_many
from webhooks_app.models import Event, OutboxEntry
from webhooks_app.pipeline.events.payloads import read_payloads
from webhooks_app.pipeline.fan_out import batch
from webhooks_app.worker import inline


@transaction.atomic
def number(**values: Any) -> int | None:
    return emit("order.paid", {}, **values).sequence


@pytest.fixture
def same_row(tables: None) -> list[Order]:
    return [Gift.objects.create(), Order.objects.get(), RushOrder.objects.get()]


def test_all_classes_of_a_row_share_one_sequence(same_row: list[Order]):
    assert [number(owner=each) for each in same_row] == [1, 2, 3]
    assert list(OutboxEntry.objects.order_by("id").values_list("owner_kind", flat=True)) == [
        "gift",
        "order",
        "order",
    ]
    with transaction.atomic():
        refs = emit_many({"type": "order.paid", "data": {}, "owner": each} for each in same_row * 2)
    assert [ref.sequence for ref in refs] == [4, 5, 6, 7, 8, 9]
    assert number(owner=same_row[0], tenant="other") == 1


def test_sequence_id_follows_the_kind_because_pairs_count_separately(same_row: list[Order]):
    pk = same_row[0].pk
    for owner in (*same_row, ("gift", pk), ("order", pk)):
        number(owner=owner)
    inline.fan_out()
    keys = list(Event.objects.order_by("outbox_id").values_list("pk", flat=True))
    payloads = read_payloads("default", keys)
    child, parent, *others = [json.loads(payloads[key].body)["sequence_id"] for key in keys]
    assert child != parent
    assert others == [parent, child, parent]


@pytest.mark.parametrize(("concrete", "proxy"), [(0, 3), (1, 3), (3, 1)])
def test_sequence_continues_after_the_highest_existing_counter(
    same_row: list[Order], concrete: int, proxy: int
):
    _, order, rush = same_row
    for kind in ["order"] * concrete + ["rushorder"] * proxy:
        number(owner=(kind, order.pk))
    assert [number(owner=each) for each in (order, rush, ("order", order.pk))] == [4, 5, 6]


@pytest.mark.pg
def test_concurrent_emits_through_different_classes(same_row: list[Order]):
    found = in_threads(*[lambda row=row: [number(owner=row) for _ in range(5)] for row in same_row])
    assert sorted(each for numbers in found for each in numbers) == list(range(1, 16))


def sent_numbers(alias: str = "default") -> list[int | None]:
    """Fan out, and return the numbers in the bodies after comparing them with those of the rows."""
    inline.fan_out()
    entries = OutboxEntry.objects.using(alias).order_by("id")
    numbers = [json.loads(bytes(entry.body))["sequence"] for entry in entries]
    assert numbers == [entry.sequence for entry in entries]
    assert numbers == [event.sequence for event in Event.objects.order_by("outbox_id")]
    return numbers


def test_subject_numbers_events_without_an_owner(db: None):
    subject = "é" * 256
    assert [number(subject=subject) for _ in range(2)] == [None, None]
    assert sent_numbers() == [1, 2]
    assert not Event.objects.filter(owner_kind__isnull=False).exists()
    others = [{"tenant": "b"}, {"environment": "test"}, {"owner": ("order", 7)}, {"subject": subject[1:]}]
    for other in ({}, *others):
        number(**{"subject": subject, **other})
    assert sent_numbers() == [1, 2, 3, 1, 1, 1, 1]


def test_numbering_changes_no_other_byte(db: None):
    emit("order.paid", {"sequence": None, "data": "я\\"}, subject="a", identity='é"sequence":null')
    before = bytes(OutboxEntry.objects.get().body)
    assert sent_numbers() == [1]
    assert bytes(OutboxEntry.objects.get().body) == before.replace(b',"sequence":null', b',"sequence":1')


@committed
@pytest.mark.pg
def test_subjects_in_opposite_order_do_not_deadlock():
    barrier = threading.Barrier(2, timeout=TIMEOUT_SECONDS)

    @transaction.atomic
    def transfer(source: str, target: str) -> None:
        emit("account.debited", {}, subject=source)
        barrier.wait()
        emit("account.credited", {}, subject=target)

    in_threads(lambda: transfer("a", "b"), lambda: transfer("b", "a"))
    assert sorted(sent_numbers()) == [1, 1, 2, 2]


@committed_in_both
@pytest.mark.parametrize("alias", ["default", "second"])
def test_failed_fan_out_leaves_no_gap(settings: Any, monkeypatch: pytest.MonkeyPatch, alias: str):
    def fail_once(*_: Any) -> None:
        monkeypatch.setattr(batch, "write_events", write_events)
        raise RuntimeError

    settings.WEBHOOKS = {**settings.WEBHOOKS, "OUTBOX_DATABASES": ["default", "second"]}
    write_events = batch.write_events
    monkeypatch.setattr(batch, "write_events", fail_once)
    with transaction.atomic(using=alias):
        emit_many([{"type": "order.paid", "data": {}, "subject": "a"}] * 3, using=alias)
    assert sent_numbers(alias) == [1, 2, 3]


def test_subject_sequences_can_be_disabled(db: None, settings: Any):
    settings.WEBHOOKS = {**settings.WEBHOOKS, "SUBJECT_SEQUENCES": False}
    number(subject="order/7")
    assert sent_numbers() == [None]
