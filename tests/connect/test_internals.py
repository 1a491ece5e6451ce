"""Each assumption that `connect/internals` makes about Django. A failure names what a new version changed."""

import re
from contextlib import suppress
from pathlib import Path
from types import SimpleNamespace

import django
import pytest
import sentry_sdk
from django.db import IntegrityError, connection, transaction
from django.db.models import F, Model
from django.db.models.signals import ModelSignal, m2m_changed, post_delete, post_save, pre_delete
from django.dispatch import Signal
from django.test import TestCase
from sentry_sdk.integrations.django import DjangoIntegration
from sentry_sdk.integrations.django.signals_handlers import patch_signals

from tests.support.connect.model_events import connect, events
from tests.support.connect.models import Gift, Invoice, Line, Order, Tag
from webhooks_app.connect import internals
from webhooks_app.connect.internals import NEWEST_TESTED_DJANGO, models, signals, transactions


@pytest.fixture
def spy(monkeypatch):
    """Return a function that records the arguments and the result of each call of a model's method."""

    def install(name):
        calls = []
        method = getattr(Model, name)

        def record(instance, *args, **kwargs):
            calls.append((args, kwargs, method(instance, *args, **kwargs)))
            return calls[-1][2]

        monkeypatch.setattr(Model, name, record)
        return calls

    return install


def register_callback():
    """Register a callback, and return a function that says whether it is still registered."""
    position = transactions.count_callbacks(connection)

    def callback():
        pass

    transaction.on_commit(callback)
    return lambda: transactions.has_callback(connection, position, callback)


def test_newest_tested_version_is_the_installed_one():
    assert django.VERSION[:2] == NEWEST_TESTED_DJANGO


def test_no_other_module_uses_these_members():
    members = re.compile(
        r"\.(run_on_commit|savepoint(_ids|_state)?|atomic_blocks|_from_testcase|_live_receivers|receivers\b"
        r"|fields_cache|_db|get_compiler|_chain|_hints|_insert|_result_cache|fast_deletes|field_updates)"
        r"\b(?! import)|\bargs\["
    )
    paths = Path(internals.__file__).parents[1].glob("*.py")
    assert [path.name for path in paths if members.search(path.read_text())] == []


def test_blocks_are_listed_from_the_outermost_and_know_their_connection(transactional_db):
    outer = transaction.atomic()
    inner = transaction.atomic(savepoint=False)
    with outer, inner:
        assert transactions.get_blocks(connection) == [outer, inner]
    assert transactions.get_blocks(connection) == []
    assert type(outer) is transactions.Atomic
    assert transactions.get_connection(outer) is transaction.get_connection()


def test_blocks_of_a_test_case_are_marked(db):
    class Case(TestCase):
        pass

    blocks = Case._enter_atomics()
    Case._rollback_atomics(blocks)
    assert transactions.is_opened_by_test_case(blocks["default"])
    assert not transactions.is_opened_by_test_case(transaction.atomic())


@pytest.mark.parametrize(
    ("signal", "sender", "write"),
    [(post_delete, Order, Order.delete), (m2m_changed, Order.tags.through, lambda row: row.tags.clear())],
    ids=["deletion", "many-to-many"],
)
def test_django_opens_a_new_block_without_a_savepoint_for_each_write(tables, listen, signal, sender, write):
    blocks = []
    listen(signal, sender, lambda **_: blocks.append(transactions.get_blocks(connection)[-1]))
    for _ in range(2):
        write(Order.objects.create())
    assert len(set(blocks)) == 2
    assert not any(map(transactions.wants_savepoint, blocks))
    assert transactions.wants_savepoint(transaction.atomic())


def test_savepoint_ids_tell_the_calls_of_a_decorated_function_apart(transactional_db):
    list_ids = transaction.atomic(lambda: transactions.list_savepoint_ids(connection, 1))
    with transaction.atomic():
        assert list_ids() != list_ids()


def test_every_savepoint_is_counted(transactional_db):
    with transaction.atomic():
        start = transactions.count_savepoints(connection)
        transaction.savepoint_commit(connection.savepoint())
        with transaction.atomic():
            assert transactions.count_savepoints(connection) == start + 2


def test_callback_keeps_its_position_until_its_block_ends_or_is_rolled_back(transactional_db):
    with transaction.atomic():
        is_outer_registered = register_callback()
        with suppress(KeyError), transaction.atomic():
            is_inner_registered = register_callback()
            assert is_inner_registered()
            raise KeyError
        is_last_registered = register_callback()
        assert (is_outer_registered(), is_inner_registered(), is_last_registered()) == (True, False, True)
    assert not is_outer_registered()


def test_tied_callback_is_discarded_only_with_an_earlier_savepoint(transactional_db):
    with transaction.atomic():
        earlier = connection.savepoint()
        is_registered = register_callback()
        rollbacks = []
        transactions.tie_last_callback_to_all_savepoints(connection, rollbacks.append)
        transaction.savepoint_commit(connection.savepoint())
        transaction.savepoint_rollback(connection.savepoint())
        assert is_registered()
        assert rollbacks == [transactions.count_savepoints(connection)]
        transaction.savepoint_rollback(earlier)
        assert not is_registered()


def test_failed_write_is_kept_even_after_its_rollback(tables):
    """`inbound/lost_writes.py` uses this to tell a caught error from a deliberate rollback."""
    with transaction.atomic():
        with pytest.raises(IntegrityError) as raised, transaction.atomic():
            Tag.objects.create(name=None)
        assert (connection.rollback_exc, connection.get_rollback()) == (raised.value, False)
        transaction.set_rollback(True)
        assert connection.rollback_exc is raised.value


