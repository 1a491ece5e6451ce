"""Response rendering and ETags (RFC 9110, sections 8.8.3 and 13)."""

import hashlib
from typing import Any

from django.http import HttpRequest
from django.utils.http import parse_etags
from rest_framework.negotiation import BaseContentNegotiation
from rest_framework.renderers import BaseRenderer, JSONRenderer
from rest_framework.request import Request
from rest_framework.utils.encoders import JSONEncoder

from ..core.json.numbers import ExactEncoder


class _Encoder(ExactEncoder, JSONEncoder):
    """DRF's encoder, extended to keep the digits of numbers in event data."""


class ApiRenderer(JSONRenderer):
    """Render compact UTF-8 JSON, regardless of the project's DRF settings."""

    encoder_class = _Encoder
    charset = None
    ensure_ascii = False
    compact = True
    strict = True


class AlwaysJson(BaseContentNegotiation):
    """Respond with JSON regardless of the Accept header, as RFC 9110, section 12.5.1, allows."""

    def select_parser(self, request: Request, parsers: list[Any]) -> Any:
        """Return the view's only parser."""
        return parsers[0]

    def select_renderer(
        self, request: Request, renderers: list[BaseRenderer], format_suffix: str | None = None
    ) -> tuple[BaseRenderer, str]:
        """Return the view's only renderer."""
        return renderers[0], renderers[0].media_type


def digest(content: bytes) -> str:
    """Return the content hash used in ETags."""
    return hashlib.sha256(content).hexdigest()[:24]


# A longer If-Match or If-None-Match header is not parsed, because Django's parser is slow on a long header
# full of commas. The API's own ETags have only about 30 characters.
MAX_ETAG_HEADER_LENGTH = 1_024


def parse_etag_header(header: str) -> list[str]:
    """Return the ETags in a conditional header, or an empty list if the header is too long."""
    return parse_etags(header) if len(header) <= MAX_ETAG_HEADER_LENGTH else []


def is_unchanged(request: HttpRequest, etag: str) -> bool:
    """Return whether `If-None-Match` matches the ETag, using weak comparison (section 13.1.2).

    Django's `get_conditional_response()` is not used, because it also evaluates `If-Match`. This API applies
    `If-Match` only to writes.
    """
    tags = parse_etag_header(request.META.get("HTTP_IF_NONE_MATCH", ""))
    return tags == ["*"] or etag in (tag.removeprefix("W/") for tag in tags)
