"""Sequence numbers of model instances and subjects."""

from typing import Any

import pytest
from django.db import transaction

from tests.emitting.models import Gift, Order, RushOrder
from tests.pipeline.driving import in_threads
from webhooks_app import emit, emit_many
from webhooks_app.models import OutboxEntry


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


def test_subject_numbers_events_without_an_owner(db: None):
    subject = "é" * 256
    assert [number(subject=subject) for _ in range(3)] == [1, 2, 3]
    assert not OutboxEntry.objects.filter(owner_id__isnull=False).exists()
    for other in (
        {"tenant": "b"},
        {"environment": "test"},
        {"owner": ("order", 7)},
        {"subject": subject[1:]},
    ):
        assert number(**{"subject": subject, **other}) == 1


def test_subject_sequences_can_be_disabled(db: None, settings: Any):
    settings.WEBHOOKS = {**settings.WEBHOOKS, "SUBJECT_SEQUENCES": False}
    assert number(subject="order/7") is None
