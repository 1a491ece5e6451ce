"""A django-ninja schema is a serializer."""

from django.db import models, transaction
from ninja import Field, ModelSchema, NinjaAPI, Schema
from ninja.testing import TestClient

import webhooks_app
from tests.ecosystem.project.case import Row
from tests.ecosystem.project.database import take_outbox_entries
from tests.ecosystem.project.recording import Event, parse_event
from webhooks_app.event_types import get_event_type

CASES = []


class Customer(models.Model):
    email = models.CharField(max_length=20, default="a@example.com")


class Order(Row):
    customer = models.ForeignKey(Customer, models.CASCADE)


class Line(models.Model):
    order = models.ForeignKey(Order, models.CASCADE, related_name="lines")
    sku = models.CharField(max_length=20)


class LineSchema(Schema):
    code: str = Field(alias="sku")


def build_order_schema():
    """A ModelSchema cannot be defined before all models are loaded."""

    class OrderSchema(ModelSchema):
        lines: list[LineSchema]
        title: str
        email: str = Field(alias="customer.email")

        class Meta:
            model = Order
            fields = ["id", "price", "customer"]

        @staticmethod
        def resolve_title(order):
            return order.name.title()

    return OrderSchema


def get_response(schema, order):
    api = NinjaAPI()
    api.get("/", response=schema)(lambda request: order)
    return TestClient(api).get("/").json()


def take_events():
    return [parse_event(*entry) for entry in take_outbox_entries()]


def check_current_code():
    schema = build_order_schema()
    events = {action: f"row.{action}" for action in ("created", "updated", "deleted")}
    # A type can be registered before the connection, by it, or after it.
    webhooks_app.event_type("row.created", schema=schema, title="Created", personal=["title"])
    webhooks_app.connect_model(
        Order, events=events, serializer=schema, related=["lines"], tenant="org", register_types=True
    )
    webhooks_app.event_type("row.deleted", schema=schema, personal=["email"])
    with transaction.atomic():
        order = Order.objects.create(customer=Customer.objects.create())
        order.lines.create(sku="A")
    order.save()
    data = get_response(schema, Order.objects.get())
    assert data.keys() == {"id", "price", "customer", "email", "title", "lines"}, data
    order.delete()
    emitted = take_events()
    assert emitted == [Event(action, "acme", data) for action in events], emitted
    for name in events.values():
        assert get_event_type(name).schema["properties"].keys() == data.keys(), name
        assert get_event_type(name).find_schema_error(data) is None, name
        assert set(get_event_type(name).personal) == {"title", "email"}, name
    check_instances_keep_their_aliases()


def check_instances_keep_their_aliases():
    definition = webhooks_app.event_type("line.created", schema=LineSchema)
    webhooks_app.connect_model(Line, events={"created": "line.created"}, serializer=LineSchema.from_orm)
    [order] = Order.objects.bulk_create([Order(customer=Customer.objects.get())])
    order.lines.create(sku="A")
    assert {"sku": "A"} in [event.data for event in take_events()]
    assert definition.schema["properties"].keys() == {"sku"}
