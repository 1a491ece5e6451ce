"""Which locks a transaction takes, what they cost, and where they work."""

from contextlib import closing
from urllib.parse import urlsplit

import pytest
from django.db import IntegrityError, connection, connections, transaction
from django.db.models.signals import post_save
from psycopg import IsolationLevel

from scripts.services import PgBouncer
from tests.connect.bulk.models import Account, Board, Cafe, Card, Column, Member, Place
from tests.support.connect.model_events import connect, count_queries, events
from tests.support.plugins.servers import requires
from tests.support.timeouts import TIMEOUT_SECONDS
from tests.support.waiting import wait_for
from webhooks_app import emit, emit_model_events
from webhooks_app.connect import outbox, turns
from webhooks_app.connect.changes import flush
from webhooks_app.models import OutboxEntry, RowLock

from .configurations import OPTIONS, Configuration
from .mirror import Mirror
from .models import Customer, InternalOrder, Order, Product, Tag
from .shop import change, create_order, create_shop, load
from .workers import Worker

pytestmark = pytest.mark.pg


@pytest.fixture
def thread_settings(monkeypatch):
    """The settings that new threads get. The connection of the test keeps the original ones."""
    settings = connections.settings["default"]
    settings = {**settings, "OPTIONS": {**settings["OPTIONS"]}}
    monkeypatch.setitem(connections.settings, "default", settings)
    return settings


def run_sql(statement):
    with connection.cursor() as cursor:
        cursor.execute(statement)
        return cursor.fetchone() if cursor.description else None


def test_lock_of_the_project_on_an_order_does_not_delay_its_lines(schedule):
    schedule.connect(Configuration())
    shop = create_shop()
    holder, writer = schedule.begin(2)
    holder.write(lambda: Order.objects.select_for_update(no_key=True).get())
    writer.write(change, shop.line, name="new")
    writer.commit()
    assert writer.future.done()
    holder.commit()
    schedule.check()


def test_large_commit_neither_fills_the_lock_table_nor_delays_another_tenant(schedule):
    schedule.connect(
        Configuration(), lambda order: {"id": order.pk}, related=["customer__email", "tags__name"]
    )
    shop = create_shop()
    tag = Tag.objects.create()
    shop.order.tags.add(tag)
    customers = Customer.objects.bulk_create(Customer(organization=shop.organizations[1]) for _ in range(150))
    large, small = schedule.begin(2)
    large.write(Order.objects.bulk_create, [Order(customer=customer) for customer in customers])
    large.write(lambda: tag.orders.add(*Order.objects.exclude(pk=shop.order.pk)))
    large.write(Customer.objects.filter(pk__gte=customers[0].pk).update, email="new")
    large.commit(pause_after=1)
    assert run_sql(f"SELECT count(*) FROM pg_locks WHERE pid = {large.worker.pid}")[0] < 50
    small.write(change, shop.customers[0], email="new")
    small.write(lambda: create_order(shop.customers[0]).tags.add(tag))
    small.commit()
    assert small.future.done()
    assert not large.future.done()
    schedule.check()


@pytest.mark.parametrize("owner", ["none", "row", "parent"])
def test_late_row_whose_lock_is_held_by_a_transaction_that_waits_for_the_anchor(schedule, owner):
    schedule.connect(Configuration(owner=owner))
    shop = create_shop()
    mover, holder = schedule.begin(2)
    mover.write(change, shop.customers[1], organization=shop.organizations[2])
    order = create_order(shop.customers[1])
    holder.write(change, order, name="held")
    holder.write(emit, "explicit", {})
    mover.commit()
    assert not mover.future.done()
    holder.commit()
    schedule.check()


@pytest.mark.parametrize("owner", ["none", "row"])
def test_rows_that_the_project_has_locked_can_emit_in_any_order(schedule, owner):
    schedule.connect(Configuration(owner=owner))
    shop = create_shop()
    later_order = create_order(shop.customers[0])
    emitter, other = schedule.begin(2)
    emitter.write(lambda: list(Order.objects.select_for_update().order_by("pk")))
    emitter.write(change, later_order, name="new")
    emitter.write(emit, "explicit", {})
    other.write(change, shop.customers[0], email="new")
    other.commit()
    emitter.write(change, shop.order, name="new")
    emitter.write(emit, "explicit", {})
    emitter.commit()
    schedule.check()


