"""A schema generated from a serializer, dataclass or model accepts what `emit()` writes for it."""

import enum
import json
import re
from dataclasses import dataclass, make_dataclass
from datetime import UTC, datetime, timedelta
from decimal import Decimal
from typing import Annotated, Literal, NamedTuple, NewType, NotRequired, TypedDict
from uuid import UUID

import pydantic
import pytest
from django.contrib.auth.models import User
from django.db import transaction
from django.utils.translation import gettext_lazy
from rest_framework import serializers

from tests.support.schemas import STRING, record, ref
from tests.testapp.models import Order
from webhooks_app import emit, event_type
from webhooks_app.exceptions import ConfigurationError, InvalidEvent
from webhooks_app.models import OutboxEntry


@pytest.fixture
def send(db, settings):
    """Emit data with strict validation, and return it as a receiver parses it."""
    settings.WEBHOOKS = {**settings.WEBHOOKS, "VALIDATE_EVENTS": "error"}

    def run(data):
        with transaction.atomic():
            emit("a.b", data)
        return json.loads(bytes(OutboxEntry.objects.latest("pk").body))["data"]

    return run


@dataclass
class Node:
    kids: list[Node]


@dataclass
class Box[T]:
    items: list[T]


class Rate(enum.Enum):
    LOW = Decimal("0.10")


class Point(NamedTuple):
    x: int
    label: str


class Options(TypedDict):
    size: int
    note: NotRequired[str]


class Part(pydantic.BaseModel):
    unit_price: Decimal = pydantic.Field(serialization_alias="unitPrice")
    parts: list[Part] = []


@pytest.mark.parametrize(
    ("annotation", "value", "wrong"),
    [
        (Node, Node([Node([])]), {"kids": [{"kids": [1]}]}),
        (tuple[str, int], ["a", 1], [1, "a"]),
        (tuple[int, ...], (1, 2, 3), ["a"]),
        (Decimal, Decimal("1.50"), 1.5),
        (datetime, datetime(2026, 1, 1, 0, 0, 0, 123456, UTC), 1),
        (timedelta, timedelta(hours=1), 3600),
        (NewType("Key", UUID), UUID(int=1), 1),
        (Annotated[str, {"unhashable": True}], gettext_lazy("text"), 1),
        (Rate, Rate.LOW, "0.2"),
        (Literal[Rate.LOW], Rate.LOW, "0.2"),
        (Point, Point(1, "a"), [1]),
        (Options, {"size": 1}, {}),
        (Box[int], Box([1]), Box(["a"])),
        (dict[int, Node | None], {1: None}, {1: 1}),
        (Part, Part(unit_price=1, parts=[Part(unit_price=2)]), {"unitPrice": "1", "parts": [1]}),
    ],
)
def test_dataclass_field_and_example_agree_with_emit(send, annotation, value, wrong):
    data = make_dataclass("Data", [("f", annotation)])
    registered = event_type("a.b", schema=data, example=data(value))
    assert send(data(value)) == registered.example
    with pytest.raises(InvalidEvent, match="breaks the rule"):
        send(data(wrong))


def test_local_dataclass_can_refer_to_itself(send):
    @dataclass
    class Tree:
        kids: list[Tree]

    event_type("a.b", schema=Tree)
    assert send(Tree([Tree([])])) == {"kids": [{"kids": []}]}


@pytest.mark.parametrize(("annotation", "cause"), [(bytes, "bytes.* in Data"), ("Unknown", "Data.*Unknown")])
def test_unsupported_annotation_is_named(annotation, cause):
    with pytest.raises(ConfigurationError, match=cause):
        event_type("a.b", schema=make_dataclass("Data", [("f", annotation)]))


@pytest.mark.parametrize("schema", [None, record(x={"type": "string"})])
def test_example_keeps_the_digits_of_a_decimal(schema):
    assert event_type("a.b", schema=schema, example={"x": Decimal("1.10")}).example == {"x": "1.10"}


def test_example_must_match_its_schema_as_it_is_sent():
    with pytest.raises(ConfigurationError, match="does not match its schema"):
        event_type("a.b", schema=record(x={"type": "number"}), example={"x": Decimal("1.10")})


@pytest.mark.parametrize("field", [STRING, STRING | {"enum": ["a"]}, ref("s"), {"allOf": [ref("s")]}])
def test_openapi_nullable_is_honoured(send, field):
    event_type("a.b", schema=record(f=field | {"nullable": True}) | {"$defs": {"s": STRING}})
    assert send({"f": None}) == {"f": None}
    with pytest.raises(InvalidEvent):
        send({"f": 1})


