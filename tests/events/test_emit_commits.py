"""emit() with rollbacks, other on_commit hooks, concurrent transactions and a second database."""

import threading
import time
from collections.abc import Iterator
from typing import Any

import pytest
from django.db import connections, transaction

from tests.support.pipeline.driving import committed, committed_in_both, in_threads
from tests.support.pipeline.fixtures import Wakes, wakes
from tests.support.timeouts import TIMEOUT_SECONDS
from webhooks_app.events import EventRef, emit, emit_many
from webhooks_app.models import OutboxEntry, OwnerSequence
from webhooks_app.pipeline import publisher

__all__ = ["wakes"]

OWNER = ("order", "7")


@pytest.fixture
def both(settings: Any) -> Iterator[None]:
    """Let events be recorded in either database."""
    settings.WEBHOOKS = {**settings.WEBHOOKS, "OUTBOX_DATABASES": ["default", "second"]}


@committed
def test_a_commit_wakes_the_fan_out(wakes: Wakes):
    with transaction.atomic():
        emit("order.paid", {})
        assert not wakes.take()
    assert set(wakes.take()) == {publisher.FAN_OUT}


@committed
def test_rollback_discards_event_sequence_number_and_wakeup(wakes: Wakes):
    with transaction.atomic():
        assert emit("order.paid", {}, owner=OWNER).sequence == 1
        transaction.set_rollback(True)
    assert not wakes.take()
    assert not OutboxEntry.objects.exists()
    with transaction.atomic():
        assert emit("order.paid", {}, owner=OWNER).sequence == 1


@committed
def test_savepoint_rollback_discards_its_wakeup(wakes: Wakes):
    with transaction.atomic(), transaction.atomic():
        emit("order.paid", {})
        transaction.set_rollback(True)
    assert not wakes.take()


def fail() -> None:
    raise RuntimeError("a hook of the host")


def emit_concurrently(*, before: bool) -> None:
    with transaction.atomic():
        if before:
            transaction.on_commit(fail)
        emit("order.paid", {})
        if not before:
            transaction.on_commit(fail)


@committed
def test_later_failing_hook_does_not_prevent_the_wakeup(wakes: Wakes):
    with pytest.raises(RuntimeError, match="host"):
        emit_concurrently(before=False)
    assert set(wakes.take()) == {publisher.FAN_OUT}
    assert OutboxEntry.objects.count() == 1


@committed
def test_earlier_failing_hook_leaves_the_event_to_polling(wakes: Wakes):
    with pytest.raises(RuntimeError, match="host"):
        emit_concurrently(before=True)
    assert not wakes.take()
    assert OutboxEntry.objects.get().dispatched_at is None


@committed
def test_wakeup_hook_never_breaks_project_hooks(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
):

    class Broken:
        def wake(self, task: str, alias=None) -> None:
            raise OSError

    ran = []
    monkeypatch.setattr(publisher, "publisher", Broken)
    with transaction.atomic():
        emit("order.paid", {})
        transaction.on_commit(lambda: ran.append(1))
    assert ran == [1]


@committed
@pytest.mark.pg
def test_the_same_id_from_two_threads_is_one_event():
    started = threading.Event()

    def first() -> EventRef:
        with transaction.atomic():
            ref = emit("order.paid", {}, owner=OWNER, event_id="mine")
            started.set()
            time.sleep(0.1)  # The other transaction is waiting for this one.
            return ref

    def second() -> tuple[EventRef, EventRef]:
        started.wait(TIMEOUT_SECONDS)
        with transaction.atomic():
            return emit("order.paid", {}, owner=OWNER, event_id="mine"), emit("order.paid", {}, owner=OWNER)

    one, (two, next_one) = in_threads(first, second)
    assert one == EventRef("mine", 1, True)
    assert two == EventRef("mine", 1, False)
    assert next_one.sequence == 2
    assert OwnerSequence.objects.get().last == 2


@committed
@pytest.mark.pg
def test_concurrent_rollback_frees_the_id():
    started = threading.Event()

    def first() -> None:
        with transaction.atomic():
            emit("order.paid", {}, event_id="mine")
            started.set()
            time.sleep(0.1)  # The other transaction is waiting for this one.
            transaction.set_rollback(True)

    def second() -> EventRef:
        started.wait(TIMEOUT_SECONDS)
        with transaction.atomic():
            return emit("order.paid", {}, event_id="mine")

    _, ref = in_threads(first, second)
    assert ref == EventRef("mine", None, True)


@committed
@pytest.mark.pg
def test_concurrent_batches_create_each_id_once():
    items = [{"type": "order.paid", "data": {}, "owner": OWNER, "event_id": f"e{n}"} for n in range(40)]

    def write() -> list[EventRef]:
        with transaction.atomic():
            return emit_many(items)

    results = in_threads(*[write] * 4)
    created = [ref.id for refs in results for ref in refs if ref.created]
    assert sorted(created) == sorted(item["event_id"] for item in items)
    assert len({(ref.id, ref.sequence) for refs in results for ref in refs}) == 40
    assert OwnerSequence.objects.get().last == 40


@committed
def test_concurrent_sequence_has_no_gaps_or_duplicates():
    def write(index: int) -> None:
        for number in range(10):
            with transaction.atomic():
                emit("order.paid", {}, owner=OWNER)
                transaction.set_rollback((number + index) % 3 == 0)

    in_threads(*[lambda index=position: write(index) for position in range(4)])
    numbers = OutboxEntry.objects.order_by("id").values_list("sequence", flat=True)
    assert list(numbers) == list(range(1, len(numbers) + 1))
    assert len(numbers) in range(20, 40)


@committed
@pytest.mark.pg
def test_batches_that_name_owners_in_opposite_order_do_not_deadlock():
    def write(names: str) -> None:
        for _ in range(15):
            with transaction.atomic():
                emit_many([{"type": "order.paid", "data": {}, "owner": ("order", name)} for name in names])

    in_threads(*[lambda names=names: write(names) for names in ("abcdef", "fedcba", "cafebd")])
    assert sorted(OwnerSequence.objects.values_list("last", flat=True)) == [45] * 6


@committed_in_both
@pytest.mark.usefixtures("both")
def test_a_second_database_has_an_outbox_of_its_own(wakes: Wakes):
    with transaction.atomic(using="second"):
        ref = emit("order.paid", {}, owner=OWNER, using="second")
    with transaction.atomic():
        here = emit("order.paid", {}, owner=OWNER)
    assert (ref.sequence, here.sequence) == (1, 1)
    assert OutboxEntry.objects.using("second").get().event_id == ref.id
    assert OutboxEntry.objects.get().event_id == here.id
    assert set(wakes.take()) == {publisher.FAN_OUT}


@committed_in_both
@pytest.mark.usefixtures("both")
def test_transaction_on_another_database_is_not_sufficient():
    with pytest.raises(RuntimeError, match="atomic"), transaction.atomic(using="default"):
        emit("order.paid", {}, using="second")
    assert not connections["second"].in_atomic_block


@committed_in_both
@pytest.mark.usefixtures("both")
def test_wakeup_waits_for_the_outbox_database_to_commit(wakes: Wakes):
    with transaction.atomic(using="default"), transaction.atomic(using="second"):
        emit("order.paid", {}, using="second")
        assert not wakes.take()
    assert set(wakes.take()) == {publisher.FAN_OUT}
    with transaction.atomic(using="second"):
        emit("order.paid", {}, using="second")
        transaction.set_rollback(True, using="second")
    assert not wakes.take()
    assert OutboxEntry.objects.using("second").count() == 1
