"""Personal and redacted fields stay protected in related types, misspelled types and JSON text."""

import json
from dataclasses import dataclass, replace
from itertools import permutations

import pytest
from asgiref.sync import async_to_sync
from django.contrib.auth.models import Group, Permission
from django.db import transaction
from django.forms import model_to_dict
from pydantic import BaseModel
from rest_framework import serializers

from webhooks_app import (
    aemit,
    broadcast,
    connect_model,
    create_endpoint,
    emit,
    emit_many,
    endpoints,
    event_type,
    event_types,
)
from webhooks_app.core.events.personal import read_personal_fields
from webhooks_app.core.formats import ENVELOPE, Event
from webhooks_app.destinations.payload import render_content
from webhooks_app.exceptions import ConfigurationError, InvalidRequest
from webhooks_app.models import OutboxEntry
from webhooks_app.worker.jobs import run_jobs

pytestmark = pytest.mark.django_db

URL = "https://x.hooks.test/in"
DATA = {"id": 1, "name": "marker"}


@pytest.fixture(autouse=True)
def known_hosts(configure):
    configure(STATIC_HOSTS={"*.hooks.test": ["127.0.0.1"]}, ALLOW_NETWORKS=["127.0.0.0/8"])


class GroupSerializer(serializers.ModelSerializer):
    class Meta:
        model = Group
        fields = ("id", "name")


class LooserSerializer(GroupSerializer):
    name = serializers.CharField(allow_blank=True)


class UnrelatedSerializer(serializers.Serializer):
    id = serializers.IntegerField()
    name = serializers.CharField()


class GroupOut(BaseModel):
    id: int
    name: str


@dataclass
class GroupData:
    id: int
    name: str


def sent(options=ENVELOPE):
    """Return the data that an endpoint receives for the newest event."""
    entry = OutboxEntry.objects.latest("id")
    event = Event(bytes(entry.body), attributes=entry.attributes)
    return json.loads(render_content(entry.type, event, options, {}).body)["data"]


def send(name, data=DATA):
    with transaction.atomic():
        emit(name, data, tenant="a")
    return sent()


def recorded():
    return list(read_personal_fields(OutboxEntry.objects.latest("id").attributes))


@pytest.mark.parametrize("is_connected_first", [False, True])
@pytest.mark.parametrize("register_types", [False, True])
@pytest.mark.parametrize(
    ("schema", "serializer"),
    [(GroupSerializer, GroupSerializer), (GroupSerializer, LooserSerializer), (GroupOut, GroupOut)],
)
def test_connected_type_has_its_serializers_personal_fields(
    schema, serializer, register_types, is_connected_first
):
    steps = [
        lambda: event_type("group.paid", schema=schema, personal=["name"]),
        lambda: connect_model(
            Group,
            events={"updated": "group.updated"},
            serializer=serializer,
            register_types=register_types,
            only_if_changed=True,
            include_previous=True,
        ),
    ]
    for step in reversed(steps) if is_connected_first else steps:
        step()
    group = Group.objects.create(name="old")
    group.name = "new"
    group.save()
    assert sent() == {"id": group.pk, "_previous": {}}
    assert recorded() == ["name"]
    assert (event_types.get_event_type("group.updated") is not None) == register_types

    endpoint = create_endpoint(URL, ["group.updated"], tenant="a").endpoint
    with pytest.raises(InvalidRequest, match=r"group\.updated:name"):
        endpoints.update(endpoint, payload_mode="fat")
    endpoints.update(endpoint, payload_mode="fat", acknowledged_fields=["group.updated:name"])
    opted_in = replace(ENVELOPE, payload="fat", acknowledged=frozenset(["group.updated:name"]))
    assert sent(opted_in)["name"] == "new"


@pytest.mark.parametrize("order", list(permutations(range(3))))
def test_connected_type_with_its_own_registration(order):
    steps = [
        lambda: event_type("group.paid", schema=GroupSerializer, personal=["name"]),
        lambda: event_type("group.created", schema={"type": "object"}),
        lambda: connect_model(Group, events={"created": "group.created"}, serializer=GroupSerializer),
    ]
    for index in order:
        steps[index]()
    group = Group.objects.create(name="marker")
    assert sent() == {"id": group.pk}


def test_function_that_calls_the_serializer():
    event_type("group.paid", schema=GroupSerializer, personal=["name"])
    connect_model(
        Group, events={"created": "group.created"}, serializer=lambda row: GroupSerializer(row).data
    )
    group = Group.objects.create(name="marker")
    assert sent() == {"id": group.pk}


@pytest.mark.parametrize("schema", [GroupSerializer, GroupSerializer(many=True), GroupOut, GroupData])
@pytest.mark.parametrize("step", [1, -1])
def test_registered_types_share_the_personal_fields_of_their_schema(schema, step):
    for _ in range(2):  # Registering a type again is allowed.
        for name, personal in [("group.paid", ["name"]), ("group.shipped", [])][::step]:
            event_type(name, schema=schema, personal=personal)
    assert send("group.shipped") == {"id": 1}
    assert event_types.build_lock_entries({})["group.shipped"]["personal"] == ["name"]
    with pytest.raises(ConfigurationError, match="twice"):
        event_type("group.shipped", schema=schema, personal=["id"])


@pytest.mark.parametrize(
    ("schema", "data"),
    [
        (GroupSerializer, lambda: GroupSerializer(Group(**DATA)).data),
        (GroupOut, lambda: GroupOut(**DATA)),
        (GroupData, lambda: GroupData(**DATA)),
    ],
)
def test_data_from_the_schema_class_is_recognized(schema, data):
    event_type("group.paid", schema=schema, personal=["name"])
    assert send("invoice.sent", data()) == {"id": 1}


