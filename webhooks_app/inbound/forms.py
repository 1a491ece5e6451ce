"""Parse form bodies that are stored as bytes.

Django's parsers are not used, because they need a request and apply the site-wide size limit, which inbound
email often exceeds.
"""

import json
from collections.abc import Collection, Iterator
from email.message import Message
from email.parser import HeaderParser
from typing import Any, Final
from urllib.parse import unquote_plus

from django.core.files.uploadedfile import SimpleUploadedFile
from django.utils.http import parse_header_parameters

from ..core.json.numbers import parse_exact_float

URLENCODED, MULTIPART = "application/x-www-form-urlencoded", "multipart/form-data"
# Mailgun's signature is a form field, so a form must be parsed before it can be verified. These limits
# restrict how much work a forged request can cause.
MAX_FIELDS: Final = 2_000
MAX_PART_HEADER_BYTES: Final = 4_096


def is_form(content_type: str) -> bool:
    """Return whether a content type is one of the two form encodings."""
    return content_type.lower().startswith((URLENCODED, MULTIPART))


def has_form_body(body: bytes, content_type: str) -> bool:
    """Return whether a body is a form. The body is checked because curl labels JSON as a form."""
    return is_form(content_type) and not body.startswith(b"{")


def parse_fields(body: bytes, content_type: str, names: Collection[str] | None = None) -> dict[str, str]:
    """Return a form's text fields, or only those in `names`. Raise ValueError for an invalid form."""
    if content_type.lower().startswith(MULTIPART):
        return {
            name: content.decode(errors="replace")
            for name, headers, content in _iter_parts(body, content_type)
            if (names is None or name in names) and headers.get_filename() is None
        }
    pairs = (pair.decode(errors="replace").partition("=") for pair in _split(body, b"&") if pair)
    return {
        unquote_plus(name): unquote_plus(value) for name, _, value in pairs if names is None or name in names
    }


def parse_form(body: bytes, content_type: str) -> dict[str, Any]:
    """Return a form's text fields.

    GitHub and Slack send a JSON object in a single field named `payload`. That object's fields are included.
    """
    fields = parse_fields(body, content_type)
    try:
        is_json = fields.keys() == {"payload"}
        data = json.loads(fields["payload"], parse_float=parse_exact_float) if is_json else None
    except ValueError:
        return fields
    return data | fields if isinstance(data, dict) else fields


def parse_files(body: bytes, content_type: str) -> dict[str, SimpleUploadedFile]:
    """Return the files of a multipart form by field name."""
    if not content_type.lower().startswith(MULTIPART):
        return {}
    files: dict[str, SimpleUploadedFile] = {}
    for name, headers, content in _iter_parts(body, content_type):
        if (path := headers.get_filename()) is not None:
            filename = path.replace("\\", "/").rpartition("/")[2]
            filename = filename if filename.strip(".") else "attachment"
            files[name] = SimpleUploadedFile(filename, content, headers.get_content_type())
    return files


def _iter_parts(body: bytes, content_type: str) -> Iterator[tuple[str, Message, bytes]]:
    """Yield the field name, headers and content of each part."""
    boundary = parse_header_parameters(content_type)[1].get("boundary")
    if not boundary:
        raise ValueError("The multipart form has no boundary.")
    for part in _split(b"\r\n" + body, b"\r\n--" + boundary.encode())[1:-1]:
        head, _, content = part.partition(b"\r\n\r\n")
        headers = HeaderParser().parsestr(head[:MAX_PART_HEADER_BYTES].decode(errors="replace").lstrip())
        yield str(headers.get_param("name", "", "content-disposition")), headers, content


def _split(body: bytes, separator: bytes) -> list[bytes]:
    if body.count(separator) > MAX_FIELDS:
        raise ValueError(f"The form has more than {MAX_FIELDS} fields.")
    return body.split(separator)
