"""The stored format of compressed event bodies and response headers.

Version 1 of a compressed body has these parts, in this order:

1. The byte 1, which is the version. A plain body is an envelope, which starts with `{`.
2. Three bytes with the envelope's size minus the stored size, big-endian, so that SQL can compute the former.
3. The envelope's field `"sequence":null` or `"sequence":7`, as text, so that SQL can set the number.
   As in a plain body, no checksum covers that number.
4. A Zstandard frame with a checksum. It contains the envelope, in which that field is null.

Compressed headers are a JSON string instead of a list. Version 1 is `1:` and a frame in Base64, which
contains the list as JSON.

Both kinds of frame use a fixed dictionary. Stored rows need it, so any change to it needs a new version.
"""

import json
import re
from base64 import b64decode, b64encode
from contextlib import suppress
from functools import cache
from typing import Final
lazy from compression import zstd  # This module is optional in a build of Python.

BODY_VERSION: Final = 1
# The number of bytes that hold the difference between the envelope's size and the stored size.
SAVING_BYTES: Final = 3
_HEADERS_PREFIX: Final = "1:"
_LEVEL: Final = 1
_SEQUENCE_KEY: Final = b'"sequence":'
_NULL_SEQUENCE: Final = _SEQUENCE_KEY + b"null"
_BODY_PREFIX: Final = re.compile(
    b"%c(.{%d})(%b(?:null|[0-9]+))" % (BODY_VERSION, SAVING_BYTES, _SEQUENCE_KEY), re.DOTALL
)
_MAX_HEADERS_BYTES: Final = 16_777_216

_BODY_DICTIONARY: Final = (
    b'"address":{"line1":"","city":"","postal_code":"","country":""},"phone":"","first_name":"",'
    b'"last_name":"","username":"","title":"","description":"","metadata":{},"tags":[],"is_active":true,'
    b'"number":"","state":"","quantity":1,"price":"","total":"","amount":0,"currency":"","user_id":'
    b'"account_id":"customer_id":"customer":{"email":"","name":"","url":"https://www.","items":[{"id":'
    b'"status":"","created_at":"2027-01-01T00:00:00Z","updated_at":"":false,"":null,"_previous":{"'
    b'.deleted",.updated",{"id":"evt_01","type":".created","api_version":"2026-10-01",'
    b'"occurred_at":"2027-01-01T00:00:00.000Z","tenant_id":"","identity_id":null,"sequence":null,'
    b'"data":{"id":"'
)
_HEADERS_DICTIONARY: Final = (
    b'["cf-ray", "["cf-cache-status", "DYNAMIC"], ["server", "cloudflare"], ["x-amzn-requestid", "'
    b'["date", "["content-type", "text/plain"], ["content-length", "0"], ["x-request-id", "["vary", "'
    b'["strict-transport-security", "max-age=63072000; preload"], ["cache-control", "["via", "1.1 '
    b'["alt-svc", "h3=\\":443\\"; ma=86400"], ["x-content-type-options", "["x-frame-options", "'
    b'["CF-RAY", "["X-Powered-By", "Express"], ["ETag", "W/\\"["X-Amzn-Trace-Id", "Root=1-'
    b'["Access-Control-Allow-Origin", "*"], ["Transfer-Encoding", "chunked"], ["Keep-Alive", "timeout=5"], '
    b'["Cache-Control", "max-age=0, private, must-revalidate, no-cache, no-store"], ["X-Runtime", "0.0'
    b'["X-Permitted-Cross-Domain-Policies", "none"], ["X-XSS-Protection", "0"], ["X-Request-Id", "'
    b'["Content-Security-Policy", "default-src text/html; charset=utf-8"], SAMEORIGIN"], '
    b'strict-origin-when-cross-origin"], Accept-Encoding, Origin"], '
    b'[["Server", "nginx/1."], ["Date", "Mon, 01 Jan 2027 00:00:00 GMT"], '
    b'["Content-Type", "application/json"], ["Content-Length", "0"], ["Connection", "keep-alive"], '
    b'["Vary", "Accept, Cookie"], ["Allow", "POST, OPTIONS"], ["X-Frame-Options", "DENY"], '
    b'["Strict-Transport-Security", "max-age=31536000; includeSubDomains"], '
    b'["X-Content-Type-Options", "nosniff"], ["Referrer-Policy", "same-origin"], '
    b'["Cross-Origin-Opener-Policy", "same-origin"]]'
)