def test_inserted_execute_wrapper_sees_savepoints_and_outlives_an_earlier_one(transactional_db):
    """`db/broken_transactions.py` inserts its wrapper at the start of the list."""
    statements = []

    def record(execute, sql, *arguments):
        statements.append(sql.rpartition(" ")[0])
        return execute(sql, *arguments)

    with transaction.atomic():
        with connection.execute_wrapper(lambda execute, *arguments: execute(*arguments)):
            connection.execute_wrappers.insert(0, record)
        try:
            with suppress(ValueError), transaction.atomic():
                raise ValueError
        finally:
            connection.execute_wrappers.remove(record)
    assert statements == ["SAVEPOINT", "ROLLBACK TO SAVEPOINT", "RELEASE SAVEPOINT"]


def test_receivers_are_listed_in_the_order_of_their_calls_and_can_be_moved():
    signal = ModelSignal(use_caching=True)
    calls = []

    async def asynchronous(**_):
        calls.append(asynchronous)

    def first(**_):
        calls.append(first)

    def second(**_):
        calls.append(second)

    for function in (asynchronous, first, second):
        signal.connect(function, sender=Order)
    for expected in ([first, second, asynchronous], [second, first, asynchronous]):
        calls.clear()
        signal.send(Order)
        assert calls == signals.list_receivers(signal, Order) == expected
        signals.run_last(signal, Order, first)
    signals.run_first(signal, first)
    assert signals.list_receivers(signal, Order) == [first, second, asynchronous]
    assert signals.list_receivers(signal, Line) == []


def test_save_writes_each_table_and_says_whether_it_updated_a_row(tables, spy):
    calls = spy(models.SAVE_TABLE)
    gift = Gift.objects.create()
    gift.save_base(raw=True)
    assert [(models.parse_table_write(args, kwargs), result) for args, kwargs, result in calls] == [
        ((False, Order, "default"), False),
        ((False, Gift, "default"), False),
        ((True, Gift, "default"), True),
    ]


def test_update_gets_the_values_that_it_assigns(tables, spy):
    order = Order.objects.create()
    calls = spy(models.DO_UPDATE)
    order.name = "new"
    order.total = F("total") + 1
    order.save(update_fields=["name", "total"])
    [(args, kwargs, _)] = calls
    values = {field.name: value for field, value in models.parse_updated_values(args, kwargs).items()}
    assert values == {"name": "new", "total": F("total") + 1}


def test_collector_has_the_instances_and_reverses_them_after_the_deletion(tables, listen):
    order = Order.objects.create()
    lines = [order.lines.create(name=name) for name in "ab"]
    sent = []
    for signal in (pre_delete, post_delete):
        listen(signal, Line, lambda instance, **_: sent.append(instance.name))
    collector = models.Collector("default")
    collector.collect([order])
    assert set(models.get_collected(collector)[Line]) == set(lines)
    collector.delete()
    assert sent == ["a", "b", "b", "a"]


def test_bulk_create_calls_the_insert_method_for_each_batch(tables):
    batches = []

    def around(insert, instances, **options):
        batches.append(len(instances))
        assert {"fields", "on_conflict", "update_fields", "unique_fields"} <= options.keys()
        return insert(instances, **options)

    models.intercept_inserts(Tag.objects.all(), around).bulk_create([Tag(), Tag(), Tag()], batch_size=2)
    assert (batches, Tag.objects.count()) == ([2, 1], 3)


def test_relations_are_cached_by_accessor_name(tables):
    order = Order.objects.create()
    invoice = Invoice.objects.create(order=order)
    assert models.get_relation_cache(invoice) == {"order": order}
    assert models.get_relation_cache(order) == {"invoice": invoice}


def test_replaced_cache_is_read_through_its_own_methods():
    order = Order(pk=1)

    class Cache(dict):
        def __getitem__(self, name):
            return order

        def __contains__(self, name):
            return True

        def copy(self):
            return {"order": order}

    line = Line(order_id=1)
    models.set_relation_cache(line, Cache())
    assert Line.order.is_cached(line)
    assert line.order is order
    assert line.__getstate__()["_state"].fields_cache == {"order": order}


def test_prefetched_rows_are_in_one_attribute(tables):
    Order.objects.create()
    added = vars(Order.objects.prefetch_related("tags").get()).keys() - vars(Order.objects.get()).keys()
    assert added == {models.PREFETCH_CACHE}


def test_queryset_knows_whether_its_database_was_chosen():
    assert models.get_chosen_database(Tag.objects.all()) is None
    assert models.get_chosen_database(Tag.objects.using("other")) == "other"


def test_compiled_queryset_selects_the_concrete_fields_in_order(tables):
    tag = Tag.objects.create(name="new")
    statement = models.compile_queryset(Tag.objects.filter(pk=tag.pk), "default")
    with connection.cursor() as cursor:
        cursor.execute(statement.sql, statement.parameters)
        assert cursor.fetchall() == [(tag.pk, "new")]
    assert [column.target for column in statement.columns] == list(Tag._meta.concrete_fields)


def test_receivers_are_recognized_inside_the_wrappers_of_sentry(tables, listen, monkeypatch):
    """Otherwise, a save would not notice what a later receiver writes."""
    monkeypatch.setattr(Signal, "_live_receivers", Signal._live_receivers)
    integrations = {DjangoIntegration: DjangoIntegration()}
    client = SimpleNamespace(get_integration=integrations.get, is_active=lambda: False)
    monkeypatch.setattr(sentry_sdk, "get_client", lambda: client)
    patch_signals()
    connect(lambda order: order.name)
    listen(post_save, Order, lambda **_: Order.objects.update(name="numbered"), last=True)
    Order.objects.create(name="new")
    assert events() == [("created", "new"), ("updated", "numbered")]
