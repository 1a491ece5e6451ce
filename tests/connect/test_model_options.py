"""The options of `connect_model()`, and the project code that it must not break."""

import json
import warnings
from contextlib import suppress
from datetime import UTC, datetime, timedelta, timezone
from decimal import Decimal
from enum import IntFlag
from ipaddress import ip_address, ip_interface, ip_network
from types import SimpleNamespace

import pytest
from django.contrib.auth.models import Group
from django.db import connection, transaction
from django.db.models import F
from django.db.models.signals import m2m_changed, post_delete, post_save
from django.urls import path
from factory.django import mute_signals
from rest_framework import serializers
from rest_framework.renderers import JSONRenderer

from tests.support.connect.model_events import connect, count_queries, events, tags, update_with_sql, updates
from tests.support.connect.models import Gift, Line, Order, Payment, RushOrder, Tag
from tests.support.pipeline.factories import EndpointFactory
from webhooks_app import emit_model_events, has_subscribers
from webhooks_app.checks import check_settings
from webhooks_app.core.events.payload import HASH, Rules, apply_rules
from webhooks_app.exceptions import ConfigurationError, InvalidEvent
from webhooks_app.models import OutboxEntry
from webhooks_app.pipeline.reporting import listeners

__all__ = ["tags"]

urlpatterns = [path("orders/<int:pk>/", str, name="order-detail")]


def name_and_total(order):
    return {"name": order.name, "total": order.total}


def save(row, **values):
    for name, value in values.items():
        setattr(row, name, value)
    row.save()


def warnings_at_startup():
    return [message.msg for message in check_settings() if message.id == "webhooks_app.W018"]


class LinkSerializer(serializers.HyperlinkedModelSerializer):
    class Meta:
        model = Order
        fields = ("url",)


def test_created_is_first_and_deleted_is_last(tables, listen):
    listen(post_save, Order, lambda instance, created, **_: created and save(instance, name="A-1"))
    listen(post_delete, Line, lambda instance, **_: instance.order.save())
    connect(lambda order: order.name, subject="name")
    order = Order.objects.create()
    order.lines.create()
    order.delete()
    assert events() == [("created", ""), ("updated", "A-1"), ("deleted", "A-1")]


@pytest.mark.parametrize("last", [False, True])
def test_update_in_a_receiver_follows_inside_a_test_case(db, listen, last):
    listen(post_save, Group, lambda **_: Group.objects.update(name="stored"), last=last)
    connect(lambda group: group.name, Group)
    Group.objects.create(name="assigned")
    assert events() == [("created", "assigned"), ("updated", "stored")]


@pytest.mark.slow
@pytest.mark.parametrize("last", [False, True])
@pytest.mark.parametrize("write", ["save line", "delete line", "add tag", "remove tag", "delete tag"])
def test_total_that_a_relation_receiver_updates_is_included(tags, listen, write, last):
    order = Order.objects.create()
    line = order.lines.create()
    order.tags.add(tags[0])
    connect(lambda order: order.total, related=["lines"])
    signal, sender, run = {
        "save line": (post_save, Line, line.save),
        "delete line": (post_delete, Line, line.delete),
        "add tag": (m2m_changed, Order.tags.through, lambda: order.tags.add(tags[1])),
        "remove tag": (m2m_changed, Order.tags.through, lambda: order.tags.remove(tags[0])),
        "delete tag": (post_delete, Tag, tags[0].delete),
    }[write]
    listen(signal, sender, lambda **_: Order.objects.update(total=F("total") + 1), last=last)
    run()
    assert updates() == [*([0] if write == "save line" else []), Order.objects.get().total] != [0]


def test_write_that_survives_a_failing_receiver_emits(tables, listen):
    listen(post_save, Order, lambda **_: 1 / 0)
    connect(lambda order: order.name)
    with transaction.atomic(), suppress(ZeroDivisionError):
        Order.objects.create(name="kept")
    assert events() == [("created", "kept")]


def test_muted_signal_emits_nothing(tables):
    connect(lambda order: order.name)
    with mute_signals(post_save):
        Order.objects.create()
    assert events() == []


def test_rows_are_deleted_once_and_in_order(tables):
    stale, _ = (Order.objects.create(name=name) for name in "ab")
    connect(lambda order: order.name)
    Order.objects.all().delete()
    stale.delete()
    assert events() == [("deleted", "a"), ("deleted", "b")]