@pytest.mark.parametrize("awaited", ["key check", "lock of the app"])
def test_lock_timeout_of_the_project_ends_a_commit(schedule, awaited):
    schedule.connect(Configuration())
    shop = create_shop()
    holder, waiter = schedule.begin(2)
    if awaited == "key check":
        holder.write(lambda: list(Customer.objects.select_for_update()))
    else:
        holder.write(change, shop.line, name="new")
        holder.write(emit, "explicit", {})
    waiter.write(run_sql, "SET LOCAL lock_timeout = '50ms'")
    waiter.write(create_order, shop.customers[0])
    waiter.write(change, shop.order, name="new")
    waiter.commit()
    assert "lock timeout" in str(waiter.future.exception(TIMEOUT_SECONDS))


def test_lock_timeout_of_the_project_survives_a_late_row(schedule):
    timeouts = set()

    def serialize(order):
        timeouts.add(run_sql("SHOW lock_timeout")[0])
        return {"id": order.pk}

    schedule.connect(Configuration(), serialize)
    shop = create_shop()
    (mover,) = schedule.begin(1)
    mover.write(run_sql, "SET LOCAL lock_timeout = '77s'")
    mover.write(change, shop.customers[1], organization=shop.organizations[2])
    create_order(shop.customers[1])
    timeouts.clear()
    mover.commit()
    assert timeouts == {"77s"}
    schedule.check()


def test_late_row_whose_event_is_gone_leaves_its_tenant_with_the_data_that_it_had(schedule):
    schedule.connect(Configuration())
    shop = create_shop()
    change(shop.organizations[2], name="secret")
    (mover,) = schedule.begin(1)
    mover.write(change, shop.customers[1], organization=shop.organizations[2])
    create_order(shop.customers[1])
    schedule.mirror.receive()
    OutboxEntry.objects.all().delete()
    mover.commit()
    schedule.check()
    assert [(action, data["organization"]) for action, data in events()] == [
        ("deleted", "old"),
        ("created", "secret"),
    ]


@pytest.mark.parametrize("write", ["line", "deletion"])
def test_event_of_a_proxy_says_nothing_about_the_receivers_of_its_model(schedule, write):
    schedule.connect(Configuration(option="changes"))
    shop = create_shop()
    connect(lambda _: "secret", InternalOrder, tenant=lambda _: "staff", events={"updated": "internal"})
    (writer,) = schedule.begin(1)
    writer.write(load(shop.order).lines.create if write == "line" else Order.objects.all().delete)
    if write == "line":
        InternalOrder.objects.get().save()
    else:  # The deletion holds the row, so a save would wait.
        emit_model_events(InternalOrder.objects.all())
    writer.commit()
    schedule.check()


def test_rows_of_a_parent_and_its_child_are_locked_in_one_order(schedule):
    account = Account.objects.create()
    first_cafe, held_cafe, last_cafe = (Cafe.objects.create(account=account) for _ in range(3))
    connect(lambda _: {"id": 0}, Cafe, events={"updated": "cafe"})
    connect(lambda _: {"id": 0}, Place, events={"updated": "place"})
    holder, first, second = schedule.begin(3)

    def announce(model, *cafes):
        emit_model_events(model.objects.filter(pk__in=[cafe.pk for cafe in cafes]))

    holder.write(announce, Place, held_cafe)
    holder.write(emit, "explicit", {})
    first.write(announce, Cafe, first_cafe, held_cafe)
    first.write(announce, Place, last_cafe)
    second.write(announce, Cafe, last_cafe)
    second.write(announce, Place, first_cafe)
    for started in (first, second):
        started.write(emit, "explicit", {})
    schedule.commit([0, 1, 2], pause_after=0)
    for started in schedule.transactions:
        started.future.result(TIMEOUT_SECONDS)
    assert [name for name, _ in events()].count("explicit") == 3


