"""Read a response body in the charset that its Content-Type header declares."""

import codecs
import encodings
import re
from collections.abc import Iterable, Sequence
from encodings.aliases import aliases
from typing import Final

from .untrusted import REDACTED_RESPONSE

_CHARSET: Final = re.compile(r""";[ \t]*charset=["']?([a-z0-9_:-]{1,40})""", re.IGNORECASE)
# Common names that Python does not know.
_ALIASES: Final = {"windows-31j": "cp932", "x-sjis": "cp932", "windows-874": "cp874", "x-gbk": "gbk"}
# Python remembers each name that is looked up, so a receiver's own inventions must not be.
_KNOWN_NAMES: Final = frozenset({*aliases, *aliases.values(), *_ALIASES.values(), "koi8_u"})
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
    if codec is None or is_placeholder or _is_mislabeled_utf8(data, codec):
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
    charset = _ALIASES.get(match[1].lower(), match[1].lower())
    if encodings.normalize_encoding(charset) not in _KNOWN_NAMES:
        return None
    try:
        codec = codecs.lookup(charset).name
        # This excludes EBCDIC, in which an echoed secret is not detected.
        is_supported = codec not in _IGNORED_CODECS and (
            codec.startswith(("utf-16", "utf-32")) or b"Az09".decode(codec) == "Az09"
        )
    except (LookupError, ValueError):  # The name is unknown, or is that of a codec such as Base64.
        return None
    return _SUPERSETS.get(codec, codec) if is_supported else None


def _is_mislabeled_utf8(data: bytes, codec: str) -> bool:
    """Return whether data is UTF-8, whose last character may be truncated.

    Many servers declare their default charset, whatever they send.
    """
    try:
        text = codecs.getincrementaldecoder("utf-8")().decode(data)
    except UnicodeDecodeError:
        return False
    # UTF-16 and UTF-32 encode an ASCII character with NULs. ISO 2022 encodes every character in ASCII.
    return bool(text) and "\0" not in text if codec.startswith(("utf-16", "utf-32")) else not text.isascii()
