"""Register the grid's event types, send their events through the pipeline, and collect the bodies."""

import json
from collections import Counter
from typing import Any, NamedTuple

import pytest
from django.db import transaction
from rest_framework import serializers

from tests.support.pipeline.breakers import opened
from tests.support.pipeline.driving import tick
from tests.support.pipeline.receiver import headers_of, reply
from tests.support.schema_grid.sources import LARGE_INTEGER, ORDER_SOURCES, UNION_SOURCES, UNUSUAL_SOURCES
from tests.support.schemas import INTEGER, STRING, record
from tests.testapp import models
from webhooks_app import connect_model, emit, endpoints, event_type, event_types
from webhooks_app.core.formats import FORMATS
from webhooks_app.core.formats.chat import CHAT_FORMATS

TENANT = "acme"
BATCH = {"max_events": 100, "max_seconds": 0}
PERSONAL = ("customer.email", "lines.quantity", "note", "recipient")
RULES = {
    "customer.email": "drop",
    "customer.tax_id": "hash",
    "customer.phone": "hash",
    "lines.price": "hash",
    "lines.sku": "drop",
    "status": "hash",
    "shipped_at": "hash",
    "tags": "hash",
    "weight": "drop",
}
REDACT = {
    "redacted.*": RULES,
    "pinned.*": {"customer.tax_id": "hash", "customer.phone": "hash", "weight": "drop"},
    "model.*": {"number": "drop", "paid": "hash"},
    "unusual.dataclass": {"folder.children.size": "hash"},
    "unusual.json": {"counts.views": "hash"},
}
# The key of the data in each format's body, or None if the body is the data. Chat messages have no data.
DATA_KEYS = {
    "envelope": "data",
    "cloudevents": "data",
    "cloudevents-binary": None,
    "raw": None,
    "a2a": None,
    "mcp": "data",
    "django-webhook": "object",
    "django-webhook2": "object",
}
assert DATA_KEYS.keys() == FORMATS.keys() - CHAT_FORMATS.keys()


class Body(NamedTuple):
    """One event as an endpoint received it. `version` is set if that is not the type's current one."""

    endpoint: str
    format: str
    type: str
    version: int | None
    content: Any

    @property
    def data(self):
        key = DATA_KEYS[self.format]
        return self.content if key is None else self.content[key]

    def __str__(self):
        return f"{self.type} to {self.endpoint}"


class ModelOrderSerializer(serializers.ModelSerializer):
    class Meta:
        model = models.Order
        fields = ("id", "customer", "number", "total", "paid")


def convert(event_type, data, source, target):
    """Version 2 of a pinned type wraps the order of version 1, and the converter blanks its phone number."""
    order = data["order"]
    return order | {"customer": order["customer"] | {"phone": None}}


def derive(schema):
    """Return an equal schema whose personal fields the types of the original class do not share."""
    if not isinstance(schema, type):
        return schema
    return type(schema.__name__, (schema,), {"__module__": schema.__module__})


def register_types():
    """Register the types, and return the name and data of each event to emit."""
    events = []
    for name, source in ORDER_SOURCES.items():
        orders = [source.build(values) for values in source.values]
        wrapped = [{"revision": LARGE_INTEGER, "kind": "order", "order": order} for order in orders]
        event_type(f"plain.{name}", schema=source.schema, example=orders[0])
        event_type(f"redacted.{name}", schema=source.schema, example=orders[0])
        event_type(f"personal.{name}", schema=derive(source.schema), example=orders[0], personal=PERSONAL)
        event_type(
            f"pinned.{name}",
            version=2,
            schema=record(revision=INTEGER, kind=STRING, order={"type": "object"}),
            previous_schemas={1: derive(source.schema)},
            personal=["note"],
            example=wrapped[0],
        )
        events += [(f"{kind}.{name}", data) for kind in ("plain", "redacted", "personal") for data in orders]
        events += [(f"pinned.{name}", data) for data in wrapped]
    for kind, sources in (("unusual", UNUSUAL_SOURCES), ("union", UNION_SOURCES)):
        for name, source in sources.items():
            event_type(f"{kind}.{name}", schema=source.schema, example=source.build(source.values[0]))
            events += [(f"{kind}.{name}", source.build(values)) for values in source.values]
    event_type("bare.event")
    connect_model(
        models.Order,
        events={"created": "model.created", "updated": "model.updated"},
        serializer=ModelOrderSerializer,
        tenant=lambda order: TENANT,
        only_if_changed=True,
        include_previous=True,
        register_types=True,
    )
    return [*events, ("bare.event", {"n": 1})]


