"""Validation of custom headers."""

import http.client
import re
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from webhooks_app.core.http.headers import CustomHeader, check_custom_headers, is_secret
from webhooks_app.core.validation import InvalidValue

RESERVED = [
    "Host",
    "Content-Type",
    "Content-Length",
    "Content-Encoding",
    "Content-Anything",
    "Transfer-Encoding",
    "Connection",
    "Cookie",
    "User-Agent",
    "Accept-Encoding",
    "Expect",
    "TE",
    "Trailer",
    "Upgrade",
    "Proxy-Authorization",
    "Proxy-Connection",
    "Keep-Alive",
    "webhook-id",
    "webhook-timestamp",
    "webhook-signature",
    "webhook-anything",
    "ce-id",
    "ce-anything",
    "traceparent",
    "tracestate",
    "baggage",
]
LONG_OR_NO_TEXT = ["x" * 4097, None, 7, True, b"a"]
NAMES = st.text("abcXYZ019!#$%&'*+-.^_`|~", min_size=1, max_size=60).map("X-".__add__)
# WSGI, CGI and PHP convert these spellings to the same variables as the reserved names.
SPELLINGS = [str, str.lower, str.upper, *(lambda name, mark=mark: name.replace("-", mark) for mark in "_.")]
VALUES = st.text(st.characters(min_codepoint=33, max_codepoint=126), min_size=1, max_size=100)


def header(name: object = "X-Team", value: object = "blue", **more: object) -> dict[str, object]:
    return {"name": name, "value": value} | more


def get_rejection(*headers: object, given_as: Any = None) -> InvalidValue:
    with pytest.raises(InvalidValue) as raised:
        check_custom_headers(list(headers) if given_as is None else given_as)
    return raised.value


def test_valid_headers_are_preserved() -> None:
    headers = check_custom_headers(
        [
            header("Authorization", "Bearer a b  c", secret=True),
            header("x-team"),
            header("x", "1", secret=False),
        ]
    )
    assert headers == (
        CustomHeader("Authorization", "Bearer a b  c", secret=True),
        CustomHeader("x-team", "blue"),
        CustomHeader("x", "1"),
    )
    assert check_custom_headers([]) == ()


def as_variable(header: tuple[str, str]) -> str:
    """Return the name as CGI does."""
    return re.sub("[^A-Z0-9]", "_", header[0].upper())


@given(st.lists(st.tuples(NAMES, VALUES), max_size=20, unique_by=as_variable))
def test_accepted_headers_can_be_sent(headers: list[tuple[str, str]]) -> None:
    connection = http.client.HTTPConnection("receiver.example")
    connection.putrequest("POST", "/")
    for checked in check_custom_headers([header(name, value) for name, value in headers]):
        connection.putheader(checked.name, checked.value)


@pytest.mark.parametrize("name", RESERVED)
def test_names_of_the_sender_are_reserved(name: str) -> None:
    for spell in SPELLINGS:
        error = get_rejection(header(), header(spell(name)))
        assert (error.path, error.message) == (
            "headers/1/name",
            f"{spell(name)} is a reserved header name; choose another name",
        )


@pytest.mark.parametrize("name", ["Host-Name", "X-Content-Type", "Tea", "Ceiling", "X-Webhook-Id", "Proxied"])
def test_names_resembling_reserved_names_are_accepted(name: str) -> None:
    assert check_custom_headers([header(name)])


@pytest.mark.parametrize(
    "name",
    [
        "",
        "X Y",
        "X:",
        "X\r\nY",
        "X\n",
        " X",
        "é",
        "X(",
        "X/Y",
        'X"',
        "x" * 65,
        "\0",
        None,
        7,
        ["X"],
        "X\ud800",
    ],
)
def test_names_must_be_tokens(name: object) -> None:
    assert get_rejection(header(name)).path == "headers/0/name"


@pytest.mark.parametrize(
    "value",
    [
        "a\r\nX-Injected: 1",
        "a\n b",
        "a\r",
        "a\n",
        "a\0",
        "é",
        "",
        " ",
        " a",
        "a ",
        "a\tb",
        "\x7f",
        "\ud800",
        *LONG_OR_NO_TEXT,
    ],
)
def test_values_must_be_visible_ascii(value: object) -> None:
    assert get_rejection(header(), header("X-B", value)).path == "headers/1/value"


