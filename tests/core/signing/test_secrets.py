"""Only canonically encoded secrets are accepted, and errors never reveal them."""

import base64
import json
from pathlib import Path

import pytest
import standardwebhooks
from hypothesis import given, settings
from hypothesis import strategies as st

from webhooks_app.core.signing.keys import Secret, SecretError, parse_key

VECTORS = json.loads((Path(__file__).parents[2] / "vectors" / "signature_vectors.json").read_text("utf-8"))
GOOD = sorted({v["secret"] for v in VECTORS["vectors"] if v["kind"] == "v1"})
BAD = {v["id"]: v["secret"] for v in VECTORS["vectors"] if v["kind"] == "v1-bad-secret"}
SECRET = "whsec_xwq+xFcBOJxPNMbd8PqIxg27fH2uj4GZCOgXfxjruu0="
KEYS = st.binary(min_size=24, max_size=64)


@given(KEYS)
def test_secret_round_trips(key: bytes) -> None:
    text = Secret(key).text
    assert text == "whsec_" + base64.b64encode(key).decode()
    assert parse_key(text).raw == key
    assert parse_key(f"\t {text}\r\n").text == text


@given(KEYS)
def test_the_official_library_reads_the_same_key(key: bytes) -> None:
    webhook = standardwebhooks.Webhook(Secret(key).text)
    assert vars(webhook)["_whsecret"] == key


@pytest.mark.parametrize("text", GOOD)
def test_published_secrets_are_accepted(text: str) -> None:
    assert parse_key(text).text == text


@pytest.mark.parametrize("text", BAD.values(), ids=BAD)
def test_published_bad_secrets_are_rejected(text: str) -> None:
    with pytest.raises(SecretError):
        parse_key(text)


@pytest.mark.parametrize("size", [0, 1, 23, 76, 100])
def test_invalid_key_lengths_are_rejected(size: int) -> None:
    with pytest.raises(SecretError):
        Secret(bytes(size))
    with pytest.raises(SecretError):
        parse_key("whsec_" + base64.b64encode(bytes(size)).decode())


@pytest.mark.parametrize(
    "text",
    [
        pytest.param("", id="empty"),
        pytest.param("whsec_", id="prefix alone"),
        pytest.param("whsec_====", id="padding alone"),
        pytest.param(SECRET.removeprefix("whsec_"), id="no prefix"),
        pytest.param("v1," + SECRET, id="version in front"),
        pytest.param("whsec_" + SECRET, id="doubled prefix"),
        pytest.param(SECRET.removesuffix("="), id="missing padding"),
        pytest.param(SECRET + "=", id="too much padding"),
        pytest.param(SECRET.replace("+", "-"), id="url-safe alphabet"),
        pytest.param(SECRET.replace("xw", "xw "), id="space inside"),
        pytest.param(SECRET.replace("xw", "xw\n"), id="newline inside"),
        pytest.param("whsec_ " + SECRET.removeprefix("whsec_"), id="space behind the prefix"),
        pytest.param(SECRET.replace("uu0=", "uu1="), id="left-over bits"),
        pytest.param(SECRET.replace("xwq", "x!!wq"), id="foreign characters"),
        pytest.param(SECRET.upper(), id="upper-case prefix"),
        pytest.param("WHSEC_" + SECRET.removeprefix("whsec_"), id="upper-case prefix alone"),
        pytest.param("whpk_" + SECRET.removeprefix("whsec_"), id="public key's prefix"),
        pytest.param(SECRET + "\0", id="NUL"),
        pytest.param(SECRET.replace("x", "é", 1), id="not ASCII"),
        pytest.param(SECRET.replace("x", "\ud800", 1), id="lone surrogate"),
        pytest.param("whsec_" + "A" * 10_000_000, id="huge"),
        pytest.param(None, id="None"),
        pytest.param(SECRET.encode(), id="bytes"),
    ],
)
def test_noncanonical_secrets_are_rejected_without_leaking(text: object) -> None:
    with pytest.raises(SecretError) as raised:
        parse_key(text)
    assert "xwq" not in str(raised.value)
    assert raised.value.code == "invalid_secret"


@st.composite
def edited_secrets(draw) -> str:
    """A valid secret with up to two characters replaced, inserted or removed, and with optional padding."""
    text = "whsec_" + base64.b64encode(draw(KEYS)).decode()
    start = draw(st.integers(0, len(text)) | st.integers(len(text) - 4, len(text)))
    end = start + draw(st.integers(0, 2))
    padding = draw(st.sampled_from(["", " ", "\n"]))
    return padding + text[:start] + draw(st.text("AB+/-_= \n", max_size=2)) + text[end:] + padding


@given(st.text() | st.text().map("whsec_".__add__) | edited_secrets())
@settings(max_examples=500)
def test_text_is_a_canonical_secret_or_a_secret_error(text: str) -> None:
    try:
        canonical = parse_key(text).text
    except SecretError:
        return
    assert canonical == text.strip()
