"""The same order in each source of a schema, and the less common fields that are particular to each."""

import enum
from collections.abc import Callable
from dataclasses import dataclass, field
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from types import SimpleNamespace
from typing import Any, Literal, NamedTuple
from uuid import UUID

import pydantic
from rest_framework import serializers

from tests.support.schemas import INTEGER, STRING, record, ref

LARGE_INTEGER = 3_000_000_000
PAID_AT = datetime(2026, 10, 1, 12, 0, 0, 123_456, tzinfo=UTC)
COUPON = UUID(int=7)


class Status(enum.Enum):
    OPEN = "open"
    PAID = "paid"


class Priority(enum.IntEnum):
    LOW = 1
    HIGH = 2


PERSON = {"name": "Jürgen 😊", "email": "buyer@example.com", "tax_id": 7, "phone": "555-0100"}
FULL_ORDER = {
    "id": LARGE_INTEGER,
    "total": Decimal("12.50"),
    "weight": 199999.99,  # A 32-bit float cannot hold this.
    "is_gift": True,
    "status": "paid",
    "reason": "late",
    "note": "Ring twice",
    "points": -LARGE_INTEGER,
    "discount": Decimal("0.10"),
    "paid_at": PAID_AT,
    "shipped_at": PAID_AT,
    "due_on": date(2026, 10, 31),
    "opens_at": time(9, 30),
    "coupon": COUPON,
    "customer": PERSON,
    "recipient": PERSON,
    "lines": [{"sku": "A-1", "quantity": LARGE_INTEGER, "price": Decimal("6.25")}],
    "tags": ["new"],
}
NULLABLE_FIELDS = ("reason", "note", "points", "discount", "shipped_at", "coupon", "recipient", "tags")
SPARSE_ORDER = {
    **FULL_ORDER,
    **dict.fromkeys(NULLABLE_FIELDS),
    "id": 7,
    "weight": 50.93753101,
    "customer": PERSON | {"phone": None},
    "lines": [],
}


@dataclass
class Person:
    name: str
    email: str
    tax_id: int
    phone: str | None


@dataclass
class Line:
    sku: str
    quantity: int
    price: Decimal


@dataclass
class Order:
    id: int
    total: Decimal
    weight: float
    is_gift: bool
    status: Status
    reason: Literal["late", "lost"] | None
    note: str | None
    points: int | None
    discount: Decimal | None
    paid_at: datetime
    shipped_at: datetime | None
    due_on: date
    opens_at: time
    coupon: UUID | None
    customer: Person
    recipient: Person | None
    lines: list[Line]
    tags: list[str] | None


@dataclass
class Folder:
    name: str
    size: int
    children: list[Folder]
    parent: Folder | None


@dataclass
class Unusual:
    key: int | str
    wait: timedelta
    priority: Priority
    rank: Priority | None
    kind: Literal["only"]
    counts: dict[str, int]
    scores: list[int | None]
    pair: tuple[int, str]
    folder: Folder
    anything: Any
    extra: dict[str, Any] = field(default_factory=dict)


FOLDER = {"name": "a", "size": LARGE_INTEGER, "children": [], "parent": None}
UNUSUAL = {
    "key": LARGE_INTEGER,
    "wait": timedelta(days=1, seconds=1.5),
    "priority": 2,
    "rank": 1,
    "kind": "only",
    "counts": {"views": LARGE_INTEGER},
    "scores": [LARGE_INTEGER, None],
    "pair": (1, "a"),
    "folder": FOLDER | {"children": [FOLDER], "parent": FOLDER},
    "anything": {"a": [1]},
    "extra": {"a": None, "b": [1]},
}
OTHER_UNUSUAL = UNUSUAL | {"key": "a", "wait": timedelta(hours=-1), "rank": None, "anything": None}


class PersonModel(pydantic.BaseModel):
    name: str
    email: str
    tax_id: int
    phone: str | None = None


class LineModel(pydantic.BaseModel):
    sku: str
    quantity: int = 1
    price: Decimal