@pytest.mark.parametrize("deleted", ["tag", "customer"])
def test_deletion_locks_the_dependents_of_a_shared_row_first_as_django_does(schedule, deleted):
    schedule.connect(Configuration())
    shop = create_shop()
    tag = shop.order.tags.create()
    row = tag if deleted == "tag" else shop.customers[0]
    writer, deleter = schedule.begin(2)
    writer.write(
        lambda: load(shop.order).tags.remove(tag) if deleted == "tag" else change(shop.order, name="a")
    )
    deleter.write(load(row).delete)
    writer.write(change, row, name="new")
    schedule.commit([0, 1], pause_after=0)
    schedule.check()


def test_receiver_that_completes_a_row_runs_without_the_locks_of_its_anchors(schedule, listen):
    def complete(instance, **_):
        instance.lines.create()
        change(tag, name="counted")

    shop = create_shop()
    tag = Tag.objects.create()
    Order.objects.all().delete()
    schedule.connect(Configuration(), lambda order: {"id": order.pk, "line": order.lines.get().pk})
    listen(post_save, Order, complete)
    (other,) = schedule.begin(1)
    other.write(change, tag, name="other")
    other.write(change, shop.customers[0], email="other")
    with closing(Worker()) as creator:
        created = creator.submit(create_order, shop.customers[0])
        wait_for(lambda: run_sql(f"SELECT pg_blocking_pids({creator.pid})")[0])
        other.commit()
        created.result(TIMEOUT_SECONDS)
    schedule.check()
    assert [name for name, _ in events()] == ["created"]


@pytest.mark.parametrize("split_by", ["size", "event_id"])
def test_counters_are_locked_in_order_if_the_events_take_several_statements(schedule, monkeypatch, split_by):
    options = {"related": [], "tenant": "customer_id", "include_many_to_many": False}
    if split_by == "size":
        monkeypatch.setattr(outbox, "MAX_BATCH_BYTES", 0)
    else:
        options["event_id"] = lambda order: f"{order.pk}-{order.name}"
    schedule.connect(Configuration(owner="parent"), lambda order: {"id": order.pk}, **options)
    customers = create_shop().customers[:2]
    first, second = schedule.begin(2)
    for one, other in zip(customers, reversed(customers), strict=True):
        first.write(create_order, one)
        second.write(create_order, other)
    schedule.commit([0, 1], pause_after=2)
    second.resume()
    first.resume()
    for started in (first, second):
        started.future.result(TIMEOUT_SECONDS)
    schedule.mirror.receive()
    assert (len(schedule.mirror.rows), schedule.mirror.wrong_numbers) == (5, [])


@pytest.mark.parametrize("deleted", ["tag", "product"])
def test_row_that_is_attached_during_a_deletion_is_not_detached_silently(schedule, deleted):
    """One of the two transactions fails its key check, as it can without the app."""
    schedule.connect(Configuration())
    shop = create_shop()
    row = (Tag if deleted == "tag" else Product).objects.create(name="doomed")
    other_order = create_order(shop.customers[1])
    other_order.tags.add(row) if deleted == "tag" else other_order.lines.create(product=row)
    deleter, attacher = schedule.begin(2)
    attacher.write(
        lambda: load(shop.order).tags.add(row) if deleted == "tag" else change(shop.line, product=row)
    )

    def pause_before_the_first_write(execute, sql, *arguments):
        if sql.startswith(("DELETE", "UPDATE")):
            deleter.pause()
        return execute(sql, *arguments)

    def delete():
        with connection.execute_wrapper(pause_before_the_first_write):
            load(row).delete()

    deleter.write(delete)
    attacher.commit()
    deleter.resume()
    deleter.commit()
    errors = [type(started.future.exception(TIMEOUT_SECONDS)) for started in (deleter, attacher)]
    assert set(errors) == {IntegrityError, type(None)}
    schedule.mirror.receive()
    assert schedule.mirror.compare(schedule.read_database()) == {}


def test_deletion_is_later_than_the_update_that_it_has_waited_for(schedule):
    """A receiver compares the times, because the row has got another owner."""
    schedule.connect(Configuration(owner="parent"))
    shop = create_shop()
    mover, deleter = schedule.begin(2)
    mover.write(change, shop.order, customer=Customer.objects.create(organization=shop.organizations[0]))
    deleter.write(load(shop.order).delete)
    schedule.commit([0, 1], pause_after=0)
    schedule.check()
    assert OutboxEntry.objects.latest("occurred_at").type == "deleted"


