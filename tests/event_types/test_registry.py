"""Event type registration, schema validation in emit(), and the schema snapshot file."""

import enum
import json
from dataclasses import dataclass, field
from datetime import datetime
from decimal import Decimal
from pathlib import Path
from typing import Any, Literal
from uuid import UUID

import jsonschema
import pytest
from django.core.management import CommandError, call_command
from django.db import transaction
from rest_framework import serializers

from webhooks_app import emit, event_types
from webhooks_app.event_types import event_type
from webhooks_app.event_types.schemas import inline_definitions
from webhooks_app.exceptions import ConfigurationError, InvalidEvent
from webhooks_app.models import OutboxEntry


class Kind(enum.Enum):
    BOOK = "book"


@dataclass
class Line:
    sku: str
    kind: Kind = Kind.BOOK


@dataclass
class Order:
    id: int
    total: Decimal
    at: datetime
    lines: list[Line]
    key: UUID | None = None
    state: Literal["paid", "sent"] = "paid"
    notes: dict[str, Any] = field(default_factory=dict)


class LineSerializer(serializers.Serializer):
    sku = serializers.CharField()


class OrderSerializer(serializers.Serializer):
    id = serializers.IntegerField()
    total = serializers.DecimalField(max_digits=8, decimal_places=2)
    lines = LineSerializer(many=True)


class Model:
    """Imitates a pydantic model."""

    @classmethod
    def model_json_schema(cls, *, mode: str) -> dict[str, Any]:
        assert mode == "serialization"
        return {"type": "object", "properties": {"id": {"type": "integer"}}, "required": ["id"]}


GOOD = {"id": 7, "total": "12.50", "at": "2026-10-01T12:00:00Z", "lines": [{"sku": "a"}]}


@pytest.mark.parametrize(
    "source",
    [Order, OrderSerializer, OrderSerializer(), Model, Model.model_json_schema(mode="serialization")],
)
def test_schema_is_derived_from_each_supported_source(source: Any) -> None:
    definition = event_type("order.paid", schema=source, example=GOOD)
    assert definition.schema is not None
    assert definition.find_fatal_error(GOOD) is None
    error = definition.find_fatal_error({**GOOD, "id": "S3CRET"})
    assert error is not None
    assert (error.path, error.rule) == ("/id", "type")
    assert "S3CRET" not in str(error)
    jsonschema.Draft202012Validator.check_schema(definition.schema)
    assert "$ref" not in json.dumps(inline_definitions(definition.schema))


@pytest.mark.parametrize(
    ("values", "expected"),
    [
        ({"schema": 7}, "must be a JSON Schema"),
        ({"schema": {"type": "order"}}, "is not a valid JSON Schema"),
        ({"schema": {"properties": {"a": {"$ref": "https://example.com/a.json"}}}}, "put it into"),
        ({"schema": {"properties": {"a": {"$ref": "file:///etc/passwd"}}}}, "put it into"),
        ({"schema": {"const": Decimal(1)}}, "is not valid JSON"),
        ({"schema": Order, "example": {"id": 7}}, "example for order.paid does not match"),
        ({"schema": Order, "personal": ["lines.skuu"]}, "lines.skuu"),
        ({"schema": Order, "version": 2, "previous_schemas": {1: Line}, "personal": ["skuu"]}, "skuu"),
        ({"personal": "email"}, "must be a list"),
        ({"retired": "yes"}, "True or False"),
        ({"version": 0}, "version"),
        ({"version": True}, "version"),
    ],
)
def test_invalid_registration_fails_at_startup(values: dict[str, Any], expected: str) -> None:
    with pytest.raises(ConfigurationError, match=expected):
        event_type("order.paid", **values)
    assert event_types.event_types() == ()


def test_personal_paths_are_found_in_nested_schemas() -> None:
    event_type("order.paid", schema=Order, personal=["lines.sku", "key", "notes"])
    event_type("order.sent", schema=OrderSerializer, personal=["lines.sku"])
    tree = {"type": "object", "properties": {"child": {"$ref": "#"}}}
    event_type("tree.grown", schema=tree, personal=["child.child.child"])


class LoginSerializer(serializers.Serializer):
    password = serializers.CharField(write_only=True)


def test_personal_paths_can_belong_to_previous_schemas() -> None:
    definition = event_type(
        "order.paid",
        version=3,
        schema=Order,
        previous_schemas={1: Line, 2: LoginSerializer},
        personal=["sku", "password", "lines.sku"],
    )
    assert definition.personal == ("sku", "password", "lines.sku")
    assert definition.current_personal == ("lines.sku",)


@pytest.mark.django_db
@pytest.mark.parametrize("mode", ["error", "warn", "off"])
def test_emitted_data_is_validated_in_serialized_form(
    mode: str, settings: Any, caplog: pytest.LogCaptureFixture
) -> None:
    settings.WEBHOOKS = {**settings.WEBHOOKS, "VALIDATE_EVENTS": mode}
    event_type("order.paid", schema=Order)
    good = {
        "id": 7,
        "total": Decimal("12.50"),
        "at": datetime.fromisoformat(GOOD["at"]),
        "lines": ({"sku": "a", "kind": Kind.BOOK},),
        "key": None,
        "state": "paid",
        "notes": {},
    }
    bad = {**good, "lines": [{"sku": "a"}, {"sku": 1}]}
    with transaction.atomic():
        emit("order.paid", good)
        assert "schema" not in caplog.text
        if mode == "error":
            with pytest.raises(InvalidEvent) as caught:
                emit("order.paid", bad)
            assert (caught.value.path, caught.value.message) == (
                "/data/lines/1/sku",
                "breaks the rule type in the schema of order.paid",
            )
        else:
            emit("order.paid", bad)
    assert ("breaks the rule type of its schema at /lines/1/sku" in caplog.text) is (mode == "warn")
    assert OutboxEntry.objects.count() == (1 if mode == "error" else 2)


def test_schemas_are_compared_with_a_snapshot_file(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    file = str(tmp_path / "schemas.json")
    with pytest.raises(CommandError, match="webhooks_schemas lock"):
        call_command("webhooks_schemas", "check", file)
    event_type("order.paid", schema=Order)
    call_command("webhooks_schemas", "lock", file)
    call_command("webhooks_schemas", "check", file)
    assert "No breaking changes found." in capsys.readouterr().out
    event_types._types.clear()
    event_type("order.paid", schema=Model)
    with pytest.raises(CommandError, match="total was removed"):
        call_command("webhooks_schemas", "check", file)
    event_types._types.clear()
    event_type("order.paid", schema=Model, version=2)
    call_command("webhooks_schemas", "check", file)
    assert "Update it with: webhooks_schemas lock" in capsys.readouterr().out
    event_types._types.clear()
    with pytest.raises(CommandError, match="paid was removed"):
        call_command("webhooks_schemas", "check", file)


@pytest.mark.django_db
def test_data_keys_cannot_exhaust_memory_or_forge_log_lines(
    settings: Any, caplog: pytest.LogCaptureFixture
) -> None:
    settings.WEBHOOKS = {**settings.WEBHOOKS, "VALIDATE_EVENTS": "warn"}
    event_type("any.thing", schema={"type": "object", "additionalProperties": {"type": "integer"}})
    with transaction.atomic():
        for number in range(3):
            emit("any.thing", {f"{number}\nERROR forged" + "x" * 10_000: "no number"})
    (record,) = caplog.records
    assert "\n" not in record.getMessage()
    assert len(record.getMessage()) < 500
