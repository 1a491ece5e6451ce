"""Payload filtering and redaction."""

import json
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from webhooks_app.core.events.payload import Rules, apply_rules

DATA = {
    "order_id": 7,
    "customer": {"name": "Ann", "email": "ann@example.com", "address": {"city": "Ulm", "street": "CANARY"}},
    "lines": [{"sku": "a", "note": "CANARY"}, {"sku": "b"}, "odd"],
}


def apply_to(data: Any = DATA, **rules: Any) -> Any:
    found = apply_rules(json.dumps(data).encode(), Rules(**rules), lambda raw: f"hash of {len(raw)}")
    return json.loads(found)


def test_data_is_unchanged_without_rules() -> None:
    assert apply_to() == DATA


def test_personal_fields_are_left_out_in_lists_too() -> None:
    found = apply_to(without=frozenset({"customer.email", "customer.address", "lines.note"}))
    assert found == {"order_id": 7, "customer": {"name": "Ann"}, "lines": [{"sku": "a"}, {"sku": "b"}, "odd"]}


def test_allow_list_excludes_everything_else() -> None:
    found = apply_to(
        only=frozenset({"order_id", "customer.address.city", "lines.sku", "order_id.deeper", "nothing"})
    )
    assert found == {
        "order_id": 7,
        "customer": {"address": {"city": "Ulm"}},
        "lines": [{"sku": "a"}, {"sku": "b"}],
    }
    assert "CANARY" not in json.dumps(found)


def test_dotted_key_matches_path() -> None:
    """A key that contains dots must not bypass the rules."""
    data = {"customer.email": "CANARY", "customer": {"address.city": "CANARY", "name": "Ann"}}
    paths = frozenset({"customer.email", "customer.address.city"})
    assert apply_to(data, without=paths) == {"customer": {"name": "Ann"}}
    assert apply_to(data, redact=tuple((path, "drop") for path in paths)) == {"customer": {"name": "Ann"}}


def test_data_without_matching_keys_is_unchanged() -> None:
    """The data is not parsed."""
    data = b'{ "a": 1.10, "b": [] }'
    assert apply_rules(data, Rules(without=frozenset({"customer.email"})), lambda _: "") is data


def test_string_is_dropped_where_object_is_expected() -> None:
    assert apply_to({"customer": "CANARY"}, only=frozenset({"customer.name"})) == {}
    assert apply_to("CANARY", only=frozenset({"customer"})) == {}
    assert apply_to([{"a": 1, "b": 2}], only=frozenset({"a"})) == [{"a": 1}]


def test_operator_redaction_takes_precedence() -> None:
    rules = (("customer.email", "hash"), ("customer.address", "drop"))
    found = apply_to(only=frozenset({"customer"}), redact=rules)
    assert found == {"customer": {"name": "Ann", "email": "hash of 17"}}


@pytest.mark.parametrize(
    ("text", "maximum", "expected"), [("äöü", 4, "äö"), ("äöü", 3, "ä"), ("😊", 3, ""), ("abc", 3, "abc")]
)
def test_strings_are_truncated_at_character_boundaries(text: str, maximum: int, expected: str) -> None:
    assert apply_to({"a": [text]}, max_text=maximum) == {"a": [expected]}


NAMES = st.sampled_from("abc")
TREES = st.recursive(
    st.integers(0, 9),
    lambda inner: st.lists(inner, max_size=3) | st.dictionaries(NAMES, inner, max_size=3),
    max_leaves=12,
)
PATHS = st.frozensets(st.lists(NAMES, min_size=1, max_size=3).map(".".join), max_size=3)


def leaves(value: Any, path: tuple[str, ...] = ()) -> set[tuple[str, ...]]:
    if isinstance(value, list):
        return {each for inner in value for each in leaves(inner, path)}
    if isinstance(value, dict):
        return {each for name, inner in value.items() for each in leaves(inner, (*path, name))}
    return {path}


@given(TREES, PATHS)
def test_output_respects_allowed_and_excluded_paths(data: Any, paths: frozenset[str]) -> None:
    """Every value that is sent is under an allowed path and not under an excluded path."""
    wanted = [tuple(path.split(".")) for path in paths]

    def covers(leaf: tuple[str, ...]) -> bool:
        return any(leaf[: len(path)] == path for path in wanted)

    assert all(covers(leaf) for leaf in leaves(apply_to(data, only=paths)))
    assert not any(covers(leaf) for leaf in leaves(apply_to(data, without=paths)))
    assert leaves(apply_to(data, only=paths)) == {leaf for leaf in leaves(data) if covers(leaf)}
