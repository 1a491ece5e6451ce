"""Find the credentials within a secret, such as the password of `Basic c2hvcDpodW50ZXIy`, and their echoes.

Servers report a credential after they have decoded it, and escape it again for their own page.
"""

import html
import re
from base64 import b64decode
from collections.abc import Collection, Iterable
from contextlib import suppress
from itertools import islice
from typing import Final

from ..http.headers import is_secret

# Shorter secrets are not searched for. They offer no protection and would match unrelated text.
MIN_FRAGMENT_LENGTH: Final = 4
# A shorter password can occur by chance within an ID or a word, so it counts only as a whole word.
MIN_DISTINCTIVE_LENGTH: Final = 8
# These limits bound the cost of a search, because both the secret and the response are untrusted.
_MAX_CREDENTIALS: Final = 8
_MAX_PARAMETERS: Final = 32
_MAX_FORM_BYTES: Final = 32
_MAX_ESCAPE_LAYERS: Final = 4

# Ordinary responses contain these words. As passwords they protect nothing, or accompany a key.
_COMMON_WORDS: Final = frozenset(
    b"""
    1234 12345 123456 admin administrator api_key api_token apikey application challenge changeme default demo
    dummy empty error false hook html http json live login message none null pass password prod secret status
    success test testing text token true unused user username webhook webhooks x-oauth-basic
    """.split()
)
_SCHEME: Final = re.compile(rb"[A-Za-z][A-Za-z-]*+ ++")
_FROM_URL_SAFE: Final = bytes.maketrans(b"-_", b"+/")
# `name=value`, `name="value"`, `"name": "value"` or a bare value. Base64's padding does not start a value.
_PARAMETER: Final = re.compile(rb'(?:[{"]*+([\w.-]++)(?:=(?=[^=\s,;&])|":\s*+))?(?:"([^"]*+)"|([^\s,;&]++))')
_PLAIN_LOGIN: Final = re.compile(rb"[\w.@+-]++:")
# At least 16 characters, or 8 that include a digit. An email address is not a token.
_TOKEN: Final = re.compile(rb"[^@\s]{16,}+|(?=\D*+\d)[^@\s]{8,}+")
# Beside a real password, a username counts as a key if it has 20 letters or digits in a row, or 12
# characters that include two separate numbers.
_KEY: Final = re.compile(rb"(?=.*[A-Za-z0-9]{20})[^@\s]++|(?=\D*+\d++\D++\d)[^@\s]{12,}+")

_ESCAPE: Final = re.compile(
    rb"(?:%|\\x)(?P<byte>[0-9a-fA-F]{2})"
    rb"|\\u(?P<utf16>[dD][89abAB][0-9a-fA-F]{2}\\u[0-9a-fA-F]{4}|[0-9a-fA-F]{4})"
    rb"|\\(?P<octal>[23][0-7]{2})"
    rb"|\\U(?P<utf32>[0-9a-fA-F]{8})"
    rb"|(?P<entity>&#?[0-9A-Za-z]{1,8};)"
    rb"|\\[\\/\"'nrt]|\+|[\xc2\xc3\xc5\xc6\xcb][\x80-\xbf]|\xe2[\x80-\xbf]{2}"
)
_UNESCAPED: Final = {
    **{b"\\%c" % character: b"%c" % character for character in b"\\/\"'"},
    **dict.fromkeys((b"\\n", b"\\r", b"\\t", b"+"), b" "),
    # Reducing a character to its single byte makes Latin-1, UTF-8, and UTF-8 that was read as Latin-1 equal.
    **{
        bytes([byte]).decode(charset, "ignore").encode(): bytes([byte])
        for charset in ("latin-1", "cp1252")
        for byte in range(0x80, 0x100)
    },
}
_PUNCTUATION_TO_SPACE: Final = bytes(byte if bytes([byte]).isalnum() else ord(" ") for byte in range(256))