def create_endpoint(name, events, tenant=TENANT, **options):
    owner = {"tenant": tenant} if tenant else {"platform": True}
    return endpoints.create_endpoint(f"https://x.hooks.test/{name}", events, **owner, **options).endpoint


def create_endpoints():
    """Return the endpoints by name. Those for other formats than the default get fewer types."""
    opt_ins = [f"personal.{name}:{path}" for name in ORDER_SOURCES for path in PERSONAL]
    created = {
        "default": create_endpoint("default", ["*"]),
        "fat": create_endpoint("fat", ["personal.*"]),
        "pinned": create_endpoint("pinned", ["pinned.*"]),
        "pinned-batch": create_endpoint("pinned-batch", ["pinned.*"], format="cloudevents", batch=BATCH),
        "batch": create_endpoint("batch", ["*"], batch=BATCH),
        "cloudevents-batch": create_endpoint("cloudevents-batch", ["*"], format="cloudevents", batch=BATCH),
    }
    endpoints.update(created["fat"], payload_mode="fat", acknowledged_fields=opt_ins)
    for name in DATA_KEYS.keys() - {"envelope"}:
        created[name] = create_endpoint(name, ["redacted.*", "model.*"], format=name)
    for name in ORDER_SOURCES:
        endpoints.pin(created["pinned"], f"pinned.{name}", 1, only=True)
        endpoints.pin(created["pinned-batch"], f"pinned.{name}", 1, only=True)
    return created


def send_events(events, created):
    with transaction.atomic():
        ids = [emit(name, data, tenant=TENANT, owner=("order", "7")).id for name, data in events]
        order = models.Order.objects.create(number="1", total="1.00")
    order.number = "2"
    order.total = "2.00"
    order.paid = True
    order.save()
    tick()
    endpoints.replay(created["default"], ids[::2], webhook_id="new")
    endpoints.replay(created["cloudevents-batch"], ids[1::2], webhook_id="new")
    tick()
    for name in ("default", "cloudevents-batch"):
        endpoints.test(created[name])
    for definition in event_types.event_types():
        endpoints.test(created["default"], event_type=definition.name)


def send_operational_events(receiver, wait):
    """Let other endpoints fail, recover and stay idle, while one endpoint is told about it."""
    names = ["webhook.disabled", "webhook.warning", "webhook.recovered", "webhook.attempt_exhausted"]
    operations = create_endpoint("operations", names, tenant=None)
    gone = create_endpoint("gone", ["bare.event"], tenant="other")
    failing = create_endpoint("failing", ["bare.event"], tenant="other", policy="strict")
    idle = endpoints.create_pull(["bare.event"], "other").endpoint
    receiver.always(gone, reply(410))
    receiver.always(failing, reply(500))
    for _ in range(8):
        with transaction.atomic():
            emit("bare.event", {}, tenant="other")
        wait(hours=20)
        tick()
    endpoints.pull(idle)
    tick()
    return operations


def send_ping():
    """An endpoint with an open circuit breaker and no due delivery gets a ping."""
    pinged = opened("exponential")
    tick()
    return pinged


def send_challenge(configure):
    configure(URL_PROOF="challenge")
    challenged = create_endpoint("challenged", ["bare.event"], tenant="challenged")
    endpoints.test(challenged)
    return challenged


def read_bodies(receiver, name, endpoint):
    for request in receiver.to(endpoint):
        content = json.loads(request.body)
        version = 1 if name.startswith("pinned") else None
        if endpoint.batch:
            yield from (Body(name, endpoint.format, item["type"], version, item) for item in content)
        else:
            yield Body(name, endpoint.format, headers_of(request)["webhook-event-type"], version, content)


@pytest.fixture
def bodies(db, configure, receiver, wait):
    """Every body of the grid. The types stay registered and the settings stay in force during the test."""
    configure(
        REDACT=REDACT,
        PAYLOAD_CONVERTER=f"{__name__}.convert",
        VALIDATE_EVENTS="error",
        PULL_ENDPOINTS=True,
        SITE_URL="https://shop.example",
        UNPROVEN_RATE_LIMIT=None,
        STATIC_HOSTS={"*.hooks.test": ["127.0.0.1"]},
        ALLOW_NETWORKS=["127.0.0.0/8"],
    )
    events = register_types()
    created = create_endpoints()
    send_events(events, created)
    created["operations"] = send_operational_events(receiver, wait)
    created["pinged"] = send_ping()
    created["challenged"] = send_challenge(configure)
    found = [body for name in sorted(created) for body in read_bodies(receiver, name, created[name])]
    assert Counter(body.endpoint for body in found).keys() == created.keys()
    return found
