"""A row gets its event before the session stops showing it. A row that is hidden anyway is logged."""

from contextlib import suppress

import pytest
from django.db import connection, transaction
from django.db.models.signals import post_delete, pre_delete
from django.test.utils import CaptureQueriesContext

from tests.support.connect.model_events import EVENTS, connect, events
from tests.support.connect.models import Gift, Line, Order, RushOrder, Tag
from tests.support.connect.row_security import row_security, set_tenant
from webhooks_app import emit, emit_model_events, suppress_model_events
from webhooks_app.connect.hidden_rows import MAX_LOGGED_ROWS
from webhooks_app.models import OutboxEntry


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


def execute(statement):
    with connection.cursor() as cursor:
        cursor.execute(statement)


def set_tenant_unnoticed(tenant):
    connection.connection.execute("SELECT set_config('app.tenant', %s, false)", [tenant])


def list_tenants():
    return list(OutboxEntry.objects.order_by("pk").values_list("tenant_id", flat=True))


@pytest.mark.pg
@pytest.mark.parametrize(
    "switch",
    [
        "SELECT set_config('app.tenant', '{}', true)",
        "SET LOCAL app.tenant = '{}'",
        "/* Next. */ set app.tenant to '{}'",
        "SELECT pg_temp.use_tenant('{}')",
        "SELECT * FROM pg_temp.use_tenant('{}')",
        "DO $$ BEGIN PERFORM pg_temp.use_tenant('{}'); END $$",
    ],
)
@pytest.mark.parametrize("model", [Order, Gift])
def test_each_tenant_of_a_transaction_gets_one_event(policy, caplog, model, switch):
    execute(
        "CREATE OR REPLACE FUNCTION pg_temp.use_tenant(text) RETURNS text LANGUAGE sql "
        "AS $$ SELECT set_config('app.tenant', $1, true) $$"
    )
    connect(lambda order: [order.total, order.lines.count()], model, related=["lines"], tenant="name")
    with transaction.atomic():
        for tenant in "ab":
            execute(switch.format(tenant))
            order = model.objects.create(name=tenant)
            for _ in range(3):
                order.lines.create()
                order.total += 1
                order.save()
        execute("RESET app.tenant")
    assert (events(), list_tenants(), caplog.messages) == ([("created", [3, 3])] * 2, ["a", "b"], [])


@pytest.mark.pg
def test_policy_of_a_related_table_does_not_empty_the_data(tables):
    connect(lambda order: order.lines.count(), related=["lines"])
    with row_security(Line, "name"), transaction.atomic():
        for tenant in "ab":
            set_tenant(tenant)
            Order.objects.create().lines.create(name=tenant)
    assert events() == [("created", 1), ("created", 1)]


@pytest.mark.pg
def test_switch_that_is_rolled_back_loses_nothing(policy):
    connect(get_name)
    with transaction.atomic():
        create()
        with suppress(KeyError), transaction.atomic():
            set_tenant("b")
            raise KeyError
        set_tenant("c")
    assert events() == [("created", "a")]


@pytest.mark.pg
def test_own_statements_do_not_split_an_event_if_there_is_no_policy(tables):
    connect(lambda order: order.total)
    with CaptureQueriesContext(connection) as queries, transaction.atomic():
        order = create()
        for _ in range(3):
            execute("SET LOCAL statement_timeout = '1min'")
            order.total += 1
            order.save()
    assert events() == [("created", 3)]
    assert sum("pg_policy" in query["sql"] for query in queries) == 1
    assert connection.execute_wrappers == []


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
@pytest.mark.parametrize("then", [lambda order: None, lambda order: emit("other", {})])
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
def test_every_kind_of_change_is_logged_once(policy, caplog, change, then):
    order = create()
    pk = order.pk
    connect(get_name, related=["lines"])
    with transaction.atomic():
        change(order)
        set_tenant_unnoticed("")
        then(order)
    assert not {"created", "updated"} & {event_type for event_type, _ in events()}
    assert list_logged(caplog) == [("connect.Order", pk)]


@pytest.mark.pg
def test_large_transaction_does_not_fill_the_log(policy, caplog):
    connect(get_name)
    for _ in range(2):
        with transaction.atomic():
            set_tenant("a")
            for _ in range(MAX_LOGGED_ROWS + 5):
                create()
            set_tenant_unnoticed("")
    assert len(list_logged(caplog)) == 2 * MAX_LOGGED_ROWS
    assert "Further rows" in caplog.messages[-1]


@pytest.mark.pg
def test_row_of_another_search_path_gets_its_event(tables):
    connect(get_name)
    with transaction.atomic(), connection.cursor() as cursor:
        create()
        cursor.execute("CREATE SCHEMA other CREATE TABLE connect_order (LIKE public.connect_order)")
        cursor.execute("SET LOCAL search_path = other, public")
    with connection.cursor() as cursor:
        cursor.execute("RESET search_path; DROP SCHEMA other CASCADE")
    assert events() == [("created", "a")]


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
@pytest.mark.parametrize(
    "actions", [EVENTS, {"created": "created", "updated": "updated"}], ids=["all", "saves"]
)
def test_ordinary_deletions_and_rollbacks_are_not_logged(policy, caplog, listen, actions):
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
def test_row_that_sql_has_removed_is_not_logged_if_nothing_can_hide_it(tables, caplog, sql):
    connect(get_name)
    with transaction.atomic(), connection.cursor() as cursor:
        create()
        cursor.execute(sql)
    assert (events(), caplog.messages) == ([], [])


@pytest.mark.pg
def test_catalog_is_read_once_for_all_rows_that_sql_has_removed(tables):
    connect(get_name)
    for _ in range(2):
        with CaptureQueriesContext(connection) as queries, transaction.atomic():
            for _ in range(5):
                create()
            with connection.cursor() as cursor:
                cursor.execute("DELETE FROM connect_order")
        assert sum("row_security_active" in query["sql"] for query in queries) == 1
