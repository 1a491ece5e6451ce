"""A personal field stays personal wherever its class is nested."""

import json
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, TypedDict

import pydantic
import pytest
from django.contrib.auth.models import Group
from rest_framework import serializers

from tests.support.actions.builders import make_endpoint
from tests.support.actions.fixtures import NETWORK
from tests.support.connect.model_events import connect
from tests.support.pipeline.receiver import Receiver
from webhooks_app import emit, endpoints, event_type
from webhooks_app.destinations import https
from webhooks_app.worker import inline

if TYPE_CHECKING:
    from decimal import Decimal

pytestmark = pytest.mark.django_db

ADDRESS = "ann@example.com"
ANN = {"name": "Ann", "email": ADDRESS}


class PersonSerializer(serializers.Serializer):
    name = serializers.CharField()
    email = serializers.CharField()


class GuestSerializer(PersonSerializer):
    pass


class OrderSerializer(serializers.Serializer):
    buyer = PersonSerializer(required=False)
    guests = GuestSerializer(many=True, required=False)
    by_seat = serializers.DictField(child=PersonSerializer(), required=False)


class InvoiceSerializer(serializers.Serializer):
    orders = serializers.ListField(child=OrderSerializer())


class MethodSerializer(serializers.Serializer):
    buyer = serializers.SerializerMethodField()

    def get_buyer(self, row) -> dict:
        return PersonSerializer(row).data


class ExpandingSerializer(serializers.Serializer):
    def get_fields(self):
        return {"buyer": PersonSerializer()} if self.context.get("expand") else {}


@dataclass
class Person:
    name: str
    email: str
    manager: Person | None = None


class Seats(TypedDict):
    first: Person


type People = list[Person]


@dataclass
class Page[T]:
    item: T


@dataclass
class Order:
    guests: People = field(default_factory=list)
    by_seat: dict[str, Person] = field(default_factory=dict)
    seats: Seats | None = None
    page: Page[Person] | None = None


class PersonModel(pydantic.BaseModel):
    name: str
    email: str


class OrderModel(pydantic.BaseModel):
    first_buyer: PersonModel | None = pydantic.Field(default=None, alias="firstBuyer")
    guest: Person | None = None
    others: pydantic.RootModel[list[PersonModel]] | None = None


@dataclass
class Wrapper:
    order: OrderModel


type Money = Decimal | int


@dataclass
class Payment:
    total: Money
    buyer: Person


@dataclass
class Refund:
    total: "the amount in cents"  # noqa: F722
    buyer: Person


class LineModel(pydantic.BaseModel):
    buyer: PersonModel
    hidden_parent: LineModel | None = pydantic.Field(default=None, exclude=True)
    parent: LineModel | None = None

    @pydantic.field_serializer("parent")
    def get_parent_id(self, parent):
        return 7


def build_cycle(name):
    line = LineModel(buyer=ANN)
    setattr(line, name, line)
    return line


class ComputingModel(pydantic.BaseModel):
    @pydantic.computed_field
    @property
    def buyer(self) -> PersonModel:
        return PersonModel(**ANN)


class OpenModel(pydantic.BaseModel, extra="allow"):
    pass


class FieldlessSerializer(serializers.ModelSerializer):
    class Meta:
        model = Group

    def to_representation(self, group):
        return {"buyer": PersonSerializer(ANN).data}


