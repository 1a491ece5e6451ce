"""Read a response body in the charset that its Content-Type header declares."""

from collections.abc import Collection, Iterable, Sequence
from email.message import Message
from encodings import normalize_encoding
from encodings.aliases import aliases
from typing import Final

from .untrusted import REDACTED_RESPONSE

# Python remembers each name that is looked up, so a receiver's own inventions must not be.
ALL_CODECS: Final = frozenset({*aliases.values(), "koi8_u"}) - {"utf_8"}
# A stored body may not have been searched for secrets in EBCDIC or UTF-7, so these are never shown decoded.
_SHOWN_CODECS: Final = ALL_CODECS - {"cp037", "cp273", "cp424", "cp500", "cp1026", "cp1140", "utf_7"}


def convert_to_utf8(
    body: bytes | memoryview, headers: Iterable[Sequence[str]], codecs: Collection[str] = _SHOWN_CODECS
) -> bytes:
    """Return a body in UTF-8, or unchanged if the headers do not declare one of the codecs."""
    data = bytes(body)
    if REDACTED_RESPONSE.encode().startswith(data):
        return data
    message = Message()
    message["Content-Type"] = next((value for name, value in headers if name.lower() == "content-type"), "")
    try:
        # `get_content_charset()` would look up the name in a parameter such as `charset*=name''`.
        declared = str(message.get_param("charset", "")).lower()
        charset = normalize_encoding(declared.encode("ascii", "ignore").decode())
        codec = aliases.get(charset, charset)
        return data.decode(codec, "replace").encode(errors="replace") if codec in codecs else data
    except LookupError, RuntimeError, TypeError, ValueError:
        # The header is malformed, the codec is not for text, or it fails despite "replace", as ISO 2022 can.
        return data
