"""The events of `connect_model()` show what each transaction committed."""

import json
import threading
from typing import Any

import pytest
from asgiref.sync import async_to_sync
from django.contrib.auth.models import Group, Permission, User
from django.core import serializers
from django.core.management import call_command
from django.db import transaction
from django.db.models import F
from django.db.models.signals import m2m_changed, pre_save
from django.test import Client
from rest_framework.serializers import ModelSerializer

from tests.support.connect.model_events import connect, events, names, tags, update_with_sql, updates
from tests.support.connect.models import (
    Base,
    Gift,
    Invoice,
    Label,
    Line,
    Option,
    Order,
    RushOrder,
    Tag,
    Topic,
)
from tests.support.pipeline.driving import in_threads
from tests.support.timeouts import TIMEOUT_SECONDS
from webhooks_app import emit
from webhooks_app.connect import outbox
from webhooks_app.exceptions import ConfigurationError, EventTooLarge
from webhooks_app.models import OutboxEntry

__all__ = ["tags"]


def test_admin_forms_send_the_saved_relations(admin_client: Client):
    class GroupSerializer(ModelSerializer):
        class Meta:
            model = Group
            fields = ("permissions",)

    connect(GroupSerializer, Group)
    first, second = Permission.objects.values_list("pk", flat=True)[:2]
    admin_client.post("/admin/auth/group/add/", {"name": "g", "permissions": [first]})
    admin_client.post(
        f"/admin/auth/group/{Group.objects.get().pk}/change/", {"name": "g", "permissions": [second]}
    )
    assert events() == [("created", {"permissions": [first]}), ("updated", {"permissions": [second]})]


@pytest.mark.parametrize("relation", ["tags", "labels"])
def test_each_many_to_many_change_emits_one_update(tags: list[Tag], relation: str):
    connect(names(relation))
    (a, b), order = tags, Order.objects.create()
    manager = getattr(order, relation)
    manager.add(a)
    manager.add(a)
    manager.set([b])
    manager.clear()
    link = manager.through.objects.create(order=order, tag=a)
    manager.add(b)
    link.delete()
    b.delete()
    assert updates() == ["a", "b", "", "a", "ab", "b", ""]


def test_changes_from_the_other_side(tags: list[Tag]):
    connect(names("tags"), subject="name")
    (a, b), order, unrelated = tags, Order.objects.create(name="x"), Order.objects.create(name="y")
    a.orders.add(order)
    b.orders.add(order)
    a.orders.remove(order, unrelated)
    b.orders.clear()
    assert updates() == ["a", "ab", "b", ""]
    assert OutboxEntry.objects.filter(subject="y").count() == 1


def test_reverse_many_to_many_in_related(tags: list[Tag]):
    connect(names("orders"), Tag, related=["orders"])
    order = Order.objects.create(name="x")
    order.tags.add(tags[0])
    order.name = "y"
    order.save()
    tags[0].orders.clear()
    assert updates() == ["x", "y", ""]


def test_symmetrical_relation_updates_both_rows(tables: None):
    connect(names("similar"))
    x, y = Order.objects.create(name="x"), Order.objects.create(name="y")
    x.similar.add(y)
    x.similar.clear()
    assert updates() == ["y", "x", "", ""]


def test_child_rows(tags: list[Tag]):
    connect(names("lines"), related=["lines"], owner=lambda order: order)
    with transaction.atomic():
        order = Order.objects.create()
        a, b = order.lines.create(name="a"), order.lines.create(name="b")
        order.lines.create(name="c")
        Label.objects.create(order=order, tag=tags[0])
    assert events() == [("created", "abc")]
    b.delete()
    a.order = Order.objects.create()
    a.save()
    order.delete()
    assert events()[1:] == [
        ("updated", "ac"),
        ("created", ""),
        ("updated", "c"),
        ("updated", "a"),
        ("deleted", "c"),
    ]
    bodies = OutboxEntry.objects.order_by("id").values_list("body", flat=True)
    assert [json.loads(bytes(body))["sequence"] for body in bodies] == [1, 2, 1, 3, 2, 4]


def test_nested_and_one_to_one_relations(tables: None):
    line = Line.objects.create(order=Order.objects.create())
    connect(
        lambda order: [Option.objects.filter(line__order=order).count(), hasattr(order, "invoice")],
        related=["lines__option_set", "invoice"],
    )
    Option.objects.create(line=line)
    Invoice.objects.create(order=line.order)
    line.delete()
    assert updates() == [[1, False], [1, True], [0, True]]


def test_rolled_back_savepoints_leave_no_trace(tags: list[Tag]):
    connect(names("tags"))
    with transaction.atomic():
        order = Order.objects.create()
        with transaction.atomic():
            order.tags.add(tags[0])
            order.save()
            Order.objects.all().delete()
            transaction.set_rollback(True)
        order.tags.add(tags[1])
    assert events() == [("created", "b")]


def test_committed_events_are_never_changed(tags: list[Tag]):
    connect(names("tags"))
    add = transaction.atomic(Order.objects.create().tags.add)
    add(tags[0])
    add(tags[1])
    assert events() == [("created", ""), ("updated", "a"), ("updated", "ab")]


def test_data_of_a_new_tenant_does_not_reach_the_previous_one(tags: list[Tag]):
    connect(names("tags"), tenant="name")
    with transaction.atomic():
        order = Order.objects.create(name="old")
        emit("order.placed", {})
        update_with_sql(Order, name="new")
        order.tags.add(tags[0])
    assert events() == [("created", ""), ("order.placed", {}), ("updated", "a")]
    assert OutboxEntry.objects.get(type="updated").tenant_id == "new"