def test_error_names_the_missing_field():
    schema = record(user={"anyOf": [record(email=STRING), {"type": "null"}]})
    with pytest.raises(ConfigurationError, match=r'/user .* "email" is missing'):
        event_type("a.b", schema=schema, example={"user": {}})


def serializer(**fields):
    return type("DataSerializer", (serializers.Serializer,), fields)


class WordsField(serializers.CharField):
    def to_representation(self, value):
        return value.split()


@pytest.mark.parametrize(
    ("field", "value"),
    [
        (serializers.URLField(allow_blank=True), ""),
        (serializers.EmailField(allow_blank=True, allow_null=True), None),
        (serializers.SlugField(allow_blank=True), ""),
        (serializers.SlugField(allow_unicode=True), "größe"),
        (serializers.RegexField(re.compile("^a$", re.IGNORECASE)), "A"),
        (serializers.JSONField(allow_null=True), None),
        (serializers.ReadOnlyField(), 1),
        (serializers.CharField(default=None), None),
        (serializers.FileField(read_only=True), ""),
        (serializers.DecimalField(5, 2, coerce_to_string=False), Decimal(1)),
        (serializers.ChoiceField([Decimal("0.10")]), Decimal("0.10")),
        (serializers.ChoiceField([1, "a"], allow_null=True), None),
        (serializers.ListField(child=serializers.EmailField(allow_blank=True)), [""]),
        (serializers.PrimaryKeyRelatedField(many=True, read_only=True), [Order(pk=1)]),
        (WordsField(), "a b"),
        (serializer(other=serializers.IntegerField())(many=True), [{"other": 1}]),
        (serializer(other=serializers.IntegerField())(allow_null=True), None),
    ],
)
def test_serializer_output_fits_its_schema(send, field, value):
    shape = serializer(f=field, id=serializers.IntegerField())
    event_type("a.b", schema=shape)
    data = send(shape({"f": value, "id": 1}).data)
    with pytest.raises(InvalidEvent):
        send(data | {"id": "1"})


def test_blank_write_only_and_method_fields(send):
    class UserSerializer(serializers.ModelSerializer):
        password = serializers.CharField(write_only=True)
        orders = serializers.SerializerMethodField()
        credit = serializers.SerializerMethodField()

        class Meta:
            model = User
            fields = ("email", "password", "orders", "credit")

        def get_orders(self, user):
            return 1

        def get_credit(self, user) -> Decimal | None:
            return Decimal("1.50")

    assert "password" not in json.dumps(event_type("a.b", schema=UserSerializer).schema)
    assert send(UserSerializer(User()).data) == {"email": "", "orders": 1, "credit": "1.50"}


def test_fields_behind_an_empty_relation(send):
    class OrderSerializer(serializers.ModelSerializer):
        customer = serializers.StringRelatedField()
        name = serializers.CharField(source="customer.name", read_only=True)

        class Meta:
            model = Order
            fields = ("customer", "name")

    event_type("a.b", schema=OrderSerializer)
    assert send(OrderSerializer(Order()).data) == {"customer": None}


def test_serializer_can_contain_itself(send):
    class NodeSerializer(serializers.Serializer):
        def get_fields(self):
            return {"kids": NodeSerializer(many=True)}

    event_type("a.b", schema=NodeSerializer)
    assert send(NodeSerializer(Node([Node([])])).data) == {"kids": [{"kids": []}]}
    with pytest.raises(InvalidEvent):
        send({"kids": [{"kids": [1]}]})


class Price(pydantic.BaseModel):
    amount: int


@pytest.mark.parametrize(
    ("hint", "value", "sent"),
    [
        (Price, Price(amount=1), {"amount": 1}),
        (tuple[str, int], ("a", 1), ["a", 1]),
        (list[tuple[str, int]] | None, [("a", 1)], [["a", 1]]),
    ],
)
def test_method_field_with_a_structured_hint(send, hint, value, sent):
    class Summary(serializers.Serializer):
        total = serializers.SerializerMethodField()

        def get_total(self, instance) -> hint:
            return value

    event_type("a.b", schema=Summary)
    assert send(Summary(object()).data) == {"total": sent}
    with pytest.raises(InvalidEvent):
        send({"total": 1})


def test_field_for_a_queryset_annotation_is_optional(send):
    class Member(serializers.ModelSerializer):
        order_count = serializers.IntegerField(read_only=True)

        class Meta:
            model = User
            fields = ("id", "order_count")

    assert event_type("a.b", schema=Member).schema["required"] == ["id"]
    assert send(Member(User(pk=1)).data) == {"id": 1}
