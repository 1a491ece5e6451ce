"""An event has the context variables, recipients and attributes of its own write, and not of a later one."""

import threading
from contextlib import suppress
from contextvars import ContextVar
from functools import partial, singledispatch, wraps

import pytest
from django.db import transaction
from django.db.models.signals import post_save
from django.utils import timezone, translation

from tests.support.connect.model_events import connect, events, names
from tests.support.connect.models import Line, Order, Tag
from webhooks_app import emit, emit_model_events
from webhooks_app.models import OutboxEntry

editor = ContextVar("editor", default=None)


def save(row, **values):
    for name, value in values.items():
        setattr(row, name, value)
    row.save()


def list_recipients():
    return list(OutboxEntry.objects.order_by("pk").values_list("type", "tenant_id"))


def test_serializer_has_the_context_of_the_save(tables):
    def describe_context(_):
        return [translation.get_language(), timezone.get_current_timezone_name(), editor.get()]

    connect(describe_context)
    default = describe_context(None)
    with transaction.atomic():
        Order.objects.create()
        token = editor.set("import")
        with translation.override("de"), timezone.override("Asia/Tokyo"):
            Order.objects.create()
        editor.reset(token)
        with translation.override("fr"):
            emit("done", {})
            assert describe_context(None) == ["fr", *default[1:]]
    assert events() == [("created", default), ("created", ["de", "Asia/Tokyo", "import"]), ("done", {})]
    assert describe_context(None) == default


def decorate(function):
    @wraps(function)
    def call(*args, **kwargs):
        return function(*args, **kwargs)

    return call


class VariableReader:
    def __init__(self, state):
        self.state = state

    def __call__(self, tenant):
        del tenant
        return self.state.tenant


def getattr_or_none(name, row):
    return getattr(row, name, None)


def read_variable(state, _):
    return state.tenant


def read_variable_after_row(_, *, state):
    return state.tenant


@pytest.mark.parametrize("options", [{}, {"only_if_changed": True}])
@pytest.mark.parametrize(
    "build_function",
    [
        lambda state: lambda _: state.tenant,
        lambda state: decorate(lambda _: state.tenant),
        lambda state: partial(read_variable, state),
        lambda state: partial(decorate(read_variable_after_row), state=state),
        VariableReader,
    ],
)
def test_tenant_from_a_thread_local_variable_is_that_of_the_write(tables, build_function, options):
    state = threading.local()
    orders = {tenant: Order.objects.create() for tenant in "ab"}
    connect(
        names("lines"),
        related=["lines"],
        tenant=build_function(state),
        identity=decorate(partial(getattr_or_none, "pk")),
        channels=lambda order: [order],
        **options,
    )
    with transaction.atomic():
        for tenant, order in orders.items():
            state.tenant = tenant
            order.lines.create(name=tenant)
            Order.objects.create()
        del state.tenant
    entries = OutboxEntry.objects.order_by("pk")
    assert events() == [("updated", "a"), ("created", ""), ("updated", "b"), ("created", "")]
    assert [entry.tenant_id for entry in entries] == ["a", "a", "b", "b"]
    assert entries[0].identity_id == str(orders["a"].pk)


def dispatch_to_name(default):
    function = singledispatch(default)
    function.register(Order, lambda order: order.name)
    return function


def prefer_name(default):
    @wraps(default)
    def read_name(row):
        with suppress(Exception):
            return row.name
        return default(row)

    return read_name


@pytest.mark.parametrize("decorator", [dispatch_to_name, prefer_name])
def test_decorator_that_reads_the_row_gets_it(tables, decorator):
    state = threading.local()
    connect(bool, tenant=lambda _: state.tenant, identity=decorator(lambda _: "nobody"))
    with transaction.atomic():
        for tenant in "ab":
            state.tenant = tenant
            Order.objects.create(name=f"user-{tenant}")
    entries = OutboxEntry.objects.order_by("pk")
    assert list(entries.values_list("tenant_id", "identity_id")) == [("a", "user-a"), ("b", "user-b")]


@pytest.mark.parametrize("options", [{}, {"only_if_changed": True}])
def test_shared_row_that_is_saved_for_two_tenants_reaches_both(tables, options):
    state = threading.local()
    order = Order.objects.create()
    connect(lambda row: row.total, tenant=lambda _: state.tenant, **options)
    with transaction.atomic():
        for tenant in "ab":
            state.tenant = tenant
            save(order, total=order.total + 1)
    assert list_recipients() == [("updated", "a"), ("updated", "b")]


def test_saves_with_the_same_queryset_of_channels_emit_one_event(tables):
    Tag.objects.create(name="a")
    connect(lambda row: row.total, channels=lambda _: Tag.objects.values_list("name", flat=True))
    with transaction.atomic():
        save(Order.objects.create(), total=1)
    assert events() == [("created", 1)]


def test_many_to_many_change_has_the_attributes_of_its_moment(tables):
    order = Order.objects.create()
    connect(names("tags"), tenant=lambda row: row.shop)
    with transaction.atomic():
        order.shop = "a"
        order.tags.add(Tag.objects.create())
        order.shop = "b"
    assert list_recipients() == [("updated", "a")]


@pytest.mark.parametrize(
    "write", [lambda order: order.lines.create(), lambda _: emit_model_events(Order.objects.all())]
)
@pytest.mark.parametrize("emits", [False, True])
def test_change_without_an_instance_has_the_attributes_of_the_save(tables, emits, write):
    connect(names("lines"), related=["lines"], condition=lambda row: not hasattr(row, "is_import"))
    order = Order()
    with transaction.atomic():
        save(order, is_import=True)
        if emits:
            emit("saved", {})
        write(order)
    assert events() == ([("saved", {})] if emits else [])


@pytest.mark.parametrize("options", [{"only_if_changed": True}, {"condition": lambda order: order.total}])
def test_save_without_an_event_keeps_its_context_when_a_receiver_emits(tables, listen, options):
    def save_as(tenant, order, **values):
        token = editor.set(tenant)
        save(order, **values)
        editor.reset(token)

    first, second = Order.objects.create(), Order.objects.create()
    connect(lambda order: [order.total, editor.get()], tenant=lambda order: order and editor.get(), **options)
    listen(post_save, Order, lambda instance, **_: instance.total and emit("paid", {}), last=True)
    with transaction.atomic():
        save_as("a", first)
        save_as("b", second, total=1)
    assert events() == [("created" if "condition" in options else "updated", [1, "b"]), ("paid", {})]


@pytest.mark.parametrize("line_count", [0, 1, 3])
def test_save_without_an_event_keeps_its_attributes_when_a_receiver_emits(tables, listen, line_count):
    connect(names("lines"), related=["lines"], condition=lambda order: not hasattr(order, "is_import"))
    listen(post_save, Line if line_count else Order, lambda **_: emit("saved", {}), last=True)
    order = Order()
    order.is_import = True
    with transaction.atomic():
        order.save()
        for _ in range(line_count):
            order.lines.create()
    assert events() == [("saved", {})] * (line_count or 1)
