"""Filters that probably do not do what their author meant cause a warning, and other filters do not."""

import enum
from dataclasses import dataclass
from datetime import UTC, datetime
from decimal import Decimal
from unittest.mock import Mock
from uuid import UUID

import pytest
from django.db import transaction

from tests.support.actions.builders import OPERATOR
from webhooks_app import create_endpoint, emit, endpoints, event_type
from webhooks_app.actions.endpoints.register import register_endpoint
from webhooks_app.actions.endpoints.update import update_endpoint
from webhooks_app.core.filters import advice as filter_advice
from webhooks_app.core.filters.conditions import compile_filter
from webhooks_app.core.filters.values import Values
from webhooks_app.exceptions import InvalidEvent, InvalidRequest
from webhooks_app.models import Delivery, Endpoint, Tenant
from webhooks_app.worker import inline

pytestmark = pytest.mark.django_db
URL = "https://hooks.customer.com/in"


class Status(enum.Enum):
    PAID = "paid"
    REFUNDED = "refunded"


@dataclass
class Line:
    sku: str
    quantity: int


@dataclass
class Buyer:
    email: str
    country: str


@dataclass
class Order:
    order_id: int
    total: Decimal
    status: Status
    urgent: bool
    paid_at: datetime
    coupon: str | None
    buyer: Buyer
    lines: list[Line]
    tags: list[str]
    properties: dict[str, str]


TREE = {
    "$defs": {"node": {"properties": {"name": {"type": "string"}, "child": {"$ref": "#/$defs/node"}}}},
    "allOf": [
        {"properties": {"tree": {"$ref": "#/$defs/node"}, "a.b": {"type": "integer", "minimum": 0}}},
        {
            "oneOf": [
                {"properties": {"gte": {"type": "number"}}},
                {"properties": {"status": {"const": "new"}}},
            ]
        },
    ],
}


@pytest.fixture
def _schemas():
    event_type("order.paid", schema=Order, personal=["buyer.email"])
    event_type("order.created", schema=TREE)
    event_type("user.created", schema={"properties": {"name": {}}, "additionalProperties": True})


def warn(value, **options):
    url = f"{URL}/{Endpoint.objects.count()}"  # A duplicate URL would cause a warning.
    values = {"url": url, "events": ["order.*"], "tenant_id": "acme", "filter": value, **options}
    return " ".join(register_endpoint(OPERATOR, values).warnings)


@pytest.mark.parametrize(
    ("value", "expected"),
    [
        ({"data.lines.$.sku": "pen"}, "mean data.lines.sku?"),
        ({"data.lines.0.sku": "pen"}, "mean data.lines.sku?"),
        ({"data.a.$neq": 1}, 'mean {"data.a": {"$ne": 1}}?'),
        ({"data.a.$regex": "^x"}, 'mean {"data.a": {"$startsWith": "x"}}?'),
        ({"data.total": {"gte": 100}}, 'mean {"data.total": {"$gte": 100}}?'),
        ({"data.total": {">": 100}}, 'mean {"data.total": {"$gt": 100}}?'),
        ({"data.total__gte": 100}, 'mean {"data.total": {"$gte": 100}}?'),
        ({"data.total >=": 100}, 'mean {"data.total": {"$gte": 100}}?'),
        ({"data.coupon__isnull": True}, "as a field name"),
        ({"data.sku": {"prefix": "a"}}, 'mean {"data.sku": {"$startsWith": "a"}}?'),
        ({"data.total": ">= 100"}, 'mean {"data.total": {"$gte": 100}}?'),
        ({"data.sku": "book-*"}, 'mean {"data.sku": {"$startsWith": "book-"}}?'),
        ({"data.sku": {"$startsWith": "^book"}}, 'mean {"data.sku": {"$startsWith": "book"}}?'),
        ({"type": "order.*"}, 'mean {"type": {"$startsWith": "order."}}?'),
        ({"type": "order.a, order.b"}, 'mean {"type": {"$in": ["order.a", "order.b"]}}?'),
        ({"type": {"$in": ["order.paid", "user.created"]}}, '"user.created" can never match'),
        ({"type": {"$startsWith": "user."}}, "can never match"),
        ({"tenant_id": "birch"}, 'possible values are "acme"'),
        ({"data.total": {"$gt": 100, "$lt": 10}}, "No single value"),
        ({"data.total": {"$gte": 5}, "data": {"total": {"$lt": 5}}}, "No single value"),
        ({"data.a": {"$eq": 1, "$nin": [1, 2]}}, "No single value"),
        ({"data.a": {"$exists": False, "$gt": 1}}, "No single value"),
        ({"data.a": 1, "$not": {"data.a": 1}}, "No single value"),
        ({"$and": [{"type": "order.a"}, {"type": "order.b"}]}, "No single value"),
        ({"data.at": {"$gte": "2026-06-30 12:00"}}, "has no time zone"),
        ({"data.at": {"$gte": "Monday, June 29, 2026"}}, "as text"),
        ({"data.total": {"$gte": "R$ 100"}}, "as text"),
        ({"data.total": {"$gte": "1,000"}}, "read as 1000"),
        *(
            ({"data.a": {"$gte": text}}, "character by character")
            for text in (
                "$100",
                "100 EUR",
                "30.06.2026",
                "6/30/26",
                "2026-06-30 12:00 CEST",
                "now-7d",
                "1.2.3",
            )
        ),
    ],
)
def test_mistake_is_found_without_a_schema(value, expected):
    assert expected in warn(value)


