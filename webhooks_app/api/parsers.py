"""Parse request bodies as strict JSON (RFC 8259, sections 4 and 6), with a size limit."""

from collections.abc import Collection, Mapping
from typing import Any, BinaryIO, Final

from django.http.request import UnreadablePostError
from rest_framework.exceptions import ParseError, UnsupportedMediaType
from rest_framework.parsers import BaseParser
from rest_framework.request import Request

from ..core.json.strict_json import PayloadError, loads
from ..inbound.request_bodies import buffer_chunked_body
from .exceptions import ApiError

MEDIA_TYPE: Final = "application/json"


class StrictJSONParser(BaseParser):
    """Parse UTF-8 JSON, rejecting NaN, Infinity, numbers that overflow a double, and duplicate keys.

    DRF's parser rejects only NaN and Infinity, and reads a body of any size.
    """

    media_type = MEDIA_TYPE

    def parse(
        self, stream: BinaryIO, media_type: str | None = None, parser_context: Mapping[str, Any] | None = None
    ) -> Any:
        """Parse the body. Raise ParseError if it is invalid, or ApiError if it is too large."""
        view = (parser_context or {})["view"]
        max_bytes = view.get_body_limit()
        raw = stream.read(max_bytes + 1)
        if len(raw) > max_bytes:
            raise build_too_large_error(max_bytes)
        view.reserve_parsing_capacity(len(raw))
        try:
            return loads(raw)
        except PayloadError as error:
            raise ParseError(error.message) from None


def check_body(request: Request, max_bytes: int, media_types: Collection[str]) -> None:
    """Reject an oversized body, an unknown length or an unsupported type. Only a chunked body is read."""
    try:
        buffer_chunked_body(request, max_bytes)
    except UnreadablePostError:
        raise ParseError("The body is incomplete, or its chunks are malformed.") from None
    headers = request.META
    # A body that the server has not decoded appears empty. A bulk retry would then lose its filters.
    if headers.get("HTTP_TRANSFER_ENCODING"):
        raise ApiError("length_required")
    length = get_content_length(headers)
    if length > max_bytes:
        raise build_too_large_error(max_bytes)
    content_encoding = headers.get("HTTP_CONTENT_ENCODING", "").strip().lower()
    if length and (get_media_type(headers) not in media_types or content_encoding not in ("", "identity")):
        raise UnsupportedMediaType(headers.get("CONTENT_TYPE", ""))


def build_too_large_error(max_bytes: int) -> ApiError:
    """Return the error for a body that exceeds `max_bytes`."""
    return ApiError("payload_too_large", f"The body has more than {max_bytes} bytes.")


def get_media_type(headers: Mapping[str, str]) -> str:
    """Return the media type of a body, in lower case, without parameters."""
    return headers.get("CONTENT_TYPE", "").partition(";")[0].strip().lower()


def get_content_length(headers: Mapping[str, str]) -> int:
    """Return the Content-Length, whose syntax the server has already validated.

    Only the first 18 digits are converted, because `int()` rejects very long numbers. An 18-digit length
    still exceeds every body limit.
    """
    text = headers.get("CONTENT_LENGTH")
    return int(text[:18]) if text and text.isascii() and text.isdigit() else 0