def test_child_of_an_existing_row_does_not_create_it_again(tables):
    connect(lambda order: order.name)
    Gift(order_ptr=Order.objects.create(name="a"), name="b").save()
    assert events() == [("created", "a"), ("updated", "b")]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("field", "assigned", "stored"),
    [
        ("amount", Decimal("19.999"), "20.00"),
        ("amount", 10, "10.00"),
        ("count", "3", 3),
        ("count", True, 1),
        ("name", 5, "5"),
        ("paid_at", datetime(2020, 1, 1), "2020-01-01T00:00:00Z"),
        ("paid_at", datetime(2020, 1, 1, 2, tzinfo=timezone(timedelta(hours=2))), "2020-01-01T00:00:00Z"),
        ("paid_at", datetime(2020, 1, 1, tzinfo=UTC), "2020-01-01T00:00:00Z"),
        ("details", {1: (2,)}, {"1": [2]}),
    ],
)
def test_events_have_stored_values(tables, settings, field, assigned, stored):
    settings.TIME_ZONE = "UTC"
    connect(lambda payment: getattr(payment, field), Payment)
    with warnings.catch_warnings(action="ignore"):
        Payment.objects.create(**{field: assigned}).delete()
    assert json.dumps(events()) == json.dumps([("created", stored), ("deleted", stored)])


def test_deletion_after_an_expression(tables):
    order = Order.objects.create()
    connect(lambda order: order.total)
    save(order, total=F("total") + 1)
    order.delete()
    assert events() == [("updated", 1), ("deleted", 1)]


def test_plain_save_is_read_once(tables):
    connect(name_and_total)
    assert count_queries(Order.objects.create) == 3


@pytest.mark.parametrize(("action", "expected"), [("created", [1, 0, 0, 0]), ("updated", [0, 1, 1, 1])])
def test_only_a_save_that_emits_gets_a_transaction(tables, action, expected):
    def observe(execute, sql, *arguments):
        if sql.startswith(('INSERT INTO "connect', 'UPDATE "connect')):
            observed.append(connection.in_atomic_block)
        return execute(sql, *arguments)

    observed = []
    connect(name_and_total, events={action: action}, related=["lines"])
    with connection.execute_wrapper(observe):
        order = Order.objects.create()
        order.save()
        Order(pk=order.pk).save()
        order.lines.create()
    assert observed == expected
    assert len(events()) == sum(expected)


def test_unexpected_insert_emits(tables):
    order = Order.objects.create(name="a")
    connect(lambda order: order.name, events={"created": "created"})
    Order.objects.all().delete()
    order.save()
    assert events() == [("created", "a")]


def test_whatever_drf_renders_is_sent(tags):
    naive = datetime(2020, 1, 1)
    connect(
        lambda _: [Tag.objects.order_by("name").values_list("name", flat=True), {1}, iter("a"), b"b", naive]
    )
    Order.objects.create()
    assert events() == [("created", [["a", "b"], [1], ["a"], "b", "2020-01-01T00:00:00"])]


class Permission(IntFlag):
    READ = 1
    WRITE = 2


class Record:
    """A mapping that is not a `Mapping`, like `sqlite3.Row`."""

    def keys(self):
        return ["a"]

    def __getitem__(self, key):
        return 1

    def __iter__(self):
        return iter(self.keys())


@pytest.mark.slow
@pytest.mark.parametrize(
    "value",
    [
        [Permission.READ | Permission.WRITE, {1}],
        Permission(0),
        ip_network("192.0.2.0/30"),
        ip_address("2001:db8::1"),
        ip_interface("192.0.2.1/24"),
        Record(),
        {1: "a", None: "b", 1.5: "c", False: "d"},
    ],
    ids=lambda value: type(value).__name__,
)
def test_value_is_sent_as_drf_renders_it(tables, value):
    connect(lambda _: value)
    Order.objects.create()
    assert events() == [("created", json.loads(JSONRenderer().render(value)))]


def test_unrenderable_value_is_reported_with_its_path(tables):
    connect(lambda order: {"order": order}, only_if_changed=True)
    with pytest.raises(InvalidEvent, match="/data/order"):
        Order.objects.create()


