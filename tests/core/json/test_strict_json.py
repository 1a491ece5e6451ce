"""Strict JSON encoding matches Django's output, and errors include the invalid value's path."""

import copy
import json
import pickle
import re
import sys
from collections import OrderedDict, UserDict, namedtuple
from datetime import UTC, date, datetime, time, timedelta, timezone
from decimal import Decimal
from enum import Enum
from typing import Any
from uuid import UUID, uuid4

import pytest
from django.contrib.auth.models import User
from django.core.files.base import ContentFile
from django.core.serializers.json import DjangoJSONEncoder
from django.db.models import FileField, TextChoices
from django.db.models.fields.files import FieldFile
from django.utils.datastructures import MultiValueDict
from django.utils.safestring import mark_safe
from django.utils.translation import gettext_lazy
from hypothesis import given
from hypothesis import strategies as st

from webhooks_app.core.json import strict_json
from webhooks_app.core.json.strict_json import MAX_DEPTH, PayloadError, encode, loads
from webhooks_app.pipeline.emitting.emit import to_json_value

ZONES = st.none() | st.just(UTC) | st.timedeltas(timedelta(hours=-23), timedelta(hours=23)).map(timezone)
Point = namedtuple("Point", "x y")
NAIVE = datetime(2026, 10, 9)


class Colour(TextChoices):
    RED = "red"


def get_rejection(value: object, **options: Any) -> PayloadError:
    with pytest.raises(PayloadError) as raised:
        encode(value, **options)
    return raised.value


def type_name(value: object) -> str:
    return type(value).__name__


def nested(levels: int, kind: type = list) -> Any:
    value: Any = 1
    for _ in range(levels):
        value = [value] if kind is list else {"k": value}
    return value


@given(
    st.decimals(allow_nan=False, allow_infinity=False)
    | st.uuids()
    | st.datetimes(timezones=ZONES.filter(bool))
    | st.dates()
    | st.times()
    | st.timedeltas()
)
def test_values_match_django_encoder(value: object) -> None:
    assert encode([value], default=to_json_value) == json.dumps([value], cls=DjangoJSONEncoder).encode()


@pytest.mark.parametrize("value", [timedelta.min, timedelta.max, datetime.max.replace(tzinfo=UTC), time.min])
def test_extreme_values_match_django_encoder(value: object) -> None:
    assert encode(value, default=to_json_value) == json.dumps(value, cls=DjangoJSONEncoder).encode()


@pytest.mark.parametrize(
    ("value", "body"),
    [
        (OrderedDict(b=1, a=2), b'{"b":1,"a":2}'),
        (Point(1, 2), b"[1,2]"),
        (Colour.RED, b'"red"'),
        (mark_safe("<b>"), b'"<b>"'),
        (MultiValueDict({"a": ["1", "2"]}), b'{"a":"2"}'),
        ({1: "a", None: "b", False: "c"}, b'{"1":"a","null":"b","false":"c"}'),
        ({"a": {}, "b": [], "c": ()}, b'{"a":{},"b":[],"c":[]}'),
        ("\U0001f600", b'"\xf0\x9f\x98\x80"'),
        (2**64 + 1, b"18446744073709551617"),
        (Decimal("1E+3"), b'"1E+3"'),
        ({"a": "\\u0000", "b": "\\\\u0000"}, b'{"a":"\\\\u0000","b":"\\\\\\\\u0000"}'),
    ],
)
def test_encoded_output(value: object, body: bytes) -> None:
    assert encode(value, default=to_json_value) == body