def test_lock_of_a_deleted_row_is_removed(tables):
    Configuration().connect(related=["lines"], tenant="customer_id")
    order = create_shop().order
    assert RowLock.objects.count() == 1
    order.delete()
    assert RowLock.objects.count() == 0


@pytest.mark.parametrize("chosen_in", ["settings", "transaction"])
def test_stricter_isolation_locks_the_rows_of_the_project(schedule, thread_settings, chosen_in):
    schedule.connect(Configuration(owner="none"))
    shop = create_shop()
    RowLock.objects.all().delete()
    if chosen_in == "settings":
        thread_settings["OPTIONS"]["isolation_level"] = IsolationLevel.REPEATABLE_READ
    holder, writer = schedule.begin(2)
    if chosen_in == "transaction":
        writer.write(run_sql, "SET TRANSACTION ISOLATION LEVEL REPEATABLE READ")
    holder.write(lambda: Order.objects.select_for_update(no_key=True).get())
    writer.write(change, shop.line, name="new")
    writer.commit()
    assert not writer.future.done()
    holder.commit()
    schedule.check()
    assert not RowLock.objects.exists()


def move_a_customer_while_it_gains_an_order(schedule):
    """Use plain threads, because the steps of a schedule need the process IDs of the server."""
    schedule.connect(Configuration(owner="parent"))
    shop = create_shop()

    @transaction.atomic
    def move():
        change(shop.customers[0], organization=shop.organizations[1], email="100% 'new'")
        creator.submit(create_order, shop.customers[0]).result(TIMEOUT_SECONDS)

    with closing(Worker()) as mover, closing(Worker()) as creator:
        mover.submit(move).result(TIMEOUT_SECONDS)
    schedule.check()
    assert len(schedule.mirror.rows) == 2


def test_prepared_statements(schedule, thread_settings):
    thread_settings["OPTIONS"] |= {"server_side_binding": True, "prepare_threshold": 0}
    move_a_customer_while_it_gains_an_order(schedule)


@requires("pgbouncer")
def test_transaction_pooler(schedule, thread_settings, postgres_url):
    with PgBouncer(f"{postgres_url.rpartition('/')[0]}/{thread_settings['NAME']}") as pooler:
        thread_settings["PORT"] = urlsplit(pooler.url).port
        move_a_customer_while_it_gains_an_order(schedule)


# Each write with the number of its statements, if the serializer runs none.
COSTS = {
    "create": (lambda shop: create_order(shop.customers[0]), 4),
    "save": (lambda shop: shop.order.save(), 4),
    "save a line": (lambda shop: shop.line.save(), 5),
    "change the email": (lambda shop: change(shop.customers[0], email="new"), 10),
}


@pytest.mark.parametrize("write", COSTS)
def test_round_trips(tables, write):
    related = ["lines", "customer__email"]
    connect(
        lambda order: order.pk,
        Order,
        related=related,
        tenant="customer_id",
        owner=lambda row: ("order", row.pk),
    )
    shop = create_shop()
    function, count = COSTS[write]
    assert count_queries(lambda: function(shop)) == count


@pytest.mark.parametrize("order_count", [1, 20])
def test_counters_on_a_long_path_are_predicted_without_further_queries(tables, order_count):
    """Each event reads its customer and organization. The locks take no query for each row."""
    connect(
        lambda order: order.pk,
        Order,
        related=["customer__email"],
        tenant="customer.organization.region_id",
        owner=lambda row: ("order", row.pk),
    )
    customer = create_shop().customers[1]
    for _ in range(order_count):
        create_order(customer)
    assert count_queries(lambda: change(customer, email="new")) <= 11 + 2 * order_count


