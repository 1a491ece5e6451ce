"""Which changes of a schema break receivers."""

from typing import Any

import pytest

from webhooks_app.core.schemas import changes as schema_changes
from webhooks_app.event_types.schemas import build_published_schema, inline_definitions

OLD: dict[str, Any] = {
    "type": "object",
    "required": ["id", "lines"],
    "properties": {
        "id": {"type": "integer"},
        "state": {"enum": ["paid", "sent"]},
        "note": {"type": ["string", "null"], "maxLength": 9},
        "lines": {"type": "array", "items": {"$ref": "#/$defs/line"}},
    },
    "$defs": {"line": {"type": "object", "required": ["sku"], "properties": {"sku": {"type": "string"}}}},
}


def breaking(old: dict[str, Any], new: dict[str, Any]) -> list[str]:
    return schema_changes.find_breaking_changes(inline_definitions(old), inline_definitions(new))


def changed(**properties: Any) -> dict[str, Any]:
    return {**OLD, "properties": {**OLD["properties"], **properties}}


def test_additions_and_stricter_constraints_are_compatible() -> None:
    for new in (
        OLD,
        {**OLD, "title": "x", "required": ["id", "lines", "note"]},
        changed(new={"type": "string"}),
        changed(id={"type": "integer", "minimum": 1, "description": "The id"}),
        changed(state={"enum": ["paid"]}),
        changed(note={"type": "string", "maxLength": 9}),
        changed(lines={"type": "array", "items": OLD["$defs"]["line"]}),
    ):
        assert breaking(OLD, new) == []


@pytest.mark.parametrize(
    ("new", "expected"),
    [
        ({**OLD, "required": ["id"]}, "lines may be missing"),
        ({**OLD, "properties": {"id": {"type": "integer"}}}, "state was removed"),
        (changed(id={"type": "string"}), "id may be of another type: string"),
        (changed(id={}), "id may be of another type"),
        (changed(state={"enum": ["paid", "lost"]}), "state allows values that the locked schema did not"),
        (changed(state={"type": "string"}), "state allows values that the locked schema did not"),
        (
            changed(note={"type": ["string", "null"], "maxLength": 10}),
            "note has a changed constraint: maxLength",
        ),
        (changed(note={"type": ["string", "null"]}), "note has a changed constraint: maxLength"),
        ({**OLD, "$defs": {"line": {"type": "object", "properties": {}}}}, "lines[].sku was removed"),
    ],
)
def test_breaking_changes_are_reported(new: dict[str, Any], expected: str) -> None:
    assert any(change.startswith(expected) for change in breaking(OLD, new)), breaking(OLD, new)


def test_recursive_schema_comparison_terminates() -> None:
    tree = {"type": "object", "properties": {"child": {"$ref": "#"}}}
    assert breaking(tree, tree) == []
    assert breaking(tree, {**tree, "properties": {"child": {"$ref": "#"}, "n": {}}}) == []


def test_a_schema_may_be_true_or_false() -> None:
    old = {"type": "object", "properties": {"a": True, "b": {"type": "array", "items": True}, "c": False}}
    assert breaking(old, old) == []
    assert breaking({**old, "properties": {"a": {"type": "string"}}}, {**old, "properties": {"a": True}})


def test_union_branches_are_compared() -> None:
    """Serializers and models describe nullable values this way."""
    city = {"type": "object", "required": ["city"], "properties": {"city": {"type": "string"}}}
    for word, other in (("anyOf", "null"), ("allOf", "object")):
        old = {
            "properties": {"address": {word: [{"$ref": "#/$defs/a"}, {"type": other}]}},
            "$defs": {"a": city},
        }
        more = {**city, "properties": {**city["properties"], "zip": {"type": "string"}}}
        assert breaking(old, {**old, "$defs": {"a": more}}) == []
        assert breaking(old, {**old, "$defs": {"a": {"type": "object"}}}) == ["address.city was removed"]


def test_a_field_that_becomes_personal_may_be_missing() -> None:
    personal = build_published_schema(OLD, ["lines.sku", "id"])
    assert schema_changes.find_breaking_changes(inline_definitions(OLD), personal) == [
        "id may be missing",
        "lines[].sku may be missing",
    ]
    assert schema_changes.find_breaking_changes(personal, inline_definitions(OLD)) == []