def test_unrelated_types_keep_a_field_of_the_same_name():
    event_type("group.paid", schema=GroupSerializer, personal=["name"])
    event_type("group.shipped", schema=UnrelatedSerializer)
    event_type("group.pain")
    for name in ("group.shipped", "group.pain", "group.unpaid"):
        assert send(name) == DATA


def test_subclass_without_the_field_has_no_personal_field():
    class IdSerializer(GroupSerializer):
        class Meta(GroupSerializer.Meta):
            fields = ("id",)

    event_type("group.paid", schema=GroupSerializer, personal=["name"])
    assert event_type("group.deleted", schema=IdSerializer).personal == ()


def emit_by_broadcast(name, data):
    create_endpoint(URL, ["*"], tenant="a")
    broadcast(name, data)
    run_jobs()


@pytest.mark.parametrize("mode", ["off", "error"])
@pytest.mark.parametrize(
    "emitter",
    [emit, lambda name, data: emit_many([{"type": name, "data": data}]), emit_by_broadcast],
    ids=["emit", "emit_many", "broadcast"],
)
def test_misspelled_type_withholds_personal_fields(configure, emitter, mode):
    configure(VALIDATE_EVENTS=mode)
    event_type("order.paid", personal=["name"])
    event_type("order.paged")  # This type is even closer, but has no personal fields.
    with transaction.atomic():
        emitter("order.payed", DATA)
    assert sent() == {"id": 1}
    assert recorded() == ["name"]


def test_misspelled_type_in_async_code(configure):
    configure(REQUIRE_ATOMIC=False)
    event_type("order.paid", personal=["name"])
    async_to_sync(aemit)("order.payed", DATA)
    assert sent() == {"id": 1}


def test_stored_event_of_a_misspelled_type_is_protected():
    assert send("order.payed") == DATA
    event_type("order.paid", personal=["name"])
    assert sent() == {"id": 1}


@pytest.mark.parametrize("is_registered", [False, True])
@pytest.mark.parametrize(
    ("pattern", "name"),
    [("order.paid", "order.payed"), ("order.*", "orders.paid"), ("order.*", "Order/paid")],
)
def test_misspelled_type_is_redacted_like_the_intended_one(configure, caplog, pattern, name, is_registered):
    configure(REDACT={"*": {"id": "hash"}, pattern: {"name": "hash"}})
    if is_registered:
        event_type("order.paid")
    assert send(name) == send("order.paid")
    assert len(caplog.records) == 1
    event_type(name)
    assert send(name)["name"] == "marker"


@pytest.mark.parametrize("ending", ["*", "created"])
def test_type_with_its_own_rule_is_not_a_misspelling(configure, ending):
    configure(REDACT={f"card.{ending}": {"name": "drop"}, f"cart.{ending}": {"id": "drop"}})
    assert send("cart.created") == {"name": "marker"}


@pytest.mark.parametrize("protection", ["personal", "drop"])
@pytest.mark.parametrize(
    "write",
    [
        json.dumps,
        lambda data: json.dumps(data, indent=2, separators=(",", " : ")),
        lambda data: "\ufeff" + json.dumps([data]),
        lambda data: json.dumps(json.dumps(data)),
        lambda data: json.dumps({**data, "ratio": float("nan")}),
        lambda data: json.dumps({"_previous": data, "kept": 1}),
        lambda data: {**data, "owner": json.dumps(data["owner"])},
        lambda data: [json.dumps(data)],
    ],
)
def test_json_text_loses_protected_fields(configure, write, protection):
    if protection == "personal":
        event_type("order.paid", personal=["owner.né"])
    else:
        configure(REDACT={"*": {"owner.né": "drop"}})
    text = json.dumps(send("order.paid", write({"owner": {"né": "marker", "city": "kept"}})))
    assert "marker" not in text
    assert "kept" in text


def test_json_text_keeps_its_form_digits_and_hashes(configure):
    configure(REDACT={"*": {"name": "hash"}})
    digest = send("order.paid")["name"]
    assert send("order.paid", '{"name": "marker", "n": 1.50}') == f'{{"name":"{digest}","n":1.50}}'
    for text in ('{"n":  1.50}', '{name} said "name": hello', "[draft]", {"note": '{"name": "kept"}'}):
        assert send("order.paid", text) == text


def test_json_text_that_is_too_deep_is_emptied():
    event_type("order.paid", personal=["name"])
    assert send("order.paid", "[" * 20_000 + '{"name": "marker"}' + "]" * 20_000) == ""


def test_bytes_from_a_models_serializer():
    event_type("group.created", personal=["name"])
    connect_model(Group, events={"created": "group.created"}, serializer=lambda _: json.dumps(DATA).encode())
    Group.objects.create(name="a")
    assert sent() == '{"id":1}'


@pytest.mark.parametrize("is_connected_first", [False, True])
@pytest.mark.parametrize("register_types", [False, True])
@pytest.mark.parametrize("serializer", [GroupSerializer, model_to_dict])
def test_types_of_a_connection_share_personal_fields_without_a_schema(
    serializer, register_types, is_connected_first
):
    names = {"created": "group.created", "updated": "group.updated"}
    steps = [
        lambda: event_type("group.created", personal=["name"]),
        lambda: connect_model(Group, events=names, serializer=serializer, register_types=register_types),
    ]
    for step in reversed(steps) if is_connected_first else steps:
        step()
    connect_model(Permission, events={"updated": "permission.updated"}, serializer=model_to_dict)
    Group.objects.create(name="marker").save()
    assert OutboxEntry.objects.latest("id").type == "group.updated"
    assert "name" not in sent()
    Permission.objects.earliest("pk").save()
    assert "name" in sent()