def find_credentials(secret: str) -> list[bytes]:
    """Return the credentials that a server can extract from a header's value or from a token in a URL.

    They are the password or key of a login, the values of secret parameters, and percent-encoded values.
    """
    value = secret.encode()
    scheme = _SCHEME.match(value)
    text = value[scheme.end() :] if scheme else value
    if login := _decode_login(text, is_basic=value[:6].lower() == b"basic "):
        return _split_login(login)
    credentials = _split_login(text) if _PLAIN_LOGIN.match(text) else []
    parameters = [match.groups(b"") for match in islice(_PARAMETER.finditer(text), _MAX_PARAMETERS)]
    for name, quoted, bare in parameters:
        parameter = quoted or bare
        if len(parameters) == 1 or _TOKEN.fullmatch(parameter) or (name and is_secret(name.decode())):
            if b":" in parameter:
                credentials += _split_login(parameter)
            # A plain token has no other form than the one that is sent.
            if (parameter != text or b"%" in parameter) and _is_uncommon(parameter):
                credentials.append(parameter)
    return credentials


def _decode_login(text: bytes, *, is_basic: bool) -> bytes:
    """Return the decoded login, or nothing. Other schemes, such as Elasticsearch's, also encode `id:key`."""
    digits = text.rstrip(b"=").translate(_FROM_URL_SAFE)
    with suppress(ValueError):
        login = b64decode(digits + b"=" * (-len(digits) % 4), validate=True)
        if is_basic or (b":" in login and login.decode().isprintable()):
            return login
    return b""


def _split_login(login: bytes) -> list[bytes]:
    """Return the secret parts of `username:password`. Some services take a key as the username."""
    username, colon, password = login.partition(b":")
    password = password.strip() if colon else username
    if _is_uncommon(password):
        return [password, username] if _KEY.fullmatch(username) else [password]
    if len(username) >= MIN_DISTINCTIVE_LENGTH and _is_uncommon(username) and b"@" not in username:
        return [username]
    return [login] if colon and password else []


def _is_uncommon(text: bytes) -> bool:
    return len(text) >= MIN_FRAGMENT_LENGTH and text.lower() not in _COMMON_WORDS


def list_forms(credentials: Iterable[bytes]) -> frozenset[bytes]:
    """Return the texts to search for: the ends of the longest credentials, with and without their escapes."""
    return frozenset(
        form
        for credential in sorted(dict.fromkeys(credentials), key=len, reverse=True)[:_MAX_CREDENTIALS]
        for reading in _list_readings(credential[-4 * _MAX_FORM_BYTES :])
        if len(form := reading[-_MAX_FORM_BYTES:].strip()) >= MIN_FRAGMENT_LENGTH
    )


def _is_distinctive(form: bytes) -> bool:
    """Return whether a form is unlikely to occur by chance."""
    return len(form) >= MIN_DISTINCTIVE_LENGTH or not form.isascii()


def contains_form(data: bytes, forms: Collection[bytes]) -> bool:
    """Return whether `data` contains one of the results of `list_forms()`, however it is escaped."""
    return bool(forms) and any(
        form in reading and (_is_distinctive(form) or _separate_words(form) in _separate_words(reading))
        for reading in _list_readings(data)
        for form in forms
    )


def _separate_words(text: bytes) -> bytes:
    return b" %b " % text.translate(_PUNCTUATION_TO_SPACE).strip()


def _list_readings(data: bytes) -> list[bytes]:
    """Return the data as it is, and after each layer of URL, JSON, Python, C or HTML escapes is removed."""
    readings = [data]
    for _ in range(_MAX_ESCAPE_LAYERS):
        reading = _ESCAPE.sub(_unescape, readings[-1])
        if reading == readings[-1]:
            break
        readings.append(reading)
    return readings


def _unescape(match: re.Match[bytes]) -> bytes:
    kind = match.lastgroup
    if kind is None:
        return _UNESCAPED.get(match[0], match[0])
    text = match[kind].decode()
    if kind == "entity":
        return html.unescape(text).encode()
    if kind == "octal":
        return bytes([int(text, 8)])
    code = bytes.fromhex(text.replace("\\u", ""))
    if kind == "byte":
        return code
    return code.decode("utf-16-be" if kind == "utf16" else "utf-32-be", "replace").encode()