_idle_compressors: Final[dict[bytes, list[zstd.ZstdCompressor]]] = {
    _BODY_DICTIONARY: [],
    _HEADERS_DICTIONARY: [],
}


class UndecodableError(ValueError):
    """A stored value is damaged, or this process cannot read its format. The message contains no data."""


def is_plain(body: bytes) -> bool:
    """Return whether a stored body needs no decoding."""
    return body[:1] in (b"{", b"")


def compress_body(parts: tuple[bytes, bytes]) -> tuple[bytes, bytes]:
    """Convert an envelope's bytes before and after its sequence number to the bytes to store around it.

    An envelope that would not become smaller stays plain.
    """
    frame = _compress(b"null".join(parts), _BODY_DICTIONARY)
    saving = len(parts[0]) + len(parts[1]) - (1 + SAVING_BYTES + len(_SEQUENCE_KEY) + len(frame))
    if saving <= 0:
        return parts
    return b"%c%b%b" % (BODY_VERSION, saving.to_bytes(SAVING_BYTES), _SEQUENCE_KEY), frame


def decode_body(stored: bytes | memoryview) -> bytes:
    """Return the envelope that a stored body contains, whether or not it is compressed.

    Raises:
        UndecodableError: The body is damaged, or this process cannot read its format.
    """
    body = bytes(stored)
    if is_plain(body):
        return body
    prefix = _BODY_PREFIX.match(body)
    if prefix is None:
        raise UndecodableError("it is damaged, or has the format of a later release")
    saving, sequence = prefix.groups()
    size = len(body) + int.from_bytes(saving)
    content = _decompress(body[prefix.end() :], _BODY_DICTIONARY, max_bytes=size + len(_NULL_SEQUENCE))
    # The first match is the envelope's own field, because quotes in the preceding values are escaped.
    envelope = content.replace(_NULL_SEQUENCE, sequence, 1)
    if len(envelope) != size:
        raise UndecodableError("it is damaged")
    return envelope


def compress_headers(headers_json: str) -> str:
    """Convert a list of headers in JSON to the JSON to store. Headers that would not shrink stay plain."""
    frame = _compress(headers_json.encode(), _HEADERS_DICTIONARY)
    return min(headers_json, f'"{_HEADERS_PREFIX}{b64encode(frame).decode()}"', key=len)


def decode_headers(stored: object) -> object:
    """Return the list that a stored JSON value contains, or the value itself if it cannot be decompressed."""
    if isinstance(stored, str) and stored.startswith(_HEADERS_PREFIX):
        with suppress(ValueError):  # Headers are only shown, so a page works without them.
            frame = b64decode(stored.removeprefix(_HEADERS_PREFIX))
            return json.loads(_decompress(frame, _HEADERS_DICTIONARY, max_bytes=_MAX_HEADERS_BYTES))
    return stored


@cache
def _load_dictionary(content: bytes) -> zstd.ZstdDict:
    return zstd.ZstdDict(content, is_raw=True)


def _compress(data: bytes, dictionary: bytes) -> bytes:
    # Creating a compressor takes longer than compressing a small value. Threads do not share one, because a
    # forked process could inherit it while it is locked.
    idle = _idle_compressors[dictionary]
    try:
        compressor = idle.pop()
    except IndexError:
        compressor = _create_compressor(dictionary)
    frame = compressor.compress(data, compressor.FLUSH_FRAME)
    idle.append(compressor)
    return frame


def _create_compressor(dictionary: bytes) -> zstd.ZstdCompressor:
    options: dict[int, int] = {
        zstd.CompressionParameter.compression_level: _LEVEL,
        zstd.CompressionParameter.checksum_flag: 1,
    }
    return zstd.ZstdCompressor(options=options, zstd_dict=_load_dictionary(dictionary).as_digested_dict)


def _decompress(frame: bytes, dictionary: bytes, *, max_bytes: int) -> bytes:
    try:
        decompressor = zstd.ZstdDecompressor(_load_dictionary(dictionary))
    except ImportError:
        raise UndecodableError("this Python lacks the module compression.zstd") from None
    try:
        content = decompressor.decompress(frame, max_bytes)
    except zstd.ZstdError:
        raise UndecodableError("it is damaged") from None
    if not decompressor.eof or decompressor.unused_data:
        raise UndecodableError("it is damaged")
    return content