@pytest.mark.parametrize("value", ["a", "~", "a b", "x" * 4096])
def test_values_at_their_bounds(value: str) -> None:
    assert check_custom_headers([header("x" * 64, value)])[0].value == value


def test_at_most_twenty_headers_are_allowed() -> None:
    many = [header(f"X-{n}") for n in range(21)]
    assert len(check_custom_headers(many[:20])) == 20
    assert get_rejection(*many).path == "headers"


def test_duplicate_names_are_rejected_case_insensitively() -> None:
    error = get_rejection(header("X-Team"), header("X-Other"), header("x-tEAM"))
    assert (error.path, error.message) == ("headers/2/name", "is a duplicate")


@pytest.mark.parametrize("name", ["X_Team", "x_team", "X.Team"])
def test_names_that_normalize_equally_are_rejected(name: str) -> None:
    error = get_rejection(header("X-Team"), header(name))
    assert (error.path, error.message) == (
        "headers/1/name",
        "is treated as a duplicate of X-Team by many receivers",
    )


@pytest.mark.parametrize(
    ("names", "expected", "secret"),
    [
        ("Authorization authorization AUTHORIZATION", (None, True, False), True),
        (
            "X-Api-Key dd_api_key X-GitHub-Token X-Client-Secret X-Password X-Session X-Auth",
            (None, True),
            True,
        ),
        ("X-Credentials X_SECRET apikey", (None,), True),
        ("X-Api-Key X-Author", (False,), False),
        ("X-Team X-Region Accept", (None, False), False),
        ("X-Team", (True,), True),
    ],
)
def test_credential_headers_are_secret_by_default(
    names: str, expected: tuple[bool | None, ...], secret: bool
) -> None:
    for name in names.split():
        for word in expected:
            assert is_secret(name, word) is secret, (name, word)
            marked = header(name) if word is None else header(name, secret=word)
            assert check_custom_headers([marked])[0].secret is secret


def test_missing_value_is_reported() -> None:
    error = get_rejection(header(), {"name": "X-B"})
    assert error.path == "headers/1/value"
    assert error.message == "is required, because no secret header with this name is saved"


@pytest.mark.parametrize("headers", [{"X-Team": "blue"}, "X-Team: blue", b"x", None, 7, {1}])
def test_headers_are_a_list(headers: object) -> None:
    with pytest.raises(InvalidValue, match="list") as raised:
        check_custom_headers(headers)
    assert raised.value.path == "headers"


@pytest.mark.parametrize("item", [None, "X: y", ["X", "y"], {}, {"value": "y"}, header(other=1), {1: 2}])
def test_each_header_is_an_object_of_known_fields(item: object) -> None:
    assert get_rejection(header(), item).path == "headers/1"


@pytest.mark.parametrize("secret", [None, 1, "true"])
def test_secret_is_a_boolean(secret: object) -> None:
    assert get_rejection(header(secret=secret)).path == "headers/0/secret"


def test_errors_and_repr_omit_values() -> None:
    assert "hunter2" not in str(get_rejection(header("X", "hunter2\n")))
    assert "hunter2" not in repr(check_custom_headers([header("X", "hunter2", secret=True)]))


# Arbitrary text is hardly ever accepted, so these have at most one arbitrary character.
TOKENS = st.text("aZ7-", max_size=3)
NEARLY_VALID = st.tuples(TOKENS, st.just("x") | st.characters(), TOKENS).map("".join)


@given(st.lists(st.fixed_dictionaries({"name": NEARLY_VALID, "value": NEARLY_VALID}), max_size=3))
def test_accepted_header_is_one_safe_line(headers: list[dict[str, str]]) -> None:
    try:
        checked = check_custom_headers(headers)
    except InvalidValue:
        return
    for item in checked:
        assert (item.name + item.value).isascii()
        assert (item.name + item.value).isprintable()