@pytest.mark.urls(__name__)
@pytest.mark.parametrize("site", ["https://shop.example.com", None])
def test_hyperlinks(tables, settings, site):
    settings.WEBHOOKS = {**settings.WEBHOOKS, "SITE_URL": site}
    connect(LinkSerializer)
    order = Order.objects.create()
    assert events() == [("created", {"url": f"{site or ''}/orders/{order.pk}/"})]
    assert len(warnings_at_startup()) == (site is None)


@pytest.mark.parametrize("options", [{}, {"context": {"currency": "EUR"}}, {"context": lambda _: {}}])
def test_file_urls_are_absolute(tables, settings, options):
    class Serializer(serializers.Serializer):
        def to_representation(self, instance):
            field = serializers.FileField()
            field.bind("scan", self)
            return {"scan": field.to_representation(SimpleNamespace(url="/media/a.pdf"))}

    settings.WEBHOOKS = {**settings.WEBHOOKS, "SITE_URL": "https://shop.example.com"}
    connect(Serializer, **options)
    Order.objects.create()
    assert events() == [("created", {"scan": "https://shop.example.com/media/a.pdf"})]


@pytest.mark.parametrize(
    ("context", "expected"), [(None, None), ({"who": "a"}, "a"), (lambda order: {"who": order.name}, "b")]
)
def test_context(tables, context, expected):
    class Serializer(serializers.Serializer):
        def to_representation(self, instance):
            request = self.context.get("request")
            return {"who": request.session["who"] if request else self.context.get("who")}

    connect(Serializer, context=context)
    Order.objects.create(name="b")
    assert events() == [("created", {"who": expected})]


@pytest.mark.parametrize("tenant", ["coupon.name", "invoice.name"])
def test_path_through_an_empty_relation(tables, tenant):
    connect(name_and_total, tenant=tenant)
    Order.objects.create()
    assert OutboxEntry.objects.get().tenant_id is None
    assert warnings_at_startup() == []


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ({"subject": "coupon.nmae"}, 'Coupon has no attribute "nmae"'),
        ({"tenant": "coupon.name"}, "Order.coupon is empty"),
        ({}, "REQUIRE_TENANT"),
        ({"serializer": LinkSerializer}, '"order-detail", which is not in the URLconf'),
        ({"serializer": serializers.ModelSerializer}, "cannot be built"),
    ],
)
def test_problems_are_reported_at_startup(settings, options, message):
    settings.WEBHOOKS = {**settings.WEBHOOKS, "REQUIRE_TENANT": True}
    connect(**{"serializer": name_and_total, **options})
    assert any(message in warning for warning in warnings_at_startup())


@pytest.mark.parametrize("argument", ["tenant", "environment"])
@pytest.mark.parametrize(("path", "count"), [("coupon.name", 0), ("coupon.nmae", 1)])
def test_condition_removes_only_the_warning_about_an_empty_value(settings, argument, path, count):
    settings.WEBHOOKS = {**settings.WEBHOOKS, "REQUIRE_TENANT": argument == "tenant"}
    connect(name_and_total, condition=lambda order: order.coupon_id is not None, **{argument: path})
    assert len(warnings_at_startup()) == count


@pytest.mark.parametrize(
    "options",
    [
        {"serializer": "shop.OrderSerializer"},
        {"tenant": 5},
        {"condition": "is_public"},
        {"context": {}},
        {"only_if_changed": "status"},
        {"only_if_changed": []},
        {"include_previous": True},
    ],
)
def test_invalid_options(options):
    with pytest.raises(ConfigurationError, match=next(iter(options))):
        connect(**{"serializer": name_and_total, **options})


def test_condition_never_sends_private_data(tables):
    connect(lambda order: order.name, condition=lambda order: order.total == 0)
    order = Order.objects.create(name="secret", total=1)
    save(order, name="public", total=0)
    save(order, name="secret", total=1)
    order.save()
    order.delete()
    assert events() == [("created", "public"), ("deleted", "public")]


def test_only_named_fields_emit_with_previous_values(tags):
    connect(name_and_total, only_if_changed=["total"], include_previous=True, related=["lines"])
    order = Order.objects.create(name="a")
    save(order, name="b")
    order.lines.create()
    order.tags.add(tags[0])
    tags[1].orders.add(order)
    save(order, total=F("total") + 2)
    assert updates() == [{"name": "b", "total": 2, "_previous": {"total": 0}}]


def test_new_tenant_gets_the_row_without_previous_values(tables):
    connect(name_and_total, only_if_changed=["total"], include_previous=True, tenant="name")
    save(Order.objects.create(name="old"), name="new")
    assert events()[1:] == [
        ("deleted", {"name": "old", "total": 0}),
        ("created", {"name": "new", "total": 0}),
    ]


