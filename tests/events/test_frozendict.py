"""A `frozendict` gives the result of a `dict`, wherever a project can pass a mapping."""

import json
from dataclasses import dataclass, make_dataclass
from datetime import datetime
from enum import Enum
from functools import reduce
from types import SimpleNamespace
from typing import Any

import pytest
from django.contrib.auth.models import Group, User
from django.db import connections, transaction
from django.forms import model_to_dict
from drf_spectacular.utils import extend_schema_field
from pydantic import BaseModel
from rest_framework import serializers

from tests.support.connect.model_events import connect, events
from webhooks_app import broadcast, conf, emit, emit_many, endpoints, event_type
from webhooks_app.core.json.strict_json import loads
from webhooks_app.db.kept_connections import _follow_pool_settings
from webhooks_app.event_types.schemas import build_schema
from webhooks_app.exceptions import WebhooksError
from webhooks_app.models import AuditEntry, OutboxEntry
from webhooks_app.scrubbing.reports import scrub_telemetry
from webhooks_app.testing import captured_events

pytestmark = pytest.mark.django_db


class Frozen(frozendict):
    pass


@pytest.fixture(params=[frozendict, Frozen])
def frozen(request):
    return request.param


@dataclass
class Box:
    value: Any


class Model(BaseModel):
    value: Any


class Color(Enum):
    RED = "red"


def build_cycle(mapping):
    value = mapping(items=[])
    value["items"].append(value)
    return value


SHAPES = {
    "plain": lambda mapping: mapping(a=[mapping(b=1)]),
    "structures": lambda mapping: mapping(a=Box(mapping(b=Color.RED)), c=Model(value=mapping(d=1))),
    "enum key": lambda mapping: mapping({Color.RED: 1}),
    "integer key": lambda mapping: {"counts": {1: 2}, "meta": mapping(a=1)},
    "equal keys": lambda mapping: mapping({1: 1, "1": 2}),
    "float key": lambda mapping: mapping({1.5: 1}),
    "naive datetime": lambda mapping: (mapping(at=datetime.fromisoformat("2027-01-01")),),
    "NUL": lambda mapping: mapping(a="\0"),
    "exact number": lambda mapping: mapping(a=loads("10.50")),
    "too deep": lambda mapping: reduce(lambda inner, _: mapping(a=inner), range(150), 1),
    "cycle": build_cycle,
}
WRITERS = {
    "emit": lambda mapping, data: emit("data", data, tenant="acme"),
    "emit_many": lambda mapping, data: emit_many([mapping(type="data", data=data, tenant="acme")]),
    "broadcast": lambda mapping, data: broadcast("data", data),
}


def record(write):
    """Return the data of the events that a function writes, or its error."""
    try:
        with transaction.atomic(), captured_events() as captured:
            write()
    except WebhooksError as error:
        return repr(error)
    bodies = [bytes(OutboxEntry.objects.get(event_id=event.id).body) for event in captured]
    return [body.partition(b'"data"')[2] for body in bodies], [sent.data for sent in captured.broadcasts]


@pytest.mark.parametrize("shape", SHAPES)
def test_event_data(frozen, shape):
    def list_results(mapping):
        data = SHAPES[shape](mapping)
        return [record(lambda write=write: write(mapping, data)) for write in WRITERS.values()]

    assert list_results(frozen) == list_results(dict)


@pytest.mark.parametrize("shape", SHAPES)
def test_serializer_result(frozen, shape):
    current = []
    connect(lambda row: current[-1], Group)

    def list_results(mapping):
        results = []
        for data in (SHAPES[shape](mapping), Box(SHAPES[shape](mapping))):
            current.append(data)
            results.append(record(lambda: Group.objects.create(name=str(len(current)))))
        return results

    assert list_results(frozen) == list_results(dict)


def test_password_is_removed(frozen):
    connect(lambda user: Box(frozen(model_to_dict(user, ["username", "password"]))), User)
    User.objects.create(username="ann", password="pbkdf2_sha256$1000000$salt$markermarkermarkermarker")
    assert events() == [("created", {"value": {"username": "ann"}})]


@pytest.mark.parametrize("sequence", [list, tuple])
def test_sequence_of_structures_has_their_personal_fields(sequence):
    event_type("box", schema=Box, personal=["value"])
    emit("shipment.packed", sequence([Box("ann@example.com")]), tenant="acme")
    assert ["value"] in json.loads(OutboxEntry.objects.get().attributes or "{}").values()