class OrderModel(pydantic.BaseModel):
    id: int
    total: Decimal
    weight: float
    is_gift: bool
    status: Status
    reason: Literal["late", "lost"] | None
    note: str | None = "None given"
    points: int | None
    discount: Decimal | None
    paid_at: datetime
    shipped_at: datetime | None
    due_on: date
    opens_at: time
    coupon: UUID | None
    customer: PersonModel
    recipient: PersonModel | None
    lines: list[LineModel]
    tags: list[str] | None


class Card(pydantic.BaseModel):
    method: Literal["card"]
    digits: str


class Cash(pydantic.BaseModel):
    method: Literal["cash"]


class Transfer(pydantic.BaseModel):
    method: Literal["transfer"]
    account: int


class UnusualModel(pydantic.BaseModel):
    key: int | str
    wait: timedelta
    priority: Priority
    rank: Priority | None
    counts: dict[str, int]
    anything: Any
    local_time: pydantic.NaiveDatetime
    rate: Decimal
    price: Decimal = pydantic.Field(max_digits=5, decimal_places=2)
    link: pydantic.HttpUrl


class PaymentModel(pydantic.BaseModel):
    payment: Cash | Card | Transfer = pydantic.Field(discriminator="method")


@dataclass
class Pickup:
    method: Literal["pickup"]


@dataclass
class Parcel:
    method: Literal["parcel"]
    number: int


@dataclass
class Shipment:
    shipping: Pickup | Parcel | None


PYDANTIC_VALUES = {
    "local_time": PAID_AT.replace(tzinfo=None),
    "rate": Decimal("0E-8"),
    "price": Decimal("1.50"),
    "link": "https://example.com/a",
}


class PersonSerializer(serializers.Serializer):
    name = serializers.CharField()
    email = serializers.EmailField()
    tax_id = serializers.IntegerField()
    phone = serializers.CharField(allow_null=True, max_length=20)


class LineSerializer(serializers.Serializer):
    sku = serializers.CharField()
    quantity = serializers.IntegerField()
    price = serializers.DecimalField(12, 2)


class OrderSerializer(serializers.Serializer):
    id = serializers.IntegerField(read_only=True)
    total = serializers.DecimalField(12, 2)
    weight = serializers.FloatField()
    is_gift = serializers.BooleanField()
    status = serializers.ChoiceField(["open", "paid"])
    reason = serializers.ChoiceField(["late", "lost"], allow_null=True)
    note = serializers.CharField(allow_null=True)
    points = serializers.IntegerField(allow_null=True)
    discount = serializers.DecimalField(12, 2, allow_null=True)
    paid_at = serializers.DateTimeField()
    shipped_at = serializers.DateTimeField(allow_null=True)
    due_on = serializers.DateField()
    opens_at = serializers.TimeField()
    coupon = serializers.UUIDField(allow_null=True)
    customer = PersonSerializer()
    recipient = PersonSerializer(allow_null=True)
    lines = LineSerializer(many=True)
    tags = serializers.ListField(child=serializers.CharField(), allow_null=True)


class UnusualSerializer(serializers.Serializer):
    wait = serializers.DurationField()
    counts = serializers.DictField(child=serializers.IntegerField())
    anything = serializers.JSONField(allow_null=True)
    contact = serializers.EmailField(allow_blank=True)
    link = serializers.URLField(allow_blank=True, allow_null=True)
    slug = serializers.SlugField(allow_blank=True)
    size = serializers.ChoiceField(["s", "m"], allow_blank=True, allow_null=True)
    address = serializers.IPAddressField(protocol="IPv4", allow_blank=True)
    invoice = serializers.FileField(required=False)
    local_time = serializers.DateTimeField(format="%Y-%m-%d %H:%M")
    day = serializers.DateField(format="%d.%m.%Y")
    token = serializers.UUIDField(format="hex")
    rate = serializers.DecimalField(12, 2, coerce_to_string=False)
    fee = serializers.SerializerMethodField()

    def get_fee(self, instance) -> Decimal:
        return Decimal("0.30")


