"""`webhooks_schemas check` fails for exactly the changes that can break receivers."""

import json
import random

import pytest
from django.core.management import CommandError, call_command
from jsonschema_rs import Draft202012Validator
from pydantic import create_model

from tests.support.schemas import INTEGER, LARGE, NULL, STRING, record, ref
from webhooks_app import event_type, event_types
from webhooks_app.core.schemas.changes import find_breaking_changes


@pytest.fixture
def check(tmp_path):
    """Lock one schema, check another, and return the error text."""

    def run(old, new):
        for verb, schema in (("lock", old), ("check", new)):
            event_types._types.clear()
            event_type("a.b", schema=schema)
            try:
                call_command("webhooks_schemas", verb, str(tmp_path / "lock.json"))
            except CommandError as error:
                return str(error)
        return ""

    return run


def test_change_behind_an_anchor_is_found(check):
    old, new = (
        {"properties": {"u": {"$ref": "#user"}}, "$defs": {"u": {"$anchor": "user", **leaf}}}
        for leaf in (STRING, INTEGER)
    )
    assert "u may be of another type: integer" in check(old, new)


def test_pydantic_field_may_stop_being_optional(check):
    optional, required = create_model("M", n=(int | None, ...)), create_model("M", n=(int, ...))
    assert check(optional, required) == ""
    assert "n may be of another type: null" in check(required, optional)


@pytest.mark.parametrize(
    ("wide", "narrow"),
    [
        ({"anyOf": [STRING, INTEGER, NULL]}, {"type": ["null", "string"]}),
        ({"type": ["string", "number"]}, {"oneOf": [INTEGER, STRING]}),
        ({"oneOf": [{"const": 1}, {"const": 2}, {"const": 3}]}, {"enum": [2, 1.0]}),
        ({"enum": [1, True]}, {"const": 1}),
        (STRING | {"maxLength": 9, "pattern": "^a"}, {"enum": ["ab"]}),
        (STRING | {"maxLength": 9, "x-note": 1}, STRING | {"maxLength": 5, "x-note": 2}),
        ({"minimum": 0}, {"exclusiveMinimum": 0}),
        ({"multipleOf": 0.1}, {"multipleOf": 0.3}),
        (STRING | {"nullable": True}, STRING),
        ({"items": STRING}, {"prefixItems": [STRING], "items": False}),
        ({"additionalProperties": STRING}, {"additionalProperties": False}),
        ({"type": "object"}, {"type": "object", "required": ["undeclared"]}),
        ({"anyOf": [record(a=STRING), record(b=STRING)]}, record(b=STRING)),
        (record(a=STRING), {"allOf": [record(b=STRING), record(a=STRING)]}),
    ],
)
def test_narrowing_passes_and_widening_fails(check, wide, narrow):
    assert check(record(f=wide), record(f=narrow)) == ""
    assert "a.b: f" in check(record(f=narrow), record(f=wide))


def test_new_field_breaks_only_a_closed_object(check):
    old, new, closed = record(a=STRING), record(a=STRING, b=STRING), {"additionalProperties": False}
    assert check(old, new) == ""
    assert "b was not allowed before" in check(old | closed, new | closed)


@pytest.mark.slow
@pytest.mark.parametrize("shape", LARGE)
def test_large_schemas_are_compared(check, shape):
    old = LARGE[shape](STRING)
    assert check(old, LARGE[shape]({"const": "a"})) == ""
    assert "id may be of another type: integer" in check(old, LARGE[shape](INTEGER))


def test_lock_file_with_expanded_references_still_passes(tmp_path):
    """Version 0.2.0 expanded references, and wrote {} where a definition contained itself."""
    file = tmp_path / "lock.json"
    file.write_text(json.dumps({"a.b": {"version": 1, "schema": record(n=record(id=STRING, next={}))}}))
    event_type("a.b", schema=record(n=ref("n")) | {"$defs": {"n": record(id=STRING, next=ref("n"))}})
    call_command("webhooks_schemas", "check", str(file))
    file.write_text(file.read_text().replace("string", "integer"))
    with pytest.raises(CommandError, match=r"n\.id may be of another type"):
        call_command("webhooks_schemas", "check", str(file))


@pytest.mark.slow
def test_changes_that_pass_allow_no_new_data():
    """Compare the verdict for random pairs of schemas with what a validator accepts."""
    rng = random.Random(1)
    scalars = [None, True, 0, 1, 2, 1.5, "", "ab"]
    values = [*scalars, [], {}, *(each for x in scalars for each in ([x], [1, x], {"a": x}, {"b": x}))]

    def generate(depth):
        options = {
            "type": lambda: rng.sample(["null", "integer", "number", "string", "array", "object"], 2),
            "enum": lambda: rng.sample(scalars, 3),
            "required": lambda: [rng.choice("ab")],
        } | dict.fromkeys(["minimum", "exclusiveMaximum", "maxLength", "maxItems"], lambda: rng.randrange(3))
        if depth:
            options |= dict.fromkeys(["items", "additionalProperties", "not"], lambda: generate(depth - 1))
            options |= dict.fromkeys(
                ["anyOf", "allOf", "prefixItems"], lambda: [generate(depth - 1) for _ in "12"]
            )
            options |= dict.fromkeys(
                ["properties", "patternProperties"], lambda: {rng.choice("ab"): generate(depth - 1)}
            )
        return {keyword: options[keyword]() for keyword in rng.sample(list(options), rng.randint(1, 2))}

    passed = 0
    for _ in range(500):
        old = generate(2)
        # A random schema can declare a property that never occurs, which counts as removed.
        assert all(
            each.endswith("was removed") for each in find_breaking_changes(old, old | {"minLength": 1})
        ), old
        new = rng.choice([old, {}]) | generate(2)
        if not find_breaking_changes(old, new):
            passed += 1
            before, after = Draft202012Validator(old), Draft202012Validator(new)
            assert all(before.is_valid(value) for value in values if after.is_valid(value)), (old, new)
    assert passed > 100