CASES = {
    "serializer": (OrderSerializer, {"buyer": ANN}),
    "subclass in a list": (OrderSerializer, {"guests": [ANN, ANN]}),
    "dictionary field": (OrderSerializer, {"by_seat": {"1.a": ANN}}),
    "two levels": (InvoiceSerializer, {"orders": [{"buyer": ANN}]}),
    "unregistered": (None, OrderSerializer({"buyer": ANN}).data),
    "method": (None, MethodSerializer(ANN).data),
    "context": (None, ExpandingSerializer({"buyer": ANN}, context={"expand": True}).data),
    "plain dictionary": (None, {"people": PersonSerializer([ANN], many=True).data}),
    "alias": (Order, {"guests": [ANN]}),
    "dictionary": (Order, {"by_seat": {"1a": ANN}}),
    "TypedDict": (Order, {"seats": {"first": ANN}}),
    "generic": (Order, {"page": {"item": ANN}}),
    "tree": (Person, {**ANN, "manager": {**ANN, "manager": {**ANN, "manager": ANN}}}),
    "instance": (None, {"buyer": Person(**ANN)}),
    "pydantic": (OrderModel, OrderModel(firstBuyer=ANN)),
    "root model": (OrderModel, {"others": [ANN]}),
    "root model instance": (None, OrderModel(others=[ANN])),
    "mixed": (Wrapper, {"order": {"guest": ANN}}),
    "alias of an unimported name": (None, Payment(1, Person(**ANN))),
    "annotation that is no type": (None, Refund(1, Person(**ANN))),
    "excluded cycle": (None, build_cycle("hidden_parent")),
    "cycle that is serialized as an ID": (None, build_cycle("parent")),
    "computed field": (None, ComputingModel()),
    "extra field": (None, OpenModel(buyer=PersonModel(**ANN))),
    "serializer without fields": (None, FieldlessSerializer(Group()).data),
}


@pytest.fixture
def receiver(monkeypatch, configure):
    configure(**NETWORK)
    scripted = Receiver()
    monkeypatch.setattr(https, "transport", lambda: scripted)
    return scripted


@pytest.fixture
def send(receiver):
    def send(data):
        emit("outer.sent", data, tenant="acme")
        inline.run()
        return json.loads(receiver.requests[-1].body)["data"]

    return send


def mark_addresses():
    for name, schema in {"serializer": PersonSerializer, "dataclass": Person, "model": PersonModel}.items():
        event_type(f"{name}.created", schema=schema, personal=["email"])


@pytest.mark.parametrize("is_marked_first", [True, False])
@pytest.mark.parametrize("case", CASES)
def test_nested_field_is_withheld(send, case, is_marked_first):
    schema, data = CASES[case]
    if is_marked_first:
        mark_addresses()
    if schema:
        event_type("outer.sent", schema=schema)
    mark_addresses()
    make_endpoint(events=["*"])
    received = json.dumps(send(data))
    assert ("Ann" in received, ADDRESS in received) == (True, False)


def test_model_event_withholds_current_and_previous_values(receiver):
    class GroupSerializer(serializers.Serializer):
        leader = serializers.SerializerMethodField()

        def get_leader(self, group) -> dict | None:
            return PersonSerializer(ANN).data if group.name == "led" else None

    mark_addresses()
    make_endpoint(tenant_id=None, events=["*"])
    connect(GroupSerializer, Group, only_if_changed=True, include_previous=True)
    group = Group.objects.create(name="led")
    group.name = "leaderless"
    group.save()
    inline.run()
    bodies = [request.body.decode() for request in receiver.requests]
    assert [("Ann" in body, ADDRESS in body) for body in bodies] == [(True, False)] * 2


@pytest.mark.parametrize("convert", [iter, lambda people: dict(enumerate(people)).values()])
def test_model_event_withholds_the_fields_of_an_iterable(receiver, convert):
    mark_addresses()
    make_endpoint(tenant_id=None, events=["*"])
    connect(lambda group: {"teams": [{"people": convert([PersonSerializer(ANN).data])}]}, Group)
    Group.objects.create(name="any")
    inline.run()
    assert json.loads(receiver.requests[0].body)["data"] == {"teams": [{"people": [{"name": "Ann"}]}]}


def test_endpoint_opts_in_to_the_whole_path(send):
    event_type("outer.sent", schema=OrderSerializer)
    mark_addresses()
    opt_ins = ["outer.sent:buyer.email", "outer.sent:guests.email"]
    endpoints.update(make_endpoint(events=["outer.sent"]), payload_mode="fat", acknowledged_fields=opt_ins)
    assert send({"buyer": ANN}) == {"buyer": ANN}


def test_field_of_the_same_name_in_another_class_is_sent(send):
    mark_addresses()
    make_endpoint(events=["*"])
    assert send({"shop": ANN, "buyer": Person(**ANN)})["shop"] == ANN