DRF_VALUES = {
    "contact": "help@example.com",
    "link": "https://example.com/a",
    "slug": "a-b",
    "size": "s",
    "address": "192.0.2.1",
    "invoice": SimpleNamespace(url="/media/7.pdf"),
    "local_time": PAID_AT,
    "day": PAID_AT.date(),
    "token": COUPON,
    "rate": Decimal("1.50"),
}
BLANK_DRF_VALUES = dict.fromkeys(("contact", "link", "slug", "size", "address"), "") | {"invoice": None}


def formatted(name):
    return {"type": "string", "format": name}


def or_null(schema):
    return {"anyOf": [schema, {"type": "null"}]}


ORDER_SCHEMA = record(
    id=INTEGER,
    total=formatted("decimal"),
    weight={"type": "number"},
    is_gift={"type": "boolean"},
    status={"enum": ["open", "paid"]},
    reason={"enum": ["late", "lost", None]},
    note={"type": "string", "nullable": True},
    points={"type": ["integer", "null"]},
    discount={"oneOf": [formatted("decimal"), {"type": "null"}]},
    paid_at=formatted("date-time"),
    shipped_at=or_null(formatted("date-time")),
    due_on=formatted("date"),
    opens_at=formatted("time"),
    coupon=or_null(formatted("uuid")),
    customer=ref("Person"),
    recipient=or_null(ref("Person")),
    lines={"type": "array", "items": record(sku=STRING, quantity=INTEGER, price=formatted("decimal"))},
    tags={"type": ["array", "null"], "items": STRING},
) | {
    "$defs": {
        "Person": record(
            name=STRING,
            email=formatted("email"),
            tax_id=INTEGER,
            phone={"type": ["string", "null"], "pattern": "^[0-9-]+$"},
        )
        | {"additionalProperties": False, "minProperties": 4}
    }
}
UNUSUAL_SCHEMA = record(
    key={"type": ["integer", "string"]},
    wait=formatted("duration"),
    priority={"type": "integer", "minimum": 1, "maximum": 2},
    rank={"enum": [1, 2, None]},
    kind={"const": "only"},
    counts={"type": "object", "additionalProperties": INTEGER},
    scores={"type": "array", "items": {"type": ["integer", "null"]}},
    pair={"type": "array", "prefixItems": [INTEGER, STRING]},
    folder={"type": "object"},
    anything=True,
    extra={"allOf": [{"type": "object"}, {"properties": {"b": {"type": "array"}}}]},
)


class Source(NamedTuple):
    """A schema, the values of its events, and the function that turns those into the data for `emit()`."""

    schema: Any
    values: tuple[dict[str, Any], ...]
    build: Callable[[dict[str, Any]], Any] = dict


ORDERS = (FULL_ORDER, SPARSE_ORDER)
ORDER_SOURCES = {
    "dataclass": Source(Order, ORDERS, lambda values: Order(**values)),
    "drf": Source(OrderSerializer, ORDERS, lambda values: OrderSerializer(values).data),
    "pydantic": Source(OrderModel, ORDERS, OrderModel.model_validate),
    "json": Source(ORDER_SCHEMA, ORDERS),
}
UNUSUAL_SOURCES = {
    "dataclass": Source(Unusual, (UNUSUAL, OTHER_UNUSUAL), lambda values: Unusual(**values)),
    "drf": Source(
        UnusualSerializer,
        (UNUSUAL | DRF_VALUES, OTHER_UNUSUAL | DRF_VALUES | BLANK_DRF_VALUES),
        lambda values: UnusualSerializer(values).data,
    ),
    "pydantic": Source(
        UnusualModel,
        (UNUSUAL | PYDANTIC_VALUES, OTHER_UNUSUAL | PYDANTIC_VALUES),
        UnusualModel.model_validate,
    ),
    "json": Source(UNUSUAL_SCHEMA, (UNUSUAL, OTHER_UNUSUAL)),
}
UNION_SOURCES = {
    "dataclass": Source(
        Shipment,
        ({"shipping": Pickup("pickup")}, {"shipping": Parcel("parcel", LARGE_INTEGER)}, {"shipping": None}),
    ),
    "pydantic": Source(
        PaymentModel,
        ({"payment": {"method": "cash"}}, {"payment": {"method": "transfer", "account": LARGE_INTEGER}}),
        PaymentModel.model_validate,
    ),
}
