"""Collect all stored data and log output, so that tests can search it for secrets."""

import base64
import json
import logging
import re
from collections.abc import Iterable, Iterator
from typing import Any
from urllib.parse import quote

from django.db import connection

# Some grids also run on releases that lack this module, and that store nothing compressed.
lazy from webhooks_app.core.compression import decode_body, decode_headers

_FORMAT = logging.Formatter("%(name)s %(levelname)s %(message)s")
_COMPRESSED_BODY = re.compile(rb'\x01..."sequence":', re.DOTALL)
_COMPRESSED_HEADERS = re.compile(r'"1:KLUv/')


def tables(*, without: Iterable[str] = ()) -> dict[str, bytes]:
    """Return all rows of every table of the database, as one text per table."""
    found = {}
    with connection.cursor() as cursor:
        for name in connection.introspection.table_names(cursor):
            if name not in without:
                cursor.execute(f'SELECT * FROM "{name}"')
                found[name] = b"\n".join(read_cell(value) for row in cursor.fetchall() for value in row)
    return found


def lines(records: Iterable[logging.LogRecord]) -> bytes:
    """Return log records as written to a file, tracebacks and all fields of theirs included."""
    return b"\n".join(f"{_FORMAT.format(record)} {record.__dict__!r}".encode() for record in records)


def read_cell(value: Any) -> bytes:
    """Return a value from any column as bytes. It is decompressed, or a search could never find anything."""
    if isinstance(value, bytes | bytearray | memoryview):
        return decode_body(value) if _COMPRESSED_BODY.match(value) else bytes(value)
    if isinstance(value, str) and _COMPRESSED_HEADERS.match(value):
        value = json.dumps(decode_headers(json.loads(value)), ensure_ascii=False)
    return str(value).encode(errors="surrogateescape")


def iter_encodings(secret: str | bytes) -> Iterator[bytes]:
    """Yield the encodings in which a secret could appear."""
    raw = secret.encode() if isinstance(secret, str) else secret
    plain = base64.b64encode(raw)
    yield from (raw, plain, plain.rstrip(b"="), base64.urlsafe_b64encode(raw).rstrip(b"="))
    yield from (raw.hex().encode(), raw.hex().upper().encode(), quote(raw).encode(), repr(raw)[2:-1].encode())
    yield raw[::-1]


def contains_secret(text: bytes, secret: str | bytes) -> bool:
    """Return whether the text contains the secret in any encoding."""
    return any(form in text for form in iter_encodings(secret))
