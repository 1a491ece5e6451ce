"""Emitting in a MySQL transaction: rollbacks, crashes and concurrent commits."""

import json
import threading
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from functools import partial
from io import StringIO

import pytest
from django.core.management import CommandError, call_command
from django.db import DatabaseError, OperationalError, connections
from django.db.models.signals import post_save
from django.db.transaction import TransactionManagementError
from django.utils import timezone, translation
from hypothesis import given, settings

from tests.support.connect.models import Gift, Order, Tag
from tests.support.emit_arguments import ARGUMENTS, read_stored_rows
from tests.support.pipeline.driving import in_threads, run_pipeline
from tests.support.pipeline.factories import EndpointFactory, emit_for
from tests.support.timeouts import TIMEOUT_SECONDS
from webhooks_app import connect_model, emit, emit_many
from webhooks_app.connect.internals.signals import run_first
from webhooks_app.events import write_waiting_events
from webhooks_app.exceptions import InvalidEvent
from webhooks_app.models import OutboxEntry
from webhooks_app.testing import captured_events

from .shop import SHOP, SIMILAR, atomic, committed, entries, execute, other_transaction, sent

pytestmark = committed
orders = Order.objects.using(SHOP)
OWNER = ("order", "1")


def pay(name, **arguments):
    orders.create(name=name)
    return emit("order.paid", {"name": name}, **{"tenant": "acme", "owner": OWNER, **arguments})


@pytest.fixture(autouse=True)
def no_orders():
    orders.all().delete()


def test_rollback_removes_the_event_and_leaves_no_gap(receiver):
    endpoint = EndpointFactory(tenant_id="acme")
    with suppress(KeyError), atomic():
        pay("declined", event_id="payment")
        raise KeyError
    with atomic():
        pay("first", event_id="payment")
        with suppress(KeyError), atomic():
            pay("nested")
            raise KeyError
        with pytest.raises(InvalidEvent):
            emit("order.paid", {"total": float("nan")}, tenant="acme", owner=OWNER)
        pay("second")
    run_pipeline()
    assert {event["data"]["name"]: event["sequence"] for event in sent(receiver, endpoint)} == {
        "first": 1,
        "second": 2,
    }


def test_server_crash_keeps_exactly_the_committed_events(server, receiver):
    endpoint = EndpointFactory(tenant_id="acme")
    with atomic():
        pay("committed")
    with pytest.raises(OperationalError), atomic():  # noqa: PT012
        pay("interrupted")
        server.kill()
    server.start()
    execute("SET GLOBAL time_zone = '+09:00'")
    with atomic():
        pay("later")
    run_pipeline()
    assert sorted(orders.values_list("name", flat=True)) == ["committed", "later"]
    delivered = sorted((event["sequence"], event["data"]["name"]) for event in sent(receiver, endpoint))
    assert delivered == [(1, "committed"), (2, "later")]


def test_concurrent_commits_are_numbered_without_gaps_and_delivered_once(receiver):
    endpoint = EndpointFactory(tenant_id="acme")

    def pay_repeatedly(thread):
        for number in range(15):
            with suppress(KeyError), atomic():
                orders.count()  # REPEATABLE READ takes its snapshot here.
                pay(f"{thread}-{number}", event_id=f"{thread}-{number}" if number % 2 else None)
                if number % 5 == 4:
                    raise KeyError

    def deliver_repeatedly():
        for _ in range(5):
            run_pipeline()

    in_threads(deliver_repeatedly, *(partial(pay_repeatedly, thread) for thread in range(4)))
    run_pipeline()
    events = sent(receiver, endpoint)
    assert sorted(event["sequence"] for event in events) == list(range(1, 49))
    assert sorted(event["data"]["name"] for event in events) == sorted(orders.values_list("name", flat=True))
    assert list(entries.order_by("pk").values_list("sequence", flat=True)) == list(range(1, 49))


@pytest.mark.parametrize("tenants", [["acme"] * 4, ["a", "b", "c", "d"]], ids=["one tenant", "four tenants"])
def test_concurrent_transactions_emit_the_same_id(tenants):
    together = threading.Barrier(len(tenants), timeout=TIMEOUT_SECONDS)

    def race(tenant):
        refs = []
        for number in range(3):
            with atomic():
                orders.count()
                together.wait()
                refs.append(
                    pay("raced", tenant=tenant, owner=("report", number), event_id=f"report-{number}")
                )
        return refs

    results = in_threads(*(partial(race, tenant) for tenant in tenants))
    for refs in zip(*results, strict=True):
        assert sum(ref.created for ref in refs) == len({ref.id for ref in refs}) == len(set(tenants))
        assert {ref.sequence for ref in refs} == {1}
    assert entries.count() == 3 * len(set(tenants))


