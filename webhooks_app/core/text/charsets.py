"""Read a response body in the charset that its Content-Type header declares."""

import codecs
import re
from collections.abc import Iterable, Sequence
from typing import Final

from .untrusted import REDACTED_RESPONSE

_CHARSET: Final = re.compile(r""";[ \t]*charset=["']?([a-z0-9_:-]{1,40})""", re.IGNORECASE)
# Common names that Python does not know.
_ALIASES: Final = {"windows-31j": "cp932", "x-sjis": "cp932", "windows-874": "cp874", "x-gbk": "gbk"}
# Browsers read these charsets as their supersets, so servers rely on that.
_SUPERSETS: Final = {
    "iso8859-1": "cp1252",
    "shift_jis": "cp932",
    "gb2312": "gb18030",
    "gbk": "gb18030",
    "euc_kr": "cp949",
}
# UTF-8 is the default, and includes ASCII. The others are escaping schemes or internal codecs of Python.
_IGNORED_CODECS: Final = frozenset(
    {
        "utf-8",
        "utf-8-sig",
        "ascii",
        "utf-7",
        "idna",
        "punycode",
        "unicode-escape",
        "raw-unicode-escape",
        "charmap",
    }
)


def convert_to_utf8(body: bytes | memoryview, headers: Iterable[Sequence[str]]) -> bytes:
    """Return a body in UTF-8, or unchanged if the headers declare no other supported charset."""
    data = bytes(body)
    codec = next(filter(None, (find_codec(name, value) for name, value in headers)), None)
    is_placeholder = REDACTED_RESPONSE.encode().startswith(data)
    # Many servers declare ISO-8859-1 by default, whatever they send.
    if codec is None or is_placeholder or (codec == "cp1252" and _has_utf8_characters(data)):
        return data
    try:
        return data.decode(codec, "replace").encode(errors="replace")
    except (ValueError, RuntimeError):  # The ISO 2022 codecs can fail despite "replace".
        return data


def find_codec(name: str, value: str) -> str | None:
    """Return the codec if a header is a Content-Type with a supported charset other than UTF-8."""
    match = _CHARSET.search(value) if name.lower() == "content-type" else None
    if match is None:
        return None
    try:
        codec = codecs.lookup(_ALIASES.get(match[1].lower(), match[1])).name
        # This excludes EBCDIC, in which an echoed secret is not detected.
        is_supported = codec not in _IGNORED_CODECS and (
            codec.startswith(("utf-16", "utf-32")) or b"Az09".decode(codec) == "Az09"
        )
    except (LookupError, ValueError):  # The name is unknown, or is that of a codec such as Base64.
        return None
    return _SUPERSETS.get(codec, codec) if is_supported else None


def _has_utf8_characters(data: bytes) -> bool:
    """Return whether data is UTF-8 with a non-ASCII character. Its last character may be truncated."""
    try:
        return not codecs.getincrementaldecoder("utf-8")().decode(data).isascii()
    except UnicodeDecodeError:
        return False