@pytest.mark.usefixtures("_schemas")
@pytest.mark.parametrize(
    ("value", "expected"),
    [
        ({"data.totl": {"$gte": 100}}, "mean data.total?"),
        ({"$or": [{"data.urgent": True}, {"$not": {"data.totl": 1}}]}, "mean data.total?"),
        ({"data.data.total": "1"}, "mean data.total?"),
        ({"data.sku": "pen"}, "mean data.lines.sku?"),
        ({"data.type": "order.paid"}, "mean type?"),
        ({"data.buyer__country": "DE"}, "mean data.buyer.country?"),
        ({"data.lines.2.sku": "pen"}, "mean data.lines.sku?"),
        ({"data.total.min": 5}, 'mean {"data.total": {"$gte": 5}}?'),
        ({"data.tree.child.nme": "a"}, "mean data.tree.child.name?"),
        ({"type": "order.created", "data.total": "1"}, "not in the schema"),
        ({"data.total": 100}, 'mean {"data.total": {"$gte": 100, "$lte": 100}}?'),
        ({"data.order_id": "5421"}, "mean 5421?"),
        ({"data.order_id": {"$startsWith": "54"}}, "type is integer"),
        ({"data.order_id": 1.5}, "type is integer"),
        ({"data.urgent": "true"}, "mean true?"),
        ({"data.urgent": {"$gt": 0}}, "type is boolean"),
        ({"data.buyer": "DE"}, "type is object"),
        ({"data.order_id": None}, '{"$exists": false}'),
        ({"data.paid_at": {"$gte": 1790000000}}, "date-time"),
        ({"data.status": {"$in": ["paid", "Refunded"]}}, 'mean "refunded"?'),
        ({"data.a.b": {"$lt": 0}}, "can never match"),
        ({"type": "order.payed"}, 'mean "order.paid"?'),
        ({"data.buyer.email": {"$exists": True}}, "personal field"),
        ({"$and": [{"data.status": "paid"}, {"data.status": "refunded"}]}, "No single value"),
    ],
)
def test_mistake_is_found_with_a_schema(value, expected):
    assert expected in warn(value)


@pytest.mark.parametrize("has_schemas", [False, True])
@pytest.mark.parametrize(
    "value",
    [
        {"data.properties.$current_url": {"$startsWith": "https://"}},
        {"data.properties.prefix": "a", "data.properties.Name__c": "****1234", "data.properties.2026": "a"},
        {"data.total": {"$gte": 10, "$lte": "1,000.50"}, "data.status": {"$in": ["paid", "new"]}},
        {"data.total": {"$gte": 5, "$lte": 5}, "data.order_id": 7.0, "data.coupon": None},
        {"data.paid_at": {"$gte": "2026-06", "$lt": "2026-07-01T00:00:00Z"}},
        {"data.paid_at": {"$gte": "2026-06-30", "$lte": "30 Jun 2026 12:00:00 GMT"}},
        {"$and": [{"data.tags": "a"}, {"data.tags": "b"}], "data.lines.quantity": {"$gt": "2"}},
        {"$or": [{"data.total": {"$gt": 100}}, {"data.total": {"$lt": 10}}]},
        {"data._previous.status": "paid", "data.tree.child.child.name": "a", "data.a.b": 0},
        {"type": {"$startsWith": "ord"}, "tenant_id": "acme", "data.buyer": {"$exists": True}},
        {"data.buyer.country": {"$gte": "M"}, "data.gte": 1},
    ],
)
def test_correct_filter_has_no_warning(value, has_schemas, request):
    if has_schemas:
        request.getfixturevalue("_schemas")
    assert warn(value) == ""