@pytest.mark.parametrize("container", [dict, frozendict, lambda **items: tuple(items.values())])
def test_attribute_keeps_its_value_from_the_save(container):
    connect(lambda row: row.changes, Group)
    names = ["name"]
    group = Group(name="staff")
    group.changes = container(names=names)
    expected = json.loads(json.dumps(group.changes))
    with transaction.atomic():
        group.save()
        names.clear()
    assert events() == [("created", expected)]


def test_schema_and_example(frozen):
    def register(name, mapping):
        schema = mapping(type="object", properties=mapping(a=mapping(type="object", nullable=True)))
        example = mapping(a=mapping({Color.RED: Box(1)}))
        definition = event_type(
            name, schema=schema, example=example, version=2, previous_schemas=mapping({1: schema})
        )
        return definition.schema, definition.example, definition.previous_schemas

    assert register("frozen", frozen) == register("plain", dict)


def describe_method(method):
    declared = {"value": serializers.SerializerMethodField(), "get_value": method}
    return build_schema("data", type("Data", (serializers.Serializer,), declared))


@pytest.mark.parametrize(
    "build_hint",
    [
        lambda mapping: mapping,
        lambda mapping: mapping[str, int],
        lambda mapping: list[mapping[str, mapping[str, int]]] | None,
    ],
)
def test_annotation(build_hint):
    def describe(mapping):
        def method(self, row) -> build_hint(mapping): ...

        data_class = make_dataclass("Data", [("value", build_hint(mapping))])
        return describe_method(method), build_schema("data", data_class)

    assert describe(frozendict) == describe(dict)


def test_declared_schema_of_a_field(frozen):
    def describe(mapping):
        declare = extend_schema_field(mapping(type="array", items=mapping(oneOf=[mapping(type="integer")])))
        field = declare(type("Custom", (serializers.Field,), {}))()
        serializer = type("Data", (serializers.Serializer,), {"value": field})
        return describe_method(declare(lambda self, row: None)), build_schema("data", serializer)

    assert describe(frozen) == describe(dict)


def freeze(value, mapping):
    return json.loads(json.dumps(value), object_hook=mapping)


def test_settings(frozen, settings):
    values = {
        **settings.WEBHOOKS,
        "REDACT": {"order.*": {"email": "hash"}},
        "POLICIES": {"mine": {"base": "quick", "breaker": False, "auto_disable": {"unknown": 1}}},
        "POLICY_BOUNDS": {"max_attempts": 20},
        "RATE_LIMITS_BY_HOST": {"example.com": {"per_second": 5}},
        "STATIC_HOSTS": {"example.com": ["127.0.0.1"]},
        "INBOUND_SECRETS": {"shop": {"scheme": "stripe", "secrets": ["whsec_1"]}},
    }

    def load(mapping):
        settings.WEBHOOKS = freeze(values, mapping)
        return conf.load()

    assert load(frozen) == load(dict)


@pytest.mark.parametrize(
    "options",
    [
        {"metadata": {"team": "blue"}, "headers": {"X-Team": "blue"}, "rate_limit": {"per_second": 5}},
        {"filter": {"$or": [{"data": {"total": {"$gt": 1}}}]}, "headers": [{"name": "X-A", "value": "1"}]},
        {"policy_overrides": {"total_timeout": 9, "auto_disable": {}}, "batch": {"max_events": 5}},
        {"debounce": {"quiet_seconds": 30, "max_seconds": 300}},
    ],
)
def test_endpoint_options(frozen, options, configure):
    configure(ALLOW_NETWORKS=["127.0.0.0/8"], STATIC_HOSTS={"hooks.example.com": ["127.0.0.1"]})

    def apply(mapping):
        values = {name: freeze(value, mapping) for name, value in options.items()}
        created, _ = endpoints.create("https://hooks.example.com/", ["*"], mapping.__name__, **values)
        updated, _ = endpoints.create("https://hooks.example.com/other", ["*"], mapping.__name__)
        updated = endpoints.update(updated, **values)
        details = AuditEntry.objects.latest("pk").details
        return repr([details, *(getattr(row, name) for row in (created, updated) for name in options)])

    assert apply(frozen) == apply(dict)


def test_error_report(frozen):
    def scrub(mapping):
        return scrub_telemetry({"attributes": {"extra": mapping(secret="whsec_" + "A" * 32)}})

    assert scrub(frozen) == scrub(dict)


def test_pool_options(frozen, monkeypatch):
    monkeypatch.setitem(connections.settings["default"]["OPTIONS"], "pool", frozen(max_lifetime=7))
    connection = SimpleNamespace(alias="default", vendor="postgresql", settings_dict={})
    _follow_pool_settings(connection)
    assert connection.settings_dict == {"CONN_MAX_AGE": 7}