def test_commit_that_has_started_too_often_says_so_and_waits(schedule, monkeypatch, caplog):
    monkeypatch.setattr(turns, "MAX_STARTS", 2)
    schedule.connect(Configuration())
    shop = create_shop()
    mover, holder = schedule.begin(2)
    mover.write(change, shop.customers[1], organization=shop.organizations[2])
    order = create_order(shop.customers[1])
    holder.write(change, order, name="held")
    holder.write(emit, "explicit", {})
    mover.commit()
    wait_for(lambda: "has released its locks" in caplog.text)
    holder.write(transaction.set_rollback, True)
    holder.commit()
    schedule.check()


@pytest.mark.slow
@pytest.mark.parametrize("statistics", ["none", "current"])
def test_last_events_and_locks_are_found_by_index_beside_many_others(tables, statistics):
    Configuration(option="changes").connect()
    order = create_shop().order
    run_sql(
        """
        INSERT INTO webhooks_app_outboxentry
            (event_id, type, environment, body, occurred_at, failures, row_key)
        SELECT 'evt_' || n, 'updated', 'live', '', now(), 0, md5((n / 5000)::text)
        FROM generate_series(1, 30000) n;
        INSERT INTO webhooks_app_rowlock SELECT n, 1 FROM generate_series(1, 30000) n
        """
    )
    if statistics == "current":
        run_sql("ANALYZE webhooks_app_outboxentry, webhooks_app_rowlock")
    count_reads = """
        SELECT sum(seq_tup_read + idx_tup_fetch)
        FROM pg_stat_xact_user_tables
        WHERE relname IN ('webhooks_app_outboxentry', 'webhooks_app_rowlock')
    """
    with transaction.atomic():
        (before,) = run_sql(count_reads)
        change(order.customer, email="new")
        change(order, name="new")
        flush("default", is_final=True)
        (after,) = run_sql(count_reads)
    assert 0 < after - before < 50


@pytest.mark.parametrize("option", ["plain", "changes"])
def test_cascade_of_the_database_during_a_move(schedule, option):
    """The deleted votes queue a change of their card before its own deletion."""
    schedule.connect(Configuration("cards", option))
    boards = [Board.objects.create() for _ in range(2)]
    columns = [Column.objects.create(board=board) for board in boards]
    parent = Card.objects.create(column=columns[0])
    card = Card.objects.create(column=columns[1], parent=parent)
    card.votes.create(member=Member.objects.create())
    mover, deleter = schedule.begin(2)
    mover.write(change, columns[1], board=boards[0])
    deleter.write(load(parent).delete)
    schedule.commit([0, 1], pause_after=0)
    schedule.check()


@pytest.mark.parametrize("option", ["plain", "changes"])
@pytest.mark.parametrize("write", ["save", "deletion"])
def test_early_row_is_written_again_after_its_customer_has_moved(schedule, option, write):
    schedule.connect(Configuration(option=option))
    shop = create_shop()
    (writer,) = schedule.begin(1)
    writer.write(create_order, shop.customers[1])
    writer.write(emit, "explicit", {})
    change(shop.customers[1], organization=shop.organizations[2])
    orders = Order.objects.filter(name="new")
    writer.write(lambda: change(orders.get(), name="newer") if write == "save" else orders.delete())
    writer.write(emit, "explicit", {})
    writer.commit()
    schedule.check()


def test_counter_of_a_concurrent_event_is_locked_before_the_anchors(schedule):
    schedule.connect(Configuration(owner="parent"))
    shop = create_shop()
    (writer,) = schedule.begin(1)
    writer.write(change, shop.order, customer=shop.customers[1])
    change(shop.customers[0], organization=shop.organizations[2])
    writer.commit()
    schedule.check()
    first = next(each.sql for each in writer.worker.statements if "webhooks_app_ownersequence" in each.sql)
    assert f'''unnest('{{"{shop.regions[1].pk}","{shop.regions[2].pk}"}}''' in first


def attach_without_an_event(shop, customer, option):
    if option == "condition":
        shop.order = create_order(customer)
    elif option == "changes":
        change(shop.order, customer=customer)
    else:
        Order.objects.update(customer=customer)


