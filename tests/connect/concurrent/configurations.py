"""The ways in which the tests connect a model."""

from collections.abc import Callable
from functools import reduce
from itertools import product
from typing import NamedTuple

from rest_framework.serializers import ReadOnlyField, SlugRelatedField

from tests.connect.bulk.programs import CONNECTIONS
from tests.connect.bulk.receiver import build_serializer, normalize
from tests.support.connect.model_events import connect

from .models import Address, Line, Option, Order


class Shape(NamedTuple):
    """A connected model. `parent` is the relation to a shared row, and `condition` also reads that row."""

    model: type
    serializer: type
    related: list
    tenant: str
    parent: str
    condition: Callable


def build_order_serializer(**declared):
    lines = build_serializer(
        Line,
        ["id", "name"],
        product=SlugRelatedField("name", read_only=True),
        options=build_serializer(Option, ["id", "name"])(many=True),
    )
    return build_serializer(
        Order,
        ["id", "name"],
        email=ReadOnlyField(source="customer.email"),
        organization=ReadOnlyField(source="customer.organization.name", allow_null=True),
        tags=SlugRelatedField("name", many=True, read_only=True),
        lines=lines(many=True),
        **declared,
    )


def build_condition(parent):
    return lambda row: row.name != "c" and getattr(row, parent).name != "c"


def build_bulk_shape(name, parent, *relations):
    _, model, serializer, related, tenant = CONNECTIONS[name]
    return Shape(model, serializer, [*related, *relations], tenant, parent, build_condition(parent))


ORDERS = Shape(
    Order,
    build_order_serializer(),
    [
        "lines__options",
        "lines__product__name",
        "tags__name",
        "customer__email",
        "customer__name",
        "customer__organization__name",
    ],
    "customer.organization.region_id",
    "customer",
    build_condition("customer"),
)
SHAPES = {
    "orders": ORDERS,
    # With this relation, every save of a customer counts.
    "addresses": ORDERS._replace(
        serializer=build_order_serializer(
            addresses=build_serializer(Address, ["id", "name"])(many=True, source="customer.addresses")
        ),
        related=[*ORDERS.related, "customer__addresses"],
        tenant="customer.organization_id",
    ),
    "places": build_bulk_shape("places", "account"),
    "cafes": build_bulk_shape("cafes", "account"),
    "cards": build_bulk_shape("cards", "column", "column__name"),
}
OPTIONS = ("plain", "changes", "condition")
SERIALIZERS = ("drf", "function")
OWNERS = ("none", "row", "parent")


class Configuration(NamedTuple):
    shape_name: str = "orders"
    option: str = "plain"
    serializer: str = "function"
    owner: str = "row"

    def __str__(self):
        return "-".join(self)

    @property
    def shape(self):
        return SHAPES[self.shape_name]

    def serialize(self, row):
        return normalize(self.shape.serializer(row).data)

    def read_tenant(self, row):
        return reduce(lambda value, name: value and getattr(value, name), self.shape.tenant.split("."), row)

    def connect(self, serializer=None, **options):
        shape = self.shape
        options = {"related": shape.related, "tenant": shape.tenant, **options}
        if self.option == "changes":
            options["only_if_changed"] = True
        elif self.option == "condition":
            options["condition"] = shape.condition
        if self.owner == "row":
            options["owner"] = lambda row: row
        elif self.owner == "parent":
            options["owner"] = shape.parent
        default = shape.serializer if self.serializer == "drf" else self.serialize
        connect(serializer or default, shape.model, **options)

    def read_database(self, serialize=None):
        """Return the data that the receivers must hold, by tenant and ID."""
        rows = self.shape.model.objects.select_related(self.shape.parent)
        if self.option == "condition":
            rows = filter(self.shape.condition, rows)
        serialize = serialize or self.serialize
        return {(str(tenant), row.pk): serialize(row) for row in rows if (tenant := self.read_tenant(row))}


CONFIGURATIONS = [Configuration(*values) for values in product(SHAPES, OPTIONS, SERIALIZERS, OWNERS)]
