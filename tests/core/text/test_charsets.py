"""A response is read in its declared charset, and otherwise as UTF-8."""

import codecs
import encodings
import pkgutil

import pytest

from webhooks_app.core.text.charsets import convert_to_utf8
from webhooks_app.core.text.untrusted import REDACTED_RESPONSE, get_secret_fragments, may_contain_secret


def convert(body: bytes, parameters: str) -> bytes:
    return convert_to_utf8(body, [("Server", "charset=koi8-r"), ("content-TYPE", f"text/html{parameters}")])


@pytest.mark.parametrize(
    ("parameters", "codec", "text"),
    [
        ("; charset=iso-8859-1", "latin-1", "Ungültige Größe"),
        ("; charset=iso-8859-1", "latin-1", "café"),
        (';level=1;CharSet="Windows-1251" ; a=b', "cp1251", "Ошибка"),
        ("; charset=KOI8-U", "koi8_u", "Помилка"),
        ("; charset=Shift_JIS", "shift_jis", "署名が無効です"),
        ("; charset=gb2312", "gb2312", "签名无效"),
        ("; charset=iso-2022-jp", "iso2022_jp", "署名"),
        ("; charset=utf-16", "utf-16", "Größe"),
        ("; charset=UTF-16BE", "utf-16-be", "Größe"),
        ("; charset=utf-16", "utf-8", REDACTED_RESPONSE),
        ("; charset=utf-16", "utf-8", REDACTED_RESPONSE[:32]),
    ],
)
def test_text_is_readable(parameters, codec, text):
    assert convert(text.encode(codec), parameters).decode() == text


@pytest.mark.parametrize(
    "charset",
    [
        *("", "utf-8", "klingon", "\0", "ü", "x" * 500, "aliases", "a.b"),
        *("base64", "hex", "rot13", "zlib", "idna", "punycode", "undefined", "charmap"),
        *("unicode_escape", "raw_unicode_escape", "utf-7", "cp037"),
    ],
    ids=lambda charset: ascii(charset[:20]),
)
def test_other_charsets_leave_the_body_unchanged(charset):
    body = "Größe \\ud800 +2AA-".encode() + b"\xff"
    assert convert(body, f"; charset={charset}") == body


@pytest.mark.parametrize("parameters", ["; charset*=a; charset*0=b", f"; charset*{'1' * 5000}=a"], ids=len)
def test_malformed_header_leaves_the_body_unchanged(parameters):
    assert convert(b"\xff", parameters) == b"\xff"


def test_stored_secret_that_its_bytes_hide_is_not_made_readable():
    secret = "Tk9~x7Qz81"
    fragments = get_secret_fragments([secret])
    hidden_in = set()
    for module in pkgutil.iter_modules(encodings.__path__):
        try:
            body = secret.encode(module.name)
        except LookupError, UnicodeError:
            continue
        if not may_contain_secret(body, fragments):
            hidden_in.add(module.name)
            assert convert(body, f"; charset={module.name}") == body, module.name
    assert hidden_in >= {"cp037", "utf_7"}


def test_unknown_names_are_not_looked_up():
    """Python would remember each of them."""
    names = []
    search = names.append
    codecs.register(search)
    try:
        convert(b"text", "; charset=never-seen")
        convert(b"text", "; charset*=never-seen-either''utf-8")
    finally:
        codecs.unregister(search)
    assert names == []


def test_truncated_character_is_replaced():
    assert convert("署名".encode("cp932")[:-1], "; charset=shift_jis").decode() == "署\ufffd"


def test_every_codec_gives_valid_utf8_or_the_original():
    body = bytes(range(256)) + b"\0\xd8\0\0\\ud800+2AA-"
    for module in pkgutil.iter_modules(encodings.__path__):
        converted = convert(body, f"; charset={module.name}")
        assert converted == body or converted.decode(), module.name