@pytest.mark.parametrize(
    ("value", "path"),
    [
        pytest.param({"a": "x\0"}, "/a", id="NUL in value"),
        pytest.param({"a": {"b\0": 1}}, "/a/b\\u0000", id="NUL in key"),
        pytest.param({"a": "\\u0000", "b": "\0"}, "/b", id="NUL after an escaped backslash"),
        pytest.param({"lines": [{}, {"name": "\ud83d"}]}, "/lines/1/name", id="lone surrogate in value"),
        pytest.param({"\ud83d": 1}, "/\\ud83d", id="lone surrogate in key"),
        pytest.param([float("nan")], "/0", id="nan"),
        pytest.param({"x": float("-inf")}, "/x", id="infinity"),
        pytest.param(
            {"order": {"lines": [{}, {"price": Decimal("NaN")}]}},
            "/order/lines/1/price",
            id="nested decimal nan",
        ),
        pytest.param({"x": Decimal("sNaN")}, "/x", id="signalling"),
        pytest.param({"x": Decimal("-Infinity")}, "/x", id="decimal infinity"),
        pytest.param({"n": 10**5000}, "/n", id="huge integer"),
        pytest.param({"a": {10**5000: 1}}, "/a/int", id="huge integer key"),
        pytest.param({"at": NAIVE}, "/at", id="naive datetime"),
        pytest.param({"at": time(1, tzinfo=UTC)}, "/at", id="aware time"),
        pytest.param({"tags": {"a", "b"}}, "/tags", id="set"),
        pytest.param([b"bytes"], "/0", id="bytes"),
        pytest.param({"user": User(username="x")}, "/user", id="model instance"),
        pytest.param({"f": FieldFile(None, FileField(), "a.txt")}, "/f", id="FieldFile"),
        pytest.param({"f": ContentFile(b"x")}, "/f", id="file"),
        pytest.param({"label": gettext_lazy("yes")}, "/label", id="lazy text without a hook"),
        pytest.param({"q": (n for n in range(3))}, "/q", id="generator"),
        pytest.param({"m": UserDict(a=1)}, "/m", id="mapping that is no dict"),
        pytest.param({"t": str}, "/t", id="class"),
        pytest.param({"a": {1.5: 1}}, "/a/float", id="float key"),
        pytest.param({"a": {(1, 2): 1}}, "/a/tuple", id="tuple key"),
        pytest.param({"a": {UUID(int=1): 1}}, "/a/UUID", id="uuid key"),
        pytest.param({"a": {"1": 0, 1: 0}}, "/a/1", id="keys equal once written"),
        pytest.param({"true": 0, True: 0}, "/true", id="boolean key equal to a text"),
        pytest.param({"a/b": {"c~d": {1}}}, "/a~1b/c~0d", id="RFC 6901 escapes"),
        pytest.param({1}, "", id="the value itself"),
    ],
)
def test_error_has_path_of_invalid_value(value: object, path: str) -> None:
    error = get_rejection(value)
    assert (error.path, error.code) == (path, "invalid_payload")
    assert error.message
    assert error.__cause__ is error.__context__ is None
    str(error).encode()


def test_errors_omit_value() -> None:
    for value in ("hunter2\0", "hunter2\ud83d", {"hunter2"}, b"hunter2", Decimal("NaN7062")):
        assert "hunter2" not in str(get_rejection([value]))
        assert "7062" not in str(get_rejection([value]))


@pytest.mark.parametrize(
    ("value", "why"),
    [
        (NAIVE, "time zone"),
        (Decimal("NaN"), "NaN"),
        (Decimal("-Infinity"), "Infinity"),
        (time(1, tzinfo=UTC), "time"),
    ],
)
def test_ambiguous_values_are_rejected(value: object, why: str) -> None:
    error = get_rejection({"at": [value]}, default=to_json_value)
    assert error.path == "/at/0"
    assert why in error.message


def test_first_error_in_document_order_is_reported() -> None:
    assert get_rejection({"a": [1, {"b": "\0"}], "c": {1}, "d": float("nan")}).path == "/a/1/b"


def test_long_key_is_truncated_in_path() -> None:
    assert len(get_rejection({"k" * 100_000: {1}}).path) < 100


@pytest.mark.parametrize("kind", [list, dict])
def test_depth_has_one_limit(kind: type) -> None:
    assert json.loads(encode(nested(MAX_DEPTH, kind))) == nested(MAX_DEPTH, kind)
    assert "100 levels" in get_rejection(nested(MAX_DEPTH + 1, kind)).message
    assert encode(nested(MAX_DEPTH + 1, kind), envelope_depth=1)
    assert "100 levels" in get_rejection(nested(MAX_DEPTH + 2, kind), envelope_depth=1).message


@pytest.mark.parametrize("levels", [5_000, 100_000])
@pytest.mark.parametrize("kind", [list, dict])
def test_extreme_depth_raises_payload_error(levels: int, kind: type) -> None:
    assert "100 levels" in get_rejection({"x": nested(levels, kind)}).message


def test_depth_counts_branches_not_containers() -> None:
    wide = [[[]] for _ in range(1000)]
    assert json.loads(encode(wide)) == wide
    assert get_rejection([*wide, nested(MAX_DEPTH)]).path.startswith("/1000/0/0")


def test_cycles_are_rejected_and_shared_parts_are_not() -> None:
    loop: dict[str, Any] = {"a": [1]}
    loop["a"].append(loop)
    assert (get_rejection(loop).path, get_rejection(loop).message) == ("/a/1", "contains itself")
    shared = {"x": "\\u0000"}
    assert encode([shared, shared]) == encode([copy.copy(shared), copy.copy(shared)])


