"""Detection of the credentials within a secret, which servers report decoded and escaped."""

import html
import json
from base64 import b64encode
from html.entities import codepoint2name
from urllib.parse import quote, quote_plus

import pytest

from webhooks_app.core.text.untrusted import MAX_SEARCH_BYTES, get_secret_fragments, may_contain_secret

KEY = "live_4eC39HqLyjWDarjtT1zd"


def basic(login, charset="utf-8"):
    return f"Basic {b64encode(login.encode(charset)).decode()}"


def is_detected(secret, echo):
    data = echo if isinstance(echo, bytes) else echo.encode()
    return may_contain_secret(b'<td>"' + data + b'"</td>', get_secret_fragments([secret]))


def misread(text, charset="latin-1"):
    return "".join(bytes([byte]).decode(charset, "ignore") or chr(byte) for byte in text.encode())


def name_entities(text):
    return "".join(f"&{name};" if (name := codepoint2name.get(ord(char))) else char for char in text)


WRITERS = {
    "UTF-8": str,
    "Latin-1": lambda text: text.encode("latin-1", "xmlcharrefreplace"),
    "misread as Latin-1": misread,
    "misread as Windows-1252": lambda text: misread(text, "cp1252"),
    "misread in JSON": lambda text: json.dumps(misread(text)),
    "misread in HTML": lambda text: name_entities(misread(text)),
    "misread in Python": lambda text: html.escape(repr(misread(text))),
    "HTML": html.escape,
    "named entities": name_entities,
    "numeric entities": lambda text: "".join(f"&#x{ord(char):X};" for char in text),
    "JSON": json.dumps,
    "PHP's JSON": lambda text: json.dumps(text).replace("/", "\\/"),
    "JSON in JSON": lambda text: json.dumps(json.dumps(text)),
    "JSON in HTML": lambda text: html.escape(json.dumps(text)),
    "HTML in JSON": lambda text: json.dumps(html.escape(text)).replace("&", "\\u0026"),
    "after a line break": lambda text: json.dumps(f"password\n{text}"),
    "URL": lambda text: quote(f"password={text}", safe=""),
    "URL in URL": lambda text: quote(quote(text, safe="")),
    "form": quote_plus,
    "Python's bytes": lambda text: repr(text.encode()),
    "Python's ASCII": ascii,
}


@pytest.mark.parametrize(
    "password",
    [
        *("k9#Z", "4821", "hunter2", "with:a:colon", "correct horse is ok", 'it\'s<my>"own"', "!$&*/<>?"),
        *(
            "50%41+b&lt;",
            "back\\new\\",
            "pässwörd",
            "äöüß",
            "пароль",
            "密码密码",
            "€uro🔑",
            "long" * 500 + "é!",
        ),
    ],
    ids=lambda password: ascii(password[:20]),
)
def test_password_is_detected_however_it_is_written(password):
    secret = basic(f"shop:{password}")
    assert [name for name, write in WRITERS.items() if not is_detected(secret, write(password))] == []


@pytest.mark.parametrize(
    ("secret", "echo"),
    [
        (basic("shop:abc"), "shop:abc"),
        (basic("admin:password"), "admin%3Apassword"),
        (basic("shop:pässwörd", "latin-1"), "pässwörd"),
        (basic("shop:pässwörd"), "p??ssw??rd"),
        (basic("shop: padded1 "), "padded1"),
        (basic(":hunter2"), "hunter2"),
        (basic("hunter2"), "hunter2"),
        (basic("shop:hunter22").replace("Basic ", "basic  ").rstrip("="), "hunter22"),
        ("Basic shop:hunter2", "hunter2"),
        *((basic(f"{KEY}:{dummy}"), KEY) for dummy in ("", "X", "api_token", "x-oauth-basic", "whatever")),
        (basic("letteronly:"), "letteronly"),
        (basic("id:hunter2").replace("Basic", "ApiKey"), "hunter2"),
        (basic("id:hunter2").removeprefix("Basic "), "hunter2"),
        (f"Bearer {KEY} v2.0", KEY),
        (f'Token token="{KEY}", realm="orders"', KEY),
        ('Login user="shop", password="open sesame"', "open sesame"),
        (f"id={KEY}; theme=dark", KEY),
        ("session=abc123; theme=dark", "abc123"),
        ("code=abc123", "abc123"),
        ("shop:ab,cd;ef12", "ab,cd;ef12"),
        ('{"user":"shop","password":"hunter2xyz","v":"2027-01-01-rev-3"}', "hunter2xyz"),
        ('{"user": "shop", "password": "open sesame", "v": 1}', "open sesame"),
        (basic("a1b2c3d4e5f6g7:footastic"), "a1b2c3d4e5f6g7"),
        (basic("shop:Grüße!"), r"Gr\303\274\303\237e!"),
        (f"SharedAccessSignature sig={KEY}%2F%3D&se=1", f"{KEY}/="),
        (f"{KEY}:1700000000", KEY),
        (f"{KEY},fallback", KEY),
        (quote("ключ-ключ"), "ключ-ключ"),
        ("%54k9%78%37%51z81", "Tk9x7Qz81"),
    ],
)
def test_part_of_a_secret_is_detected(secret, echo):
    assert is_detected(secret, echo)


@pytest.mark.parametrize(
    ("secret", "text"),
    [
        (basic("admin:password"), "Wrong password for admin"),
        (basic("test:test"), "This is a test"),
        (basic("shop:abc"), "abc is not a shop"),
        (basic("shop:"), "shop: not found"),
        (basic("webhooks:x"), "webhooks are disabled"),
        (basic("orders2026@example.com:hunter2"), "No user orders2026@example.com"),
        (basic("orders2026@example.com:test"), "No user orders2026@example.com"),
        (basic("integration2:hunter2"), "No user integration2"),
        (basic("webhook-service-account:hunter2"), "webhook-service-account lacks the role"),
        (f"{KEY}:live", "This is live"),
        (basic("shop:4821"), "request 9948210"),
        (basic("shop:cess"), "success"),
        (basic("shop:!!!!"), "a        b"),
        (basic("shop:++++"), "a        b"),
        (basic(f"{KEY}:api_token"), "Invalid api_token"),
        (f'Token token="{KEY}", realm="orders"', "Token for orders"),
        (f"SharedAccessSignature sig={KEY}", "Expected SharedAccessSignature"),
        (f"session={KEY}; theme=dark", "a dark session"),
        ("Basic ====", "Basic"),
        ("Basic é", "&#99999999; &#xD800; \\ud800 \\UFFFFFFFF &unknown;"),
        (basic("shop:hunter2"), "&#99999999; &#xD800; \\ud800 \\UFFFFFFFF &unknown;"),
    ],
)
def test_ordinary_text_is_not_an_echo(secret, text):
    assert not is_detected(secret, text)


def test_parts_do_not_lower_the_size_limit():
    assert not may_contain_secret(b"a" * MAX_SEARCH_BYTES, get_secret_fragments([basic(f"{KEY}:hunter2")]))