def test_relation_changed_by_a_receiver_during_the_save(tags: list[Tag]):
    def add_tag(instance: Order, **_: Any) -> None:
        instance.tags.add(tags[0])

    order = Order.objects.create()
    connect(names("tags"))
    pre_save.connect(add_tag, sender=Order)
    try:
        with transaction.atomic():
            order.save()
    finally:
        pre_save.disconnect(add_tag, sender=Order)
    assert events() == [("updated", "a")]


def test_stale_instances_are_reloaded_and_keep_custom_attributes(tables: None):
    order = Order.objects.create(name="saved")
    prefetched = Order.objects.prefetch_related("lines").get()
    connect(lambda row: [row.name, row.total, names("lines")(row), row.editor])
    order.editor = prefetched.editor = "import"
    Line.objects.create(order=order, name="a")
    prefetched.save()
    order.total = F("total") + 5
    order.save()
    order.name, order.total = "unsaved", 7
    order.save(update_fields=["total"])
    assert updates() == [["saved", total, "a", "import"] for total in (0, 5, 7)]


@pytest.mark.slow
@pytest.mark.parametrize("also_connected", [False, True])
@pytest.mark.parametrize("model", [Gift, RushOrder])
def test_subclasses_emit_each_event_once(tags: list[Tag], model: Any, also_connected: bool):
    connect(names("tags"))
    if also_connected:
        connect(names("tags"), model)
    row = model.objects.create()
    row.save()
    row.tags.add(tags[0])
    tags[1].orders.add(row)
    row.delete()
    assert events() == [
        ("created", ""),
        ("updated", ""),
        ("updated", "a"),
        ("updated", "ab"),
        ("deleted", "ab"),
    ]


def test_child_with_its_own_event_types_also_emits_the_parent_events(tables: None):
    connect(lambda row: type(row).__name__)
    connect(lambda row: type(row).__name__, Gift, events={"created": "gift.new", "deleted": "gift.gone"})
    Gift.objects.create().delete()
    assert sorted(events()) == [
        ("created", "Order"),
        ("deleted", "Order"),
        ("gift.gone", "Gift"),
        ("gift.new", "Gift"),
    ]


def test_proxy_defined_after_connecting(tables: None):
    connect(lambda topic: topic.name, Topic)

    class LateTopic(Topic):
        class Meta(Base.Meta):
            proxy = True

    LateTopic.objects.create(name="a").delete()
    assert events() == [("created", "a"), ("deleted", "a")]


def test_signal_from_a_third_party_manager_outside_a_transaction(tags: list[Tag]):
    order = Order.objects.create()
    Label.objects.create(order=order, tag=tags[0])
    connect(names("labels"))
    m2m_changed.send(
        Label, instance=order, action="post_add", reverse=False, pk_set={tags[0].pk}, using="default"
    )
    assert events() == [("updated", "a")]


def test_fixtures_emit_nothing_but_later_changes_do(db: None):
    connect(names("permissions"), Group)
    fields = {"name": "g", "permissions": [Permission.objects.earliest("pk").pk]}
    for row in serializers.deserialize("python", [{"model": "auth.group", "pk": 1, "fields": fields}]):
        row.save()
    assert Group.objects.get().permissions.exists()
    assert events() == []
    row.object.permissions.clear()
    assert events() == [("updated", "")]


def test_code_outside_the_project_can_save(transactional_db: None, client: Client):
    connect(lambda user: user.username, User)
    call_command("createsuperuser", "--noinput", username="root", email="root@example.com", verbosity=0)
    client.force_login(User.objects.get())
    async_to_sync(User.objects.all().acreate)(username="async")
    assert events() == [("created", "root"), ("updated", "root"), ("created", "async")]


def test_change_is_rolled_back_if_its_event_is_invalid(tables: None):
    order = Order.objects.create()
    connect(lambda order: "x" * 300_000, related=["lines"])
    for change in (Order.objects.create, order.lines.create):
        with pytest.raises(EventTooLarge):
            change()
    assert (Order.objects.count(), Line.objects.count()) == (1, 0)


@pytest.mark.pg
def test_last_of_two_concurrent_events_has_both_changes(tables: None):
    order, barrier = Order.objects.create(), threading.Barrier(2, timeout=TIMEOUT_SECONDS)
    connect(names("lines"), related=["lines"])

    def add(name: str) -> None:
        with transaction.atomic():
            (line,) = Line.objects.bulk_create([Line(order=order, name=name)])
            barrier.wait()
            line.save()

    in_threads(lambda: add("a"), lambda: add("b"))
    assert updates() in (["a", "ab"], ["b", "ab"])


def test_database_without_outbox_support_emits_after_commit(tags: list[Tag], monkeypatch: pytest.MonkeyPatch):
    monkeypatch.setattr(outbox, "writes_after_commit", lambda using: True)
    connect(names("tags"), owner=lambda order: order)
    with transaction.atomic():
        Order.objects.create()
        transaction.set_rollback(True)
    with transaction.atomic():
        order = Order.objects.create()
        order.tags.add(tags[0])
        assert events() == []
    order.delete()
    assert events() == [("created", "a"), ("deleted", "a")]


@pytest.mark.parametrize(
    ("related", "message"),
    [("lines", "must be a list"), (["line"], "no relation 'line'.*lines"), (["lines__nam"], "Line has no")],
)
def test_invalid_related_argument(related: Any, message: str):
    with pytest.raises(ConfigurationError, match=message):
        connect(str, related=related)