@pytest.mark.usefixtures("_schemas")
def test_warnings_depend_on_the_other_settings(settings):
    assert warn({"data.any": 1}, events=["order.paid", "user.created"]) == ""
    event_type("order.created2", schema=TREE)
    assert warn({"type": {"$ne": "order.created"}, "data.urgent": True}) == ""
    assert warn({"type": "order.unregistered", "data.any": 1}) == ""
    assert warn({"data.lines.quantity": {"$gt": 100, "$lt": 10}}) == ""
    opted_in = {"payload_mode": "fat", "acknowledged_fields": ["order.paid:buyer.email"]}
    personal = create_endpoint(URL, ["order.*"], tenant="acme", filter={"data.buyer.email": "a"}).endpoint
    assert not update_endpoint(OPERATOR, personal, opted_in).warnings
    snapshot = {"payload_mode": "snapshot", "fields": ["lines.sku"]}
    assert "does not receive" in warn({"data.urgent": True}, **snapshot)
    assert warn({"data.lines": {"$exists": True}, "data.lines.sku": "a"}, **snapshot) == ""
    assert 'mean "42"?' in warn({"tenant_id": 42}, tenant_id=None, platform=True)
    settings.WEBHOOKS = {**settings.WEBHOOKS, "REDACT": {"*": {"coupon": "hash", "buyer": "drop"}}}
    assert "only a hash" in warn({"data.coupon": "a"})
    assert "does not receive" in warn({"data.buyer.country": "DE"})

    endpoint = create_endpoint(URL, ["user.*"], tenant="acme", filter={"data.name": "a"}).endpoint
    assert "not in the schema" in update_endpoint(OPERATOR, endpoint, {"events": ["order.*"]}).warnings[0]
    assert not update_endpoint(OPERATOR, endpoint, {"description": "Orders"}).warnings


@pytest.mark.parametrize(
    ("low", "high"),
    [
        ("2026-06-30T09:00:00Z", "2026-06-30 12:00"),
        ("2026-06-30T08:00:00Z", "2026-06-30 09:00:00 UTC"),
        ("2026-06-30 10:00:00 +0200", "2026-06-30T09:00:00Z"),
        ("Tue, 30 Jun 2026 09:00:00 GMT", "2026-06-30t10:00:00z"),
        ("2026/06/30 09:00:00", "2026-06-30T10:00:00"),
        ("20260630T090000Z", "2026-07-01"),
        ("30 Jun 2026", "2026-07-01"),
        ("200.00", "1,000"),
        ("200.00", "1.000,50"),
        ("9,5", "1 000"),
        (".5", 2),
        # If either time has no zone, the clock times are compared.
        ("2026-07-01T00:00:00", "2026-07-01T00:30:00+02:00"),
        ("2026-06-30T23:30:00-05:00", "2026-07-01 00:00"),
        ("Tue, 30 Jun 2026 23:30:00 -0500", "2026-07-01"),
    ],
)
def test_usual_spellings_are_compared_by_value(low, high):
    def matches(value, operator, operand):
        return compile_filter({"data": {operator: operand}})(Values([{"data": value}]))

    assert [matches(low, "$lt", high), matches(high, "$gt", low), matches(low, "$gte", low)] == [True] * 3
    assert [matches(low, "$gte", high), matches(high, "$lte", low), matches(low, "$gt", low)] == [False] * 3


def test_percentage_is_not_a_wildcard():
    assert warn({"data.offer": {"$in": ["Save 10%", "VAT 7,5 %"]}}) == ""
    assert "$startsWith" in warn({"data.offer": "ORD-2026%"})


def test_work_does_not_grow_with_the_types_that_share_a_list_of_values(monkeypatch):
    for number in range(20):
        schema = {"properties": {"currency": {"enum": [f"C{index}" for index in range(50)]}}}
        event_type(f"order.t{number}", schema=schema)
    accepts = Mock(wraps=filter_advice.accepts)
    monkeypatch.setattr(filter_advice, "accepts", accepts)
    assert "possible values" in warn({"$or": [{"data.currency": {"$in": ["z"] * 100}}] * 2})
    assert accepts.call_count <= 50
    assert len(accepts.call_args.args[1]) == 50


def test_python_values_are_converted_as_in_emit():
    tenant = Tenant.objects.create(id="acme")
    data = {"total": Decimal("100.00"), "id": UUID(int=7), "status": Status.PAID, "at": datetime.now(UTC)}
    conditions = {
        **{f"data.{name}": {"$in": {value}} for name, value in data.items()},
        "data": {"total": {"$gt": Decimal("99.99")}},
        "tenant_id": {"$in": Tenant.objects.all()},
    }
    endpoint = create_endpoint(URL, ["order.*"], tenant=tenant, filter=conditions, channels=[tenant]).endpoint
    with transaction.atomic():
        for channels in (Tenant.objects.all(), Tenant.objects.values_list("pk", flat=True), [tenant], tenant):
            emit("order.paid", data, tenant=tenant, channels=channels)
        with pytest.raises(InvalidEvent, match="not saved"):
            emit("order.paid", data, channels=[Tenant(id="new")])
    inline.fan_out()
    assert Delivery.objects.filter(endpoint=endpoint).count() == 4
    with pytest.raises(InvalidRequest, match=r"filter/data\.at/\$gt: .*naive"):
        endpoints.update(endpoint, filter={"data.at": {"$gt": datetime(2026, 1, 1)}})
