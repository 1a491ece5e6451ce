"""A schema requires exactly the fields that are never absent, and every interface has the same example."""

import json
from dataclasses import dataclass, field
from pathlib import Path
from typing import Literal

import pydantic
import pytest
from django.contrib.admin.models import LogEntry
from django.contrib.auth.models import Group, User
from django.contrib.contenttypes.models import ContentType
from jsonschema import Draft202012Validator
from pydantic_core import MISSING
from rest_framework import serializers

from tests.support.api import rows
from tests.support.api.client import ROOT
from tests.support.commands import run
from tests.support.pages.portal_fixtures import _resolver, visitor
from tests.support.pipeline.factories import EndpointFactory
from tests.support.pipeline.fixtures import receiver
from webhooks_app import connect_model, emit, endpoints, event_type
from webhooks_app.actions.access.actor import PERMISSIONS
from webhooks_app.actions.access.api_keys import create_api_key
from webhooks_app.exceptions import InvalidEvent
from webhooks_app.testing import captured_events

__all__ = ["_resolver", "receiver", "visitor"]

pytestmark = pytest.mark.django_db

# `webhooks_schemas lock` of release 0.15.0 wrote this file for `register_all_types()`.
LOCK_FILE = Path(__file__).with_name("lock-0.15.0.json")


class UserSerializer(serializers.ModelSerializer):
    class Meta:
        model = User
        fields = ("id", "username", "first_name", "last_login", "is_staff", "groups")


class SkipsBlank(serializers.CharField):
    def get_attribute(self, instance):
        if value := super().get_attribute(instance):
            return value
        raise serializers.SkipField


class EntrySerializer(serializers.ModelSerializer):
    user = UserSerializer(required=False)
    username = serializers.CharField(source="user.username", required=False)
    model = serializers.CharField(source="content_type.model", required=False)
    app = serializers.CharField(source="content_type.app_label", default="")
    rank = serializers.IntegerField(required=False)
    score = serializers.IntegerField(read_only=True, default=0)
    note = serializers.CharField(required=False, allow_null=True)
    message = SkipsBlank(source="change_message", required=False)

    class Meta:
        model = LogEntry
        exclude = ("action_flag", "object_repr")


class DropsNulls(UserSerializer):
    def to_representation(self, instance):
        return {name: value for name, value in super().to_representation(instance).items() if value}


class PlainSerializer(serializers.Serializer):
    id = serializers.IntegerField()
    status = serializers.CharField(default="open")
    note = serializers.CharField(required=False)


class CompactModel(pydantic.BaseModel):
    note: str | None = None

    @pydantic.model_serializer(mode="wrap")
    def drop_nulls(self, handler):
        return {name: value for name, value in handler(self).items() if value is not None}


class SparseModel(pydantic.BaseModel):
    note: str | None = None

    def model_dump(self, **options):
        return super().model_dump(**options, exclude_none=True)


class LineModel(pydantic.BaseModel):
    quantity: int = 1


class OrderModel(pydantic.BaseModel):
    id: int
    compact: CompactModel = CompactModel()
    status: str = pydantic.Field("open", serialization_alias="state")
    line: LineModel = pydantic.Field(default_factory=LineModel)
    note: str | None = pydantic.Field(None, exclude_if=lambda note: note is None)
    rank: int | MISSING = MISSING


@dataclass
class Line:
    quantity: int = 1


@dataclass
class Order:
    id: int
    status: str = "open"
    line: Line = field(default_factory=Line)
    model: LineModel = field(default_factory=LineModel)


class ClosedGroup(pydantic.BaseModel, extra="forbid"):
    id: int
    name: str = ""


class GroupSerializer(serializers.ModelSerializer):
    class Meta:
        model = Group
        fields = ("id", "name", "permissions")


def serialize_entries():
    user = User.objects.create(username="jo")
    full = LogEntry(pk=2, user=user, content_type=ContentType.objects.first(), change_message="Changed")
    full.rank = 1
    return [EntrySerializer(entry).data for entry in (full, LogEntry(pk=1, user=user))]


# Each source, and a function that returns data in which every field that can be absent is absent once.
SOURCES = {
    "drf": (EntrySerializer, serialize_entries),
    "plain_drf": (PlainSerializer, lambda: [PlainSerializer({"id": 1}).data]),
    "pydantic": (OrderModel, lambda: [OrderModel(id=1), OrderModel(id=1, note="a", rank=1)]),
    "sparse_pydantic": (SparseModel, lambda: [SparseModel()]),
    "dataclass": (Order, lambda: [Order(1)]),
}


def connect_groups(serializer, **options):
    events = {"created": "group.created", "updated": "group.updated"}
    connect_model(
        Group, events=events, serializer=serializer, only_if_changed=True, include_previous=True, **options
    )


def register_all_types():
    for name, (source, _) in SOURCES.items():
        event_type(name, schema=source)
    connect_model(User, events={"created": "user.created"}, serializer=UserSerializer, register_types=True)
    connect_groups(ClosedGroup, register_types=True)
    event_type("group.updated", title="Group updated", schema=ClosedGroup)


def assert_requires_what_is_sent(schema, objects, root):
    for part in schema.get("allOf", [schema]):
        if reference := part.get("$ref"):
            schema = root["$defs"][reference.removeprefix("#/$defs/")]
        elif "properties" in part:
            schema = part
    always_sent = set.intersection(*map(set, objects))
    assert set(schema.get("required", ())) == always_sent
    for name in always_sent:
        if isinstance(objects[0][name], dict):
            assert_requires_what_is_sent(schema["properties"][name], [data[name] for data in objects], root)


