"""An example fits every branch of its schema."""

import jsonschema_rs
import pytest

from webhooks_app.core.schemas.examples import build_example
from webhooks_app.core.schemas.refs import normalize

PLAN = {"required": ["plan"], "properties": {"plan": {"type": "string"}}}
BASE = {"$defs": {"base": {"type": "object", **PLAN}}}
REFERENCE = {"$ref": "#/$defs/base"}
SEATS = {"required": ["seats"], "properties": {"seats": {"type": "integer"}}}


@pytest.mark.parametrize(
    ("schema", "expected"),
    [
        ({"allOf": [{"type": "object"}, PLAN]}, {"plan": "example"}),
        ({"allOf": [{"allOf": [PLAN]}, SEATS]}, {"plan": "example", "seats": 1}),
        ({**BASE, **SEATS, "allOf": [REFERENCE]}, {"plan": "example", "seats": 1}),
        ({**BASE, **SEATS, **REFERENCE}, {"plan": "example", "seats": 1}),
        ({"type": "object", **SEATS, "oneOf": [PLAN, {"required": ["id"]}]}, {"plan": "example", "seats": 1}),
        ({"allOf": [PLAN, {"properties": {"plan": {"const": "pro"}}}]}, {"plan": "pro"}),
        (
            {**BASE, "allOf": [REFERENCE, {"properties": {"previous": REFERENCE}}]},
            {"plan": "example", "previous": {"plan": "example"}},
        ),
        ({"allOf": [{"enum": ["a", "b"]}, {"enum": ["b", "c"]}]}, "b"),
        ({"allOf": [{"type": "number", "minimum": 2}, {"type": "integer", "minimum": 5}]}, 5),
        ({"allOf": [{"type": "array", "items": PLAN}, {"minItems": 2}]}, [{"plan": "example"}] * 2),
        ({"allOf": [PLAN, {"properties": {"parent": {"allOf": [{"$ref": "#"}]}}}]}, {"plan": "example"}),
        (
            {"type": "object", "properties": {"parent": {"anyOf": [{"$ref": "#"}, {"type": "null"}]}}},
            {"parent": None},
        ),
    ],
)
def test_branches_are_merged(schema, expected):
    assert build_example(normalize(schema)) == expected
    assert jsonschema_rs.is_valid(schema, expected)


@pytest.mark.parametrize("shared", [[], ["plan"]])
def test_example_omits_the_properties_that_select_another_branch(shared):
    contact = {
        "type": "object",
        "properties": {name: {"type": "string"} for name in ("plan", "email", "phone")},
        "oneOf": [{"required": [*shared, "email"]}, {"required": [*shared, "phone"]}],
    }
    schema = {"type": "array", "items": contact}
    example = build_example(normalize(schema))
    assert example == [{"plan": "example", "email": "example"}]
    assert jsonschema_rs.is_valid(schema, example)