@pytest.mark.parametrize("option", OPTIONS)
@pytest.mark.parametrize("write", ["line", "deletion", "move"])
@pytest.mark.parametrize("emits", ["never", "before the attachment", "last"])
def test_row_that_is_attached_without_an_event_is_first_read_after_the_write(schedule, option, write, emits):
    """The row's state then includes the write to its customer, which receivers do not know of."""
    schedule.connect(Configuration(option=option), lambda order: {"id": order.pk})
    shop = create_shop()
    name = "c" if option == "condition" else ""
    customer = Customer.objects.create(organization=shop.organizations[0], name=name)
    (writer,) = schedule.begin(1)
    writer.write(change, customer, organization=shop.organizations[1], name="a")
    if emits == "before the attachment":
        writer.write(emit, "explicit", {})
    attach_without_an_event(shop, customer, option)
    order = load(shop.order)
    writes = {
        "line": order.lines.create,
        "deletion": order.delete,
        "move": lambda: change(order, customer=shop.customers[1]),
    }
    writer.write(writes[write])
    if emits == "last":
        writer.write(emit, "explicit", {})
    writer.commit()
    schedule.mirror = Mirror(tolerates_deletions=option == "condition")
    if (option, write) == ("condition", "move"):  # The row arrives as `updated`, as the manual says.
        schedule.mirror.receive()
        schedule.mirror.wrong_events.clear()
    schedule.check()


@pytest.mark.parametrize("option", OPTIONS)
@pytest.mark.parametrize("write", ["save", "update"])
@pytest.mark.parametrize("has_emit", [False, True])
def test_row_that_is_attached_without_an_event_during_the_write(schedule, option, write, has_emit):
    """The lookup after the statement finds the row, whose earlier state has not been read."""
    schedule.connect(Configuration(option=option), lambda order: {"id": order.pk})
    shop = create_shop()
    name = "c" if option == "condition" else ""
    customer = Customer.objects.create(organization=shop.organizations[0], name=name)
    values = {"organization": shop.organizations[1], "name": "a"}
    (writer,) = schedule.begin(1)

    def pause_before_the_update(execute, sql, *arguments):
        if sql.startswith("UPDATE"):
            writer.pause()
        return execute(sql, *arguments)

    def move():
        with connection.execute_wrapper(pause_before_the_update):
            if write == "save":
                change(customer, **values)
            else:
                Customer.objects.filter(pk=customer.pk).update(**values)

    writer.write(move)
    attach_without_an_event(shop, customer, option)
    writer.resume()
    if has_emit:
        writer.write(emit, "explicit", {})
    writer.commit()
    schedule.check()


@pytest.mark.parametrize("shape", ["orders", "addresses"])
def test_late_row_meets_the_condition_only_after_the_save_of_its_customer(schedule, shape):
    """With the addresses, `related` covers every column of a customer instead of naming some."""
    schedule.connect(Configuration(shape, "condition"))
    customer = Customer.objects.create(organization=create_shop().organizations[0], name="c")
    (writer,) = schedule.begin(1)
    customer.name = "a"
    writer.write(customer.save)
    create_order(customer)
    writer.commit()
    schedule.check()


@pytest.mark.parametrize("option", OPTIONS)
@pytest.mark.parametrize("has_emit", [False, True])
@pytest.mark.parametrize("changed", ["email", "organization"])
def test_row_leaves_a_customer_that_has_changed_since_it_joined(schedule, option, has_emit, changed):
    """Leaving does not alter the row's event, and the commit no longer finds that customer on its path."""
    schedule.connect(
        Configuration(option=option), lambda order: {"id": order.pk, "email": order.customer.email}
    )
    shop = create_shop()
    old = {"organization": shop.organizations[0], "email": "other" if has_emit else "old"}
    new = {changed: "new" if changed == "email" else shop.organizations[1]}
    joined, last = (Customer.objects.create(**values) for values in (old, old | new))
    (writer,) = schedule.begin(1)
    writer.write(Order.objects.update, customer=joined)
    if has_emit:
        writer.write(emit, "explicit", {})
    change(joined, **new)
    writer.write(Order.objects.update, customer=last)
    writer.commit()
    schedule.check()


def test_repeated_update_that_alters_no_event_emits_nothing(schedule):
    schedule.connect(Configuration())
    create_shop()
    count = OutboxEntry.objects.count()
    with transaction.atomic():
        for code in (1, 2):
            Order.objects.update(code=code)
    assert OutboxEntry.objects.count() == count
