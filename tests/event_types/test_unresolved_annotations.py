"""Schemas of classes whose annotations name something that is imported only for type checking."""

from dataclasses import InitVar, dataclass, make_dataclass
from typing import TYPE_CHECKING, Annotated, ClassVar, Literal, NamedTuple, TypedDict

import pytest
from django.contrib.auth.models import Group
from pydantic import BaseModel, PydanticUserError
from rest_framework import serializers

from webhooks_app import event_type
from webhooks_app.exceptions import ConfigurationError

if TYPE_CHECKING:
    from shop import Missing


def describe_method(method):
    declared = {"value": serializers.SerializerMethodField(), "get_value": method}
    serializer = type("Data", (serializers.Serializer,), declared)
    return event_type("data", schema=serializer).schema["properties"]["value"]


def deferred(self, row: Missing) -> list[int] | None:
    """The totals."""


def quoted(self, row: "Missing") -> "list[int] | None":  # noqa: UP037
    """The totals."""


@pytest.mark.parametrize("method", [deferred, quoted])
def test_method_field_keeps_its_return_type(method):
    assert describe_method(method) == {
        "type": ["array", "null"],
        "items": {"type": "integer"},
        "description": "The totals.",
        "readOnly": True,
    }


def test_model_method_keeps_its_return_type(monkeypatch):
    def size(self, row: Missing = None) -> int: ...

    monkeypatch.setattr(Group, "size", size, raising=False)

    class Data(serializers.ModelSerializer):
        class Meta:
            model = Group
            fields = ("size",)

    assert event_type("data", schema=Data).schema["properties"]["size"]["type"] == "integer"


class Entry(TypedDict):
    value: Missing


class Pair(NamedTuple):
    value: Missing


type Alias = list[Missing]


def returns_class(self, row) -> Missing: ...
def returns_union(self, row) -> Missing | None: ...
def returns_tuple(self, row) -> tuple[Missing, Missing]: ...
def returns_literal(self, row) -> Literal[Missing.PAID]: ...
def returns_entry(self, row) -> Entry: ...
def returns_alias(self, row) -> Alias: ...


@pytest.mark.parametrize(
    "method", [returns_class, returns_union, returns_tuple, returns_literal, returns_entry, returns_alias]
)
def test_method_field_with_an_unknown_return_type_allows_any_value(method):
    assert describe_method(method) == {"readOnly": True}


def test_dataclass_needs_only_the_types_of_its_fields():
    class Mixin:
        request: Missing

    @dataclass
    class Data(Mixin):
        model: ClassVar[type[Missing]]
        row: InitVar[Missing]
        total: Annotated[int, Missing]
        lines: list[int]

    properties = {"total": {"type": "integer"}, "lines": {"type": "array", "items": {"type": "integer"}}}
    assert event_type("data", schema=Data).schema["properties"] == properties


@dataclass
class Direct:
    value: Missing


@dataclass
class Nested:
    value: dict[str, list[Missing | None]]


@dataclass
class Choice:
    value: Literal[Missing.PAID]


@pytest.mark.parametrize("annotation", [Direct, Nested, Choice, Entry, Pair, Alias, "list[Missing]"])
def test_unknown_type_of_a_field_is_named(annotation):
    with pytest.raises(ConfigurationError, match=r"cannot resolve an annotation of .*'Missing'"):
        event_type("data", schema=make_dataclass("Data", [("value", annotation)]))


def test_unknown_type_of_a_pydantic_field_is_named():
    class Data(BaseModel):
        value: Missing

    with pytest.raises(PydanticUserError, match="Missing"):
        event_type("data", schema=Data)
