"""A changed row that the database hides has no event, and is logged. A deleted row is not logged."""

from contextlib import suppress

import pytest
from django.db import connection, transaction
from django.db.models.signals import post_delete, pre_delete
from django.test.utils import CaptureQueriesContext

from tests.support.connect.model_events import EVENTS, connect, deferring, events
from tests.support.connect.models import Gift, Line, Order, RushOrder, Tag
from tests.support.connect.row_security import row_security, set_tenant
from webhooks_app import defer_model_events, emit, emit_model_events, suppress_model_events
from webhooks_app.connect.hidden_rows import MAX_LOGGED_ROWS

__all__ = ["deferring"]


@pytest.fixture
def policy(tables):
    """An order's name is its tenant."""
    with row_security(Order, "name"):
        set_tenant("a")
        yield


def create(model=Order):
    return model.objects.create(name="a")


def get_name(row):
    return row.name


def list_logged(caplog):
    return [record.args[:2] for record in caplog.records if "could not be read" in record.getMessage()]


@pytest.mark.pg
@pytest.mark.parametrize("block", [transaction.atomic, defer_model_events])
@pytest.mark.parametrize("model", [Order, RushOrder, Gift])
def test_each_row_has_an_event_or_is_logged(policy, deferring, caplog, block, model):
    connect(get_name, model)
    with block():
        hidden = create(model)
        set_tenant("b")
        model.objects.create(name="b")
    assert events() == [("created", "b")]
    assert list_logged(caplog) == [(model._meta.label, hidden.pk)]
    assert "use one transaction for each tenant" in caplog.text


def save_and_add_line(order):
    order.save()
    order.lines.create()


def save_after_soft_deletion(order):
    for signal in (pre_delete, post_delete):
        signal.send(Order, instance=order)
    order.save()


def insert_again(order):
    Order.objects.all().delete()
    Order.objects.create(pk=order.pk, name="a")


@pytest.mark.pg
@pytest.mark.parametrize("then", [lambda order: None, lambda order: emit("other", {}), Order.delete])
@pytest.mark.parametrize(
    "change",
    [
        Order.save,
        lambda order: order.lines.create(),
        lambda order: order.tags.add(Tag.objects.create()),
        lambda order: emit_model_events(Order.objects.all()),
        save_and_add_line,
        save_after_soft_deletion,
        insert_again,
    ],
)
def test_every_kind_of_change_is_logged_once(policy, deferring, caplog, change, then):
    order = create()
    pk = order.pk
    connect(get_name, related=["lines"])
    with transaction.atomic():
        change(order)
        set_tenant("")
        then(order)
    assert not {"created", "updated"} & {event_type for event_type, _ in events()}
    assert list_logged(caplog) == [("connect.Order", pk)]


@pytest.mark.pg
def test_large_transaction_does_not_fill_the_log(policy, deferring, caplog):
    connect(get_name)
    for _ in range(2):
        with transaction.atomic():
            set_tenant("a")
            for _ in range(MAX_LOGGED_ROWS + 5):
                create()
            set_tenant("")
    assert len(list_logged(caplog)) == 2 * MAX_LOGGED_ROWS
    assert "Further rows" in caplog.messages[-1]


@pytest.mark.pg
def test_row_of_another_schema_is_logged(tables, deferring, caplog):
    connect(get_name)
    with transaction.atomic(), connection.cursor() as cursor:
        order = create()
        cursor.execute("CREATE SCHEMA other CREATE TABLE connect_order (LIKE public.connect_order)")
        cursor.execute("SET LOCAL search_path = other, public")
    with connection.cursor() as cursor:
        cursor.execute("RESET search_path; DROP SCHEMA other CASCADE")
    assert list_logged(caplog) == [("connect.Order", order.pk)]


def create_with_line(model=Order):
    order = create(model)
    order.lines.create()
    return order


def roll_back_block():
    with suppress(KeyError), transaction.atomic():
        create_with_line()
        raise KeyError


def roll_back_savepoint():
    savepoint = connection.savepoint()
    create_with_line()
    transaction.savepoint_rollback(savepoint)


def delete_suppressed():
    order = create_with_line()
    with suppress_model_events():
        order.delete()


def delete_softly():
    order = create()
    pre_delete.send(Order, instance=order)
    order.save()
    post_delete.send(Order, instance=order)


def move_to_new_key():
    order = create()
    old_pk = order.pk
    order.pk += 1_000
    order.save()
    Order.objects.filter(pk=old_pk).delete()


def insert_line_first():
    Line.objects.create(order_id=1_000)
    Order.objects.create(pk=1_000, name="a")


@pytest.mark.pg
@pytest.mark.parametrize("is_deferred", [False, True])
@pytest.mark.parametrize(
    "actions", [EVENTS, {"created": "created", "updated": "updated"}], ids=["all", "saves"]
)
def test_ordinary_deletions_and_rollbacks_are_not_logged(
    policy, caplog, listen, request, actions, is_deferred
):
    if is_deferred:
        request.getfixturevalue("deferring")
    connect(get_name, events=actions, related=["lines"])
    connect(get_name, Line, events=actions)
    listen(pre_delete, Order, lambda instance, **_: instance.total and instance.save())
    for write in (
        lambda: create_with_line().delete(),
        lambda: create_with_line(RushOrder).delete(),
        lambda: create_with_line(Gift).delete(),
        lambda: create_with_line() and Order.objects.all().delete(),
        lambda: Order.objects.create(name="a", total=1).delete(),
        roll_back_block,
        roll_back_savepoint,
        delete_suppressed,
        delete_softly,
        move_to_new_key,
        insert_line_first,
    ):
        with transaction.atomic():
            write()
        assert not list_logged(caplog), write


@pytest.mark.parametrize("sql", ["DELETE FROM connect_order", "UPDATE connect_order SET id = id + 1000"])
def test_row_that_sql_has_removed_is_not_logged_if_nothing_can_hide_it(tables, deferring, caplog, sql):
    connect(get_name)
    with transaction.atomic(), connection.cursor() as cursor:
        create()
        cursor.execute(sql)
    assert (events(), caplog.messages) == ([], [])


@pytest.mark.pg
def test_catalog_is_read_once_for_all_rows_that_sql_has_removed(tables, deferring):
    connect(get_name)
    for _ in range(2):
        with CaptureQueriesContext(connection) as queries, transaction.atomic():
            for _ in range(5):
                create()
            with connection.cursor() as cursor:
                cursor.execute("DELETE FROM connect_order")
        assert sum("row_security_active" in query["sql"] for query in queries) == 1