@pytest.mark.parametrize(
    ("rules", "expected"),
    [
        (Rules(without=frozenset(["user.email"])), {"id": 1, "user": {}}),
        (Rules(only=frozenset(["id"])), {"id": 1}),
        (Rules(redact=(("user.email", HASH),)), {"id": 1, "user": {"email": "hash"}}),
    ],
)
def test_payload_rules_apply_to_previous_values(rules, expected):
    data = {"id": 1, "user": {"email": "a@example.com"}}
    result = apply_rules(json.dumps({**data, "_previous": data}).encode(), rules, lambda _: "hash")
    assert json.loads(result) == {**expected, "_previous": expected}


@pytest.mark.slow
@pytest.mark.parametrize("option", ["proxies", "children", "many_to_many"])
def test_each_kind_of_write_can_be_excluded(tags, option):
    linked = Order.objects.create(name="many_to_many")
    connect(lambda order: order.name, **{f"include_{option}": False})
    RushOrder.objects.create(name="proxies")
    Gift.objects.create(name="children")
    linked.tags.add(tags[0])
    assert {name for _, name in events()} == {"proxies", "children", "many_to_many"} - {option}


@pytest.mark.parametrize("option", ["proxies", "children", "many_to_many"])
def test_none_does_not_exclude_a_kind_of_write_silently(option):
    with pytest.raises(ConfigurationError, match="must be True or False"):
        connect(str, **{f"include_{option}": None})


@pytest.mark.slow
@pytest.mark.parametrize("compared", [True, ["flag"]])
@pytest.mark.parametrize(("old", "new"), [(1, True), (False, 0), ([{"a": 0}], [{"a": False}])])
def test_boolean_differs_from_a_number(tables, compared, old, new):
    connect(lambda payment: payment.details, Payment, only_if_changed=compared, include_previous=True)
    save(Payment.objects.create(details={"flag": old}), details={"flag": new})
    assert json.dumps(updates()) == json.dumps([{"flag": new, "_previous": {"flag": old}}])


def test_events_for_a_queryset(tables):
    Order.objects.bulk_create([Order(name="a"), Order(name="private")])
    connect(name_and_total, only_if_changed=True, condition=lambda order: order.name != "private")
    emit_model_events(Order.objects.all(), "created")
    update_with_sql(Order, total=1)
    emit_model_events(Order.objects.order_by("pk")[:2])
    assert events() == [("created", {"name": "a", "total": 0}), ("updated", {"name": "a", "total": 1})]
    with pytest.raises(ConfigurationError, match="Tag is not connected"):
        emit_model_events(Tag.objects.all())


def test_deferred_rows_are_serialized_when_the_block_ends(tags):
    def serialize(order):
        calls.append(order.pk)
        return order.lines.count()

    calls = []
    connect(serialize, related=["lines"], channels=lambda order: [tag.name for tag in order.tags.all()])
    with transaction.atomic():
        order = Order.objects.create()
        order.tags.add(tags[0])
        for _ in range(20):
            order.lines.create()
            order.save()
        assert calls == []
    assert events() == [("created", 20)]
    assert len(calls) <= 2
    assert "a" in OutboxEntry.objects.get().channels


def test_has_subscribers(db):
    EndpointFactory(tenant_id="acme", events=["order.*"], channels=["eu"])
    assert has_subscribers("order.paid", tenant="acme", channels=["eu"])
    for difference in ({"tenant": "other"}, {"tenant": None}, {"channels": None}, {"environment": "test"}):
        assert not has_subscribers("order.paid", **{"tenant": "acme", "channels": ["eu"], **difference})
    assert not has_subscribers("user.created", tenant="acme", channels=["eu"])
    listeners.on_event("user.*")(print)
    assert has_subscribers("user.created")


def test_rows_without_subscribers_are_not_serialized(tables):
    EndpointFactory(tenant_id="acme", events=["updated", "deleted"])
    serialized = []
    connect(lambda order: serialized.append(order.name), tenant="name", skip_unsubscribed=True)
    for tenant in ("acme", "other"):
        order = Order.objects.create(name=tenant)
        order.save()
        order.delete()
    assert serialized == ["acme", "acme"]
    assert events() == [("updated", None), ("deleted", None)]
