"""How responses are written, and their entity tags (RFC 9110, sections 8.8.3 and 13)."""

import hashlib
from typing import Any

from django.http import HttpRequest
from django.utils.http import parse_etags
from rest_framework.negotiation import BaseContentNegotiation
from rest_framework.renderers import BaseRenderer, JSONRenderer
from rest_framework.request import Request
from rest_framework.utils.encoders import JSONEncoder

from ..core.json_numbers import ExactEncoder


class _Encoder(ExactEncoder, JSONEncoder):
    """DRF's encoder, extended to keep the digits of numbers in event data."""


class ApiRenderer(JSONRenderer):
    """Compact UTF-8 JSON, whatever the host's settings of DRF say."""

    encoder_class = _Encoder
    charset = None
    ensure_ascii = False
    compact = True
    strict = True


class AlwaysJson(BaseContentNegotiation):
    """Responds in JSON whatever is asked for, as RFC 9110, section 12.5.1, allows."""

    def select_parser(self, request: Request, parsers: list[Any]) -> Any:
        """Return the one parser."""
        return parsers[0]

    def select_renderer(
        self, request: Request, renderers: list[BaseRenderer], format_suffix: str | None = None
    ) -> tuple[BaseRenderer, str]:
        """Return the one renderer."""
        return renderers[0], renderers[0].media_type


def digest(content: bytes) -> str:
    """Return what an entity tag says of the content."""
    return hashlib.sha256(content).hexdigest()[:24]


# Ours have thirty characters. Django's parser takes long over a header that is made of commas.
MAX_TAGS = 1_024


def tags_of(header: str) -> list[str]:
    """Return the entity tags of a condition; none of one that is far too long."""
    return parse_etags(header) if len(header) <= MAX_TAGS else []


def is_unchanged(request: HttpRequest, etag: str) -> bool:
    """Whether `If-None-Match` says that the caller has this already; weak tags match too (section 13.1.2).

    Django's own conditional responses also obey `If-Match`, which is for changes here.
    """
    tags = tags_of(request.META.get("HTTP_IF_NONE_MATCH", ""))
    return tags == ["*"] or etag in (tag.removeprefix("W/") for tag in tags)