def test_batch_sees_duplicates_that_were_committed_after_its_snapshot():
    items = [{"type": "order.paid", "data": {}, "owner": OWNER, "event_id": f"id-{n}"} for n in range(4)]
    with atomic():
        orders.count()
        with other_transaction() as call:
            call(emit_many, items[1:3])
        refs = emit_many(items)
    assert [(ref.created, ref.sequence) for ref in refs] == [(True, 3), (False, 1), (False, 2), (True, 4)]


def test_owner_has_one_sequence_for_all_of_its_classes():
    gift = Gift.objects.using(SHOP).create()
    order = orders.get()
    numbers = []
    for earlier, later in ((order, gift), (gift, order), (gift, gift)):
        with atomic():
            orders.count()
            with other_transaction() as call:
                numbers.append(call(emit, "order.paid", {}, owner=earlier).sequence)
            numbers.append(emit("order.paid", {}, owner=later).sequence)
    assert numbers == [1, 2, 3, 4, 5, 6]


def test_open_transaction_does_not_block_other_owners():
    gifts = [Gift.objects.using(SHOP).create() for _ in range(4)]
    with other_transaction() as call, atomic():
        execute("SET SESSION innodb_lock_wait_timeout = 1")
        for first, second in (gifts[:2], gifts[2:]):
            assert call(emit, "order.paid", {}, owner=first, event_id=f"id-{first.pk}").sequence == 1
            assert emit("order.paid", {}, owner=second, event_id=f"id-{second.pk}").sequence == 1


def test_deadlock_is_reported_and_commits_nothing_even_if_it_is_caught():
    together = threading.Barrier(2)

    def lock_both(first, second):
        with atomic():
            pay(first, owner=("order", first))
            together.wait(TIMEOUT_SECONDS)
            try:
                emit("order.paid", {}, tenant="acme", owner=("order", second), event_id=first)
            except DatabaseError as error:
                assert connections[SHOP].needs_rollback
                return error.args[0]
        return 0

    assert sorted(in_threads(partial(lock_both, "a", "b"), partial(lock_both, "b", "a"))) == [0, 1213]
    assert (orders.count(), entries.count()) == (1, 2)


def test_snapshot_isolation_of_mariadb_fails_the_transaction_instead_of_reusing_a_number(server, isolation):
    if (server.name, isolation) != ("mariadb", "repeatable read"):
        pytest.skip("applies only to MariaDB with REPEATABLE READ")
    if not execute("SHOW VARIABLES LIKE 'innodb_snapshot_isolation'"):
        pytest.skip("needs MariaDB 10.11.8")
    emit_for("acme", using=SHOP, owner=OWNER)
    execute("SET SESSION innodb_snapshot_isolation = ON")
    with atomic():
        orders.count()
        with other_transaction() as call:
            call(pay, "other")
        with pytest.raises(OperationalError, match="1020"):
            pay("stale")
    with atomic():
        assert pay("retried").sequence == 3
    assert sorted(orders.values_list("name", flat=True)) == ["other", "retried"]


def test_similar_ids_are_different():
    with atomic():
        refs = [emit("a.b", {}, event_id=event_id) for event_id in ("id", "ID", "id")]
        assert [ref.created for ref in refs] == [True, True, False]
        for expected in (1, 2):
            for name in SIMILAR:
                assert emit("a.b", {}, tenant=name, owner=OWNER).sequence == expected
                assert emit("a.b", {}, owner=("order", name)).sequence == expected
                assert emit("a.b", {}, owner=(name, "1")).sequence == expected


def test_large_batch():
    items = [
        {"type": "a.b", "data": "x" * 1000, "owner": ("order", n % 1100), "event_id": n} for n in range(2200)
    ]
    with atomic():
        assert [ref.sequence for ref in emit_many(items)] == [1] * 1100 + [2] * 1100
        assert not any(ref.created for ref in emit_many(items))


@pytest.mark.parametrize("has_outbox", [True, False])
@pytest.mark.parametrize("options", [{}, {"condition": bool}], ids=["plain", "condition"])
def test_transaction_emits_one_event(configure, has_outbox, options):
    if not has_outbox:
        configure(OUTBOX_DATABASES=["default"], EMIT_DATABASE="default")
    connect_model(
        Order,
        events={"created": "order.created", "updated": "order.updated"},
        serializer=lambda order: [order.name, order.lines.count()],
        related=["lines__name"],
        **options,
    )
    with atomic():
        order = orders.create(name="new")
        with suppress(KeyError), atomic():
            order.lines.create()
            raise KeyError
        line = order.lines.create()
        order.name = "placed"
        order.save()
    line.save()
    (entry,) = OutboxEntry.objects.using(SHOP if has_outbox else "default").all()
    assert (entry.type, json.loads(bytes(entry.body))["data"]) == ("order.created", ["placed", 1])
    order.delete()


