"""Pinned endpoints and versioned schema URLs."""

import json
from collections.abc import Callable
from importlib import import_module
from types import SimpleNamespace
from typing import Any

import pytest
from django.apps import apps
from django.db import connection
from django.test import Client

from tests.conformance.consumer import Consumer
from tests.conformance.driving import attempts
from webhooks_app import endpoints, event_types
from webhooks_app.exceptions import InvalidRequest

pytestmark = pytest.mark.django_db
Emit = Callable[..., str]
SITE = "https://www.example.com"
SNAPSHOT: Any = {"payload_mode": "snapshot", "fields": ["total", "mail"]}


def convert(event_type, data, source, target):
    assert (source, target) == (("2027-01-01", 8), ("2026-10-01", 7))
    return {"total": data["amount"], "mail": data.get("email"), "other": 1}


def keep(event_type, data, source, target):
    return data


@pytest.fixture
def upgrade(product: Any) -> Callable[..., None]:
    product(SITE_URL=SITE)
    event_types.event_type("order.paid", version=7, schema={"title": "old"})

    def raise_versions(**settings: Any) -> None:
        product(**{"API_VERSION": "2027-01-01", "PAYLOAD_CONVERTER": f"{__name__}.keep", **settings})
        event_types._types.clear()
        schema = {"title": "new", "type": "object", "properties": {"email": {"type": "string"}}}
        event_types.event_type(
            "order.paid", version=8, schema=schema, personal=["email"], previous_schemas={7: {"title": "old"}}
        )

    return raise_versions


def test_snapshot_keeps_its_version_until_it_is_upgraded(upgrade: Any, consumer: Consumer, emit: Emit):
    endpoint, _ = endpoints.create(consumer.url, ["*"], platform=True, **SNAPSHOT)
    upgrade()
    for changes in ({"fields": ["n"], "api_version": "2026-10-01"}, {"api_version": "latest"}):
        endpoints.update(endpoint, **changes)
        emit()
    assert [json.loads(each.body)["api_version"] for each in consumer.requests] == [
        "2026-10-01",
        "2027-01-01",
    ]
    with pytest.raises(InvalidRequest, match="api_version"):
        endpoints.update(endpoint, api_version="2026-10-01")


@pytest.mark.parametrize(("options", "version", "title"), [(SNAPSHOT, 7, "old"), ({}, 8, "new")])
def test_schema_url_has_a_version(
    upgrade: Any, consumer: Consumer, emit: Emit, client: Client, options: Any, version: int, title: str
):
    endpoint, _ = endpoints.create(consumer.url, ["*"], platform=True, **options)
    upgrade()
    endpoints.update(endpoint, format="cloudevents")
    emit(owner=("order", "7"))
    path = f"/webhooks/v1/schemas/order.paid@v{version}.json"
    assert json.loads(consumer.requests[0].body)["dataschema"] == SITE + path
    assert client.get(path).json()["title"] == title
    assert client.get("/webhooks/v1/schemas/order.paid@v6.json").status_code == 404


def test_converter_cannot_expose_personal_fields(upgrade: Any, consumer: Consumer, emit: Emit):
    endpoints.create(consumer.url, ["*"], platform=True, format="raw", **SNAPSHOT)
    upgrade(PAYLOAD_CONVERTER=f"{__name__}.convert")
    emit({"amount": 1.5, "email": "a@example.com"})
    emit({})
    assert [each.body for each in consumer.requests] == [b'{"total":1.5,"mail":null}']
    assert {each.error for each in attempts()} == {"", "internal_error"}


def test_migration_pins_existing_snapshots(consumer: Consumer):
    endpoint, _ = endpoints.create(consumer.url, ["*"], platform=True)
    endpoints.list().update(formats=[{"since": 0.0, "format": "envelope", **SNAPSHOT}])
    migration = import_module("webhooks_app.migrations.0033_pin_snapshot_versions")
    migration.pin_snapshots(apps, SimpleNamespace(connection=connection))
    assert endpoints.get(endpoint).api_version == "2026-10-01"


def test_existing_receiver_keeps_its_schema_url(upgrade: Any, consumer: Consumer, emit: Emit):
    endpoint, _ = endpoints.create(consumer.url, ["*"], platform=True)
    endpoints.list().update(formats=[{"since": 0.0, "format": "cloudevents", "source": "/shop"}])
    for changes in ({"description": "Orders"}, {"source": "/store"}, {"api_version": "latest"}):
        endpoints.update(endpoint, **changes)
        emit()
    names = [json.loads(each.body)["dataschema"].rpartition("/")[2] for each in consumer.requests]
    assert names == ["order.paid.json", "order.paid.json", "order.paid@v7.json"]