@pytest.mark.parametrize("name", SOURCES)
def test_fields_are_required_if_they_are_never_absent(client, caplog, name):
    source, serialize = SOURCES[name]
    event_type(name, schema=source)
    with captured_events() as events:
        for data in serialize():
            emit(name, data)
    schema = client.get(f"{ROOT}/schemas/{name}.json").json()
    for event in events:
        Draft202012Validator(schema).validate(event.data)
    assert_requires_what_is_sent(schema, [event.data for event in events], schema)
    assert "schema" not in caplog.text


def test_serializer_can_drop_its_optional_fields():
    data = DropsNulls(User.objects.create(username="jo")).data
    assert event_type("user.created", schema=DropsNulls).find_schema_error(data) is None


def test_fields_can_share_an_alias():
    class Account(pydantic.BaseModel):
        name: str
        label: str = pydantic.Field("", alias="name")

    assert event_type("account.opened", schema=Account).schema["required"] == ["name"]


def test_withheld_fields_stay_optional(client, settings):
    settings.WEBHOOKS = {**settings.WEBHOOKS, "REDACT": {"order.paid": {"line": "drop"}}}
    event_type("order.paid", schema=Order, personal=["status"])
    assert client.get(f"{ROOT}/schemas/order.paid.json").json()["required"] == ["id", "model"]


@pytest.mark.parametrize("source", [Order, OrderModel, PlainSerializer])
def test_dictionary_without_a_default_is_reported_but_not_rejected(settings, caplog, source):
    settings.WEBHOOKS = {**settings.WEBHOOKS, "VALIDATE_EVENTS": "error"}
    event_type("order.paid", schema=source)
    assert emit("order.paid", {"id": 7}).created
    assert "breaks the rule required" in caplog.text
    with pytest.raises(InvalidEvent, match='"id" is missing'):
        emit("order.paid", {})
    with pytest.raises(InvalidEvent, match="rule type"):
        emit("order.paid", {"id": "7"})


def test_earlier_lock_file_has_no_breaking_changes():
    register_all_types()
    result = run("webhooks_schemas", "check", str(LOCK_FILE))
    assert (result.code, result.fault) == (0, "")
    assert "out of date" in result.out


@pytest.fixture
def get_examples(client, visitor, receiver):
    """Return a function that lists a type's example in every interface, after it has validated them."""
    endpoint = EndpointFactory(tenant_id="acme")
    key = create_api_key(rows.OPERATOR, scope="tenant", scope_id="acme", permissions=PERMISSIONS).key
    headers = {"Authorization": f"Bearer {key}"}

    def get(name):
        test_url = f"{ROOT}/webhooks/{endpoint.public_id}/test"
        client.post(test_url, {"event_type": name}, content_type="application/json", headers=headers)
        endpoints.test(endpoint, event_type=name)
        listed = client.get(f"{ROOT}/event-types", headers=headers).json()["data"]
        (entry,) = (entry for entry in listed if entry["name"] == name)
        operation = client.get(f"{ROOT}/openapi.json").json()["webhooks"][name]["post"]
        form = {"webhook": endpoint.public_id, "event_type": name}
        visitor("jo@acme").post("/portal/events/example/", form)
        examples = [json.loads(request.body)["data"] for request in receiver.requests]
        examples += [
            entry["example"],
            operation["requestBody"]["content"]["application/json"]["example"]["data"],
        ]
        for example in examples:
            Draft202012Validator(entry["schema"]).validate(example)
        return examples

    return get


@pytest.mark.parametrize("name", ["drf", "pydantic", "dataclass", "sparse_pydantic"])
def test_every_interface_has_the_same_example(get_examples, name):
    event_type(name, schema=SOURCES[name][0])
    examples = get_examples(name)
    assert examples == examples[:1] * 5


def test_example_gets_the_fields_that_have_defaults(get_examples):
    event_type("order.paid", schema=Order, example={"id": 7, "line": {}})
    expected = {"id": 7, "line": {"quantity": 1}, "status": "example", "model": {"quantity": 1}}
    assert get_examples("order.paid") == [expected] * 5


class Card(pydantic.BaseModel):
    kind: Literal["card"] = "card"
    brand: str = "visa"


class Transfer(pydantic.BaseModel):
    kind: Literal["transfer"] = "transfer"
    country: str = pydantic.Field("DE", pattern="^[A-Z]{2}$")


class Payment(pydantic.BaseModel):
    id: int
    method: Card | Transfer | None = None
    lines: dict[str, LineModel] = {}
    refunds: list[Payment] = []


@pytest.mark.parametrize(
    "given", [{"method": {"kind": "transfer"}}, {"lines": {"tea": {}}}, {"refunds": [{"id": 8}]}], ids=str
)
def test_example_with_omitted_defaults_is_kept(get_examples, given):
    example = {"id": 7, **given}
    event_type("payment.made", schema=Payment, example=example)
    assert get_examples("payment.made") == [Payment(**example).model_dump()] * 5


@pytest.mark.parametrize("serializer", [GroupSerializer, ClosedGroup])
@pytest.mark.parametrize("title_is_first", [False, True])
def test_title_keeps_the_example_and_previous_values(client, get_examples, serializer, title_is_first):
    steps = [
        lambda: connect_groups(serializer, register_types=True),
        lambda: event_type("group.updated", title="Group updated", schema=serializer),
    ]
    for step in reversed(steps) if title_is_first else steps:
        step()
    assert [example["_previous"] for example in get_examples("group.updated")] == [{"name": "example"}] * 5
    schema = client.get(f"{ROOT}/schemas/group.updated.json").json()
    assert "_previous" in schema["properties"].keys() - schema["required"]