def test_default_hook_converts_unknown_types() -> None:
    assert encode({"label": gettext_lazy("yes")}, default=to_json_value) == b'{"label":"yes"}'
    assert get_rejection({"tags": {1}}, default=to_json_value).path == "/tags"


@pytest.mark.parametrize(
    "returned", ["a\0", "\ud83d", float("nan"), 10**5000, [1], {"a": 1}, b"", Decimal(1)], ids=type_name
)
def test_default_hook_result_is_validated(returned: Any) -> None:
    assert get_rejection({"x": {1}}, default=lambda value: returned).path == "/x"


@pytest.mark.parametrize("error", [TypeError("hunter2"), ValueError("hunter2")])
def test_failing_default_hook_rejects_value(error: Exception) -> None:
    def fail(value: object) -> str:
        raise error

    rejection = get_rejection({"x": {1}}, default=fail)
    assert rejection.path == "/x"
    assert "hunter2" not in str(rejection)


def test_value_is_rejected_even_if_error_cannot_be_located() -> None:
    results: list[Any] = [float("nan"), "fine"]
    assert get_rejection({"x": {1}}, default=lambda value: results.pop(0)).path == ""


def test_an_interpreter_without_a_digit_limit_writes_the_number() -> None:
    limit = sys.get_int_max_str_digits()
    sys.set_int_max_str_digits(0)
    try:
        assert len(encode(10**5000)) == 5001
    finally:
        sys.set_int_max_str_digits(limit)


def test_an_error_survives_pickling() -> None:
    error = pickle.loads(pickle.dumps(PayloadError("/a", "too large", code="payload_too_large")))
    assert (error.path, error.message, error.code) == ("/a", "too large", "payload_too_large")
    assert str(error) == "/a: too large"


ANY = st.recursive(
    st.none()
    | st.booleans()
    | st.integers()
    | st.floats()
    | st.text(st.characters(codec=None))
    | st.binary(max_size=3)
    | st.decimals()
    | st.datetimes(timezones=ZONES)
    | st.builds(date, st.just(2026), st.integers(1, 12), st.just(1))
    | st.builds(uuid4)
    | st.sampled_from(list(Enum("Plain", "A B"))),
    lambda inner: (
        st.lists(inner, max_size=4)
        | st.dictionaries(
            st.text(max_size=3) | st.integers(-1, 3) | st.none() | st.floats(), inner, max_size=4
        )
    ),
    max_leaves=15,
)


@given(ANY)
def test_everything_is_either_strict_json_or_a_payload_error(value: object) -> None:
    try:
        body = encode(value, default=to_json_value)
    except PayloadError as error:
        str(error).encode()
        return
    read = json.loads(body.decode(), parse_constant=pytest.fail, object_pairs_hook=_unique)
    assert json.dumps(read, separators=(",", ":"), ensure_ascii=False).encode() == body
    assert not re.search(rb"(?<!\\)(\\\\)*\\u0000", body)


def _unique(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
    keys = [key for key, _ in pairs]
    assert len(set(keys)) == len(keys)
    return dict(pairs)


def test_duplicate_keys_are_rejected_at_any_depth():
    assert loads('{"a": {"b": 1}, "c": [{}]}') == {"a": {"b": 1}, "c": [{}]}
    for text, name in (('{"a": 1, "b": 2, "a": 3}', "a"), ('{"x": [{"y": 1, "y": 1}]}', "y")):
        with pytest.raises(PayloadError, match=f"The key {name} appears more than once"):
            loads(text)


def test_duplicate_key_is_found_in_large_object():
    body = b"{" + b",".join(b'"k%d":1' % n for n in range(20_000)) + b',"k19999":1}'
    with pytest.raises(PayloadError, match="k19999 appears more than once"):
        loads(body)


def test_integers_stay_exact():
    assert loads(b'{"n": 123456789012345678901234567890}') == {"n": 123456789012345678901234567890}


@pytest.mark.parametrize("before", [[0, 1.5, "x", None, True] * 10_000, [[0]] * 4_000, [{}] * 60_000])
def test_error_search_is_bounded(before: list[Any]) -> None:
    """Untrusted input can be large, so an error beyond the search limit is reported without its path."""
    few = len(before) < strict_json.MAX_SEARCHED_CONTAINERS or not isinstance(before[0], dict)
    error = get_rejection({"a": before, "b": "\0"})
    assert (error.path, error.message) == ("/b" if few else "", "contains the character NUL (U+0000)")


def test_escaped_backslash_before_u0000_is_accepted() -> None:
    for count in range(1, 6):
        assert encode({"a": "\\" * count + "u0000"})
        assert get_rejection({"a": "\\" * count + "\0"}).path == "/a"
