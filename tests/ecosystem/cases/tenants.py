"""django-tenants keeps each tenant's rows in a schema, so different rows have the same primary key."""

import json
from contextlib import contextmanager
from itertools import cycle

from django.db import connection, models, transaction
from django_tenants.models import DomainMixin, TenantMixin
from django_tenants.utils import schema_context

import webhooks_app
from tests.ecosystem.project import database
from tests.ecosystem.project.case import Case, Row, load, save
from tests.ecosystem.project.delivering import deliver_all, receive
from webhooks_app.models import Endpoint, RowLock
from webhooks_app.worker import inline

SCHEMAS = ("a", "b")


class Tenant(TenantMixin):
    pass


class Domain(DomainMixin):
    pass


class Order(Row):
    class Meta:
        managed = False  # The public schema must not have the table.

    @property
    def schema_name(self):
        return connection.schema_name


class Line(models.Model):
    order = models.ForeignKey(Order, models.CASCADE, related_name="lines")

    class Meta:
        managed = False


class Plan(Row):
    """A model in the public schema, which all tenants share."""


def finish_tables():
    for schema in SCHEMAS:
        with connection.cursor() as cursor:
            cursor.execute(f"CREATE SCHEMA {schema}")
        with schema_context(schema), connection.schema_editor() as editor:
            editor.create_model(Order)
            editor.create_model(Line)


@transaction.atomic
def visit(*operations):
    """Run one operation in each schema. A single operation runs in all of them."""
    for schema, operation in zip(SCHEMAS, cycle(operations)):
        with schema_context(schema):
            operation()


def create_silently():
    with webhooks_app.suppress_model_events():
        visit(lambda: Order.objects.bulk_create([Order()]))


def rename():
    save(load(Order), name=f"in {connection.schema_name}")


def add_line():
    Line.objects.create(order_id=1)


def create_in_each_schema(step):
    step("create", lambda: visit(Order.objects.create))


def update_in_each_schema(step):
    create_silently()
    step("update", lambda: visit(rename))
    step(
        "update one row and add a line to the other",
        lambda: visit(lambda: save(load(Order), price=6), add_line),
    )
    step(
        "update one row and hide the other",
        lambda: visit(lambda: save(load(Order), price=7), lambda: save(load(Order), is_public=False)),
    )


def delete_in_one_schema(step):
    create_silently()
    step("delete one row and update the other", lambda: visit(lambda: load(Order).delete(), rename))


def defer_in_each_schema(step):
    @transaction.atomic
    def update():
        rename()
        add_line()

    create_silently()
    step("update", lambda: visit(update))


def defer_around_the_schemas(step):
    create_silently()
    step("update", transaction.atomic(lambda: visit(rename)))


def defer_in_one_schema_and_visit_both(step):
    @schema_context("a")
    @transaction.atomic
    def update():
        visit(rename)

    create_silently()
    step("update", update)


def update_a_shared_row(step):
    def update():
        visit(lambda: save(load(Plan), name=f"from {connection.schema_name}"))

    step("create", Plan.objects.create)
    step("update from each schema", update)
    step("defer the updates from each schema", transaction.atomic(update))
    step(
        "hide from one schema and show from the other",
        lambda: visit(lambda: save(load(Plan), is_public=False), lambda: save(load(Plan), is_public=True)),
    )


def check_current_code():
    webhooks_app.connect_model(
        Order,
        events={"updated": "order.updated"},
        serializer=lambda order: {"name": order.name},
        subject=lambda order: f"order/{order.pk}",
        related=["lines"],
        tenant=lambda _: connection.schema_name,
        backfill=select_orders,
    )
    check_debouncing()
    check_deferred_transaction()
    check_backfill()


@contextmanager
def select_orders(schema):
    with schema_context(schema):
        yield Order.objects.all()


def check_backfill():
    """An endpoint gets the row of its own schema, although the other one has the same key."""
    database.clear()
    create_silently()
    with webhooks_app.suppress_model_events():
        visit(rename)
    with receive(["order.*"], tenant="b") as receiver:
        webhooks_app.endpoints.backfill(Endpoint.objects.get(tenant_id="b"))
        inline.run_jobs()
        deliver_all()
    sent = [json.loads(body)["data"] for _, body in receiver.requests_by_name["in"]]
    assert sent == [{"name": "in b"}], sent


def check_deferred_transaction():
    """Each row is locked and serialized in its own schema, also if `emit()` is called in another one."""
    database.clear()
    RowLock.objects.all().delete()
    create_silently()
    with transaction.atomic():
        visit(rename, add_line)
        visit(rename, add_line)
        webhooks_app.emit("order.paid", {"name": "explicit"})
        visit(add_line, rename)
    names = [json.loads(body)["data"]["name"] for _, body in database.take_outbox_entries()]
    assert names == ["in a", "first", "explicit", "in b"], names
    assert RowLock.objects.count() == len(SCHEMAS)


def check_debouncing():
    """A debounced endpoint gets the newest event of the row in each schema, although their keys are equal."""
    database.clear()
    create_silently()
    with receive(["order.*"], debounce={"quiet_seconds": 1}) as receiver:
        visit(lambda: save(load(Order), name="older"))
        visit(rename)
        deliver_all()
    names = [json.loads(body)["data"]["name"] for _, body in receiver.requests_by_name["in"]]
    assert names == ["in a", "in b"], names


CASES = [
    Case(
        Order,
        lambda order: {"lines": order.lines.count()},
        [
            create_in_each_schema,
            update_in_each_schema,
            delete_in_one_schema,
            defer_in_each_schema,
            defer_around_the_schemas,
            defer_in_one_schema_and_visit_both,
        ],
        related=["lines"],
        tenant="schema_name",
        runs_usual=False,
        has_mirror=False,  # The mirror has only one schema.
    ),
    Case(Plan, lambda plan: {}, [update_a_shared_row], runs_usual=False),
]
