"""Detection of secrets that a receiver echoes, verbatim or escaped."""

import html
import json
from collections.abc import Callable
from urllib.parse import quote

import pytest

from webhooks_app.core.text.untrusted import MAX_SEARCH_BYTES, get_secret_fragments, may_contain_secret

TOKEN = "Tk9+x7/Qz81=="
# An attacker can add secret headers, so a correct partial guess must not reveal the rest of a secret.
PARTS = get_secret_fragments([f"Bearer {TOKEN}", "Bearer T", "x", "a secret"])


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        (f'{{"authorization": "Bearer {TOKEN}"}}', True),
        (f"token {TOKEN} is wrong", True),
        (f"a Bearer T b {TOKEN} c", True),
        ("it has a secret", True),
        ("Bearer", False),
        (f"{TOKEN[:-3]} x", False),
        ("", False),
    ],
)
def test_echo_detection_applies_to_whole_response(text: str, expected: bool):
    assert may_contain_secret(text.encode(), PARTS) is expected


@pytest.mark.parametrize(
    "written",
    [
        TOKEN.replace("/", "\\/"),
        TOKEN.replace("+", "\\u002B"),
        TOKEN.replace("=", "\\u003d"),
        json.dumps(json.dumps(TOKEN).replace("/", "\\/")),
        quote(TOKEN, safe=""),
        quote(TOKEN),
        TOKEN.replace("/", "&#x2F;").replace("=", "&#x3D;"),
        html.escape(TOKEN),
    ],
)
def test_escaped_secrets_are_detected(written: str):
    """This covers escaping by PHP, .NET, Java, nested JSON, forms and HTML templates."""
    assert may_contain_secret(f'{{"token": "{written}"}}'.encode(), PARTS)


@pytest.mark.parametrize(
    "secret",
    [
        "p4ss:w0rd:0123",
        'it\'s<my>"secret"',
        "user@example.com:hunter2!",
        "50%41bcdef,~",
        "sv=2024&sig=ab%2Fcd%3D&se=1%3A0",
    ],
)
@pytest.mark.parametrize(
    "write",
    [
        json.dumps,
        html.escape,
        lambda text: html.escape(text).replace("&#x27;", "&#039;"),
        lambda text: quote(text, safe=""),
        lambda text: json.dumps(text).replace("<", "\\u003c").replace(">", "\\u003e"),
        lambda text: json.dumps({"sent": html.escape(text)}),
    ],
    ids=["JSON", "HTML", "PHP's HTML", "URL", "Go's JSON", "HTML in JSON"],
)
def test_secrets_with_any_punctuation_are_detected(secret: str, write: Callable[[str], str]):
    assert may_contain_secret(
        f"<pre>X-Secret: {write(secret)}</pre>".encode(), get_secret_fragments([secret])
    )


def test_long_secret_is_detected_by_suffix():
    value = "ab" * 2_000 + TOKEN + "%2B/"
    parts = get_secret_fragments([value])
    assert may_contain_secret(f"you sent {value}".encode(), parts)
    assert may_contain_secret(json.dumps({"sent": value}).replace("/", "\\/").encode(), parts)
    assert may_contain_secret(value[-16:].encode(), parts)
    assert not may_contain_secret(value[:-2].encode(), parts)


def test_oversized_response_is_assumed_to_contain_secret():
    assert not may_contain_secret(b"a" * (MAX_SEARCH_BYTES // 2), get_secret_fragments(["x" * 9, "y" * 9]))
    assert may_contain_secret(b"a" * (MAX_SEARCH_BYTES // 2 + 1), get_secret_fragments(["x" * 9, "y" * 9]))


def test_nothing_is_detected_without_secrets():
    assert not may_contain_secret(b"anything", get_secret_fragments([]))
    assert not may_contain_secret(b"abc", get_secret_fragments(["abc"])), "too short to be one"