def test_row_that_is_serialized_after_the_commit_has_the_context_of_its_save(configure):
    configure(OUTBOX_DATABASES=["default"], EMIT_DATABASE="default")
    connect_model(
        Order,
        events={"created": "order.created"},
        serializer=lambda order: [translation.get_language(), order.lines.count()],
        related=["lines"],
    )
    with atomic():
        with translation.override("de"):
            order = orders.create()
        write_waiting_events(SHOP)
        order.lines.create()
    assert json.loads(bytes(OutboxEntry.objects.using("default").get().body))["data"] == ["de", 1]


def test_connected_model_emits_in_its_transaction(receiver):
    endpoint = EndpointFactory(tenant_id="acme")
    connect_model(
        Order,
        events={"created": "order.created"},
        serializer=lambda order: {"name": order.name, "tags": [tag.name for tag in order.tags.all()]},
        tenant=lambda order: "acme",
    )
    with suppress(KeyError), atomic():
        orders.create(name="declined")
        raise KeyError
    with atomic():
        orders.create(name="tagged").tags.add(Tag.objects.using(SHOP).create(name="gift"))
    assert entries.count() == 1
    orders.create(name="plain")
    run_pipeline()
    events = sent(receiver, endpoint)
    assert {event["data"]["name"]: event["data"]["tags"] for event in events} == {
        "tagged": ["gift"],
        "plain": [],
    }
    for event in events:
        assert abs(datetime.fromisoformat(event["occurred_at"]) - timezone.now()) < timedelta(minutes=10)
    assert not OutboxEntry.objects.using("default").exists()


def test_captured_events_are_not_sent(receiver):
    EndpointFactory(tenant_id="acme")
    end = datetime.max.replace(tzinfo=UTC)
    with captured_events() as events, atomic():
        pay("captured", expires_at=end)
    run_pipeline()
    assert [(event.data, event.expires_at) for event in events] == [({"name": "captured"}, end)]
    assert receiver.requests == []


def test_copied_sequences_continue(monkeypatch):
    monkeypatch.setattr("webhooks_app.management.commands.webhooks_copy_sequences.BATCH_SIZE", 2)
    for count, name in enumerate(SIMILAR, 1):
        emit_for("acme", count, using="default", owner=("order", name))
    emit_for("acme", 10, using=SHOP, owner=("order", SIMILAR[0]))
    for raised_count in (5, 0):
        output = StringIO()
        call_command("webhooks_copy_sequences", "default", SHOP, stdout=output)
        assert output.getvalue() == f"Counters raised in shop: {raised_count}\n"
    numbers = [emit_for("acme", using=SHOP, owner=("order", name))[0].sequence for name in SIMILAR]
    assert numbers == [11, 3, 4, 5, 6, 7]
    with pytest.raises(CommandError, match='"second" is not in'):
        call_command("webhooks_copy_sequences", "second", SHOP)


@settings(max_examples=30)
@given(ARGUMENTS)
def test_every_function_stores_the_plain_values(arguments):
    rows, expected = read_stored_rows(SHOP, arguments)
    assert rows == dict.fromkeys(rows, expected)


@pytest.fixture
def lock_in_receiver():
    """After a save, a receiver runs the order's `lock` function, and catches its error.

    The serializer needs that receiver, which therefore runs before the commit.
    """

    def lock(instance, **_):
        if hasattr(instance, "lock"):
            instance.label = instance.name
            with suppress(DatabaseError):
                instance.lock()

    connect_model(Order, events={"updated": "order.updated"}, serializer=lambda order: order.label)
    post_save.connect(lock, Order)
    run_first(post_save, lock)
    yield
    post_save.disconnect(lock, Order)


def test_save_raises_if_a_receiver_catches_a_deadlock(lock_in_receiver):
    together = threading.Barrier(2)

    def save_and_lock(order, other):
        def lock():
            together.wait(TIMEOUT_SECONDS)
            orders.select_for_update().get(pk=other.pk)

        order.name = "new"
        order.lock = lock
        try:
            order.save()
        except TransactionManagementError:
            return "old"
        return "new"

    first = orders.create(name="old")
    second = orders.create(name="old")
    names = in_threads(partial(save_and_lock, first, second), partial(save_and_lock, second, first))
    assert sorted(names) == ["new", "old"]
    assert list(orders.order_by("pk").values_list("name", flat=True)) == list(names)


def test_receiver_can_catch_a_lock_timeout_that_fails_only_its_statement(lock_in_receiver):
    order = orders.create(name="old")
    locked = orders.create(name="locked")
    order.name = "new"
    order.lock = lambda: orders.select_for_update(nowait=True).get(pk=locked.pk)
    with other_transaction() as call:
        call(orders.select_for_update().get, pk=locked.pk)
        order.save()
    assert orders.get(pk=order.pk).name == "new"
