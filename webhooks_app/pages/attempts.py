"""Formatting of an attempt's request and response for display."""

from collections.abc import Sequence
from dataclasses import dataclass
from datetime import timedelta
from shlex import quote
from typing import Final

from django.utils.safestring import SafeString
from django.utils.translation import gettext

from ..core import headers as names
from ..core.causes import Cause, explain_failure, format_status
from ..core.formats import MCP, Content
from ..core.ids import message_id
from ..core.states import AttemptResult
from ..core.untrusted import escape_unprintable
from ..destinations.config import get_shape
from ..destinations.https import format_signature_headers
from ..models import Attempt, Delivery
from ..pipeline.send import read_payloads
from . import texts
from .deliveries import ERROR_LABELS


@dataclass(frozen=True, slots=True)
class AttemptDetails:
    """An attempt prepared for display.

    `cause` is None if the attempt succeeded. `headers`, `body` and `request` are empty unless the user may
    read the event.
    """

    attempt: Attempt
    cause: Cause | None
    answer: str
    headers: str = ""
    body: SafeString | str = ""
    request: str = ""


def describe_attempt(attempt: Attempt, whose: str, *, may_read: bool) -> AttemptDetails:
    """Prepare an attempt for display. `whose` is the possessive in failure messages, such as `Your`."""
    headers = tuple((name, value) for name, value in attempt.reply_headers)
    result = AttemptResult(
        error=attempt.error,
        http_status=attempt.http_status,
        detail=attempt.detail,
        duration_ms=attempt.duration_ms,
        headers=headers,
    )
    cause = explain_failure(result, whose=whose)
    answer = str(ERROR_LABELS.get(attempt.error, attempt.error))
    if not attempt.error and attempt.http_status is None:
        answer = gettext("Stored")
    if attempt.http_status:
        answer = texts.isolate_bidi(format_status(attempt.http_status))
    if not may_read:
        return AttemptDetails(attempt, cause, answer)
    response_headers = "\n".join(escape_unprintable(f"{name}: {value}") for name, value in headers)
    request_lines = [texts.host(attempt.url), f"{names.ID}: {_get_webhook_id(attempt)}"]
    request_lines += format_signature_headers(attempt.signature)
    body = texts.render_body(attempt.reply_body) if attempt.reply_body else ""
    return AttemptDetails(
        attempt,
        cause,
        answer,
        response_headers,
        body,
        escape_unprintable("\n".join(request_lines), keep="\n"),
    )


def _get_webhook_id(attempt: Attempt) -> str:
    if attempt.delivery_id is None or attempt.endpoint.format != MCP:
        return attempt.event_id
    return message_id(attempt.endpoint.public_id, attempt.delivery_id, attempt.event_type)


# Larger bodies are impractical on a command line.
MAX_CURL_BODY_BYTES: Final = 20_000


@dataclass(frozen=True, slots=True)
class RequestPreview:
    """A delivery's request body and the equivalent curl command, which is "" if none can be offered."""

    body: SafeString | str
    command: str


def preview_request(alias: str, delivery: Delivery, attempts: Sequence[Attempt]) -> RequestPreview | None:
    """Return a preview of a delivery's request, or None if the event is no longer stored."""
    payload = read_payloads(alias, [delivery.event_id]).get(delivery.event_id)
    if payload is None or payload.body is None:
        return None
    try:
        content = payload.content(get_shape(delivery.endpoint, delivery.created_at.timestamp()))
    except ValueError:  # The stored body is invalid, which only happens after a manual edit.
        return None
    signed = next((each for each in attempts if each.signature), None)
    is_short = len(content.body) <= MAX_CURL_BODY_BYTES
    supports_curl = signed is not None and is_short and signed.url.startswith("http")
    return RequestPreview(
        texts.render_body(content.body),
        _build_curl_command(signed, content) if signed and supports_curl else "",
    )


def _build_curl_command(attempt: Attempt, content: Content) -> str:
    """Return a curl command for an attempt, without custom headers, which may contain secrets."""
    started_at = attempt.created_at - timedelta(milliseconds=attempt.duration_ms)
    headers = [
        f"Content-Type: {content.media_type}",
        f"{names.ID}: {_get_webhook_id(attempt)}",
        f"{names.TIMESTAMP}: {int(started_at.timestamp())}",
        *(line for line in format_signature_headers(attempt.signature) if not line.endswith("…")),
        *(f"{name}: {value}" for name, value in content.headers),
    ]
    parts = [f"curl {quote(attempt.url)}", *(f"-H {quote(each)}" for each in headers)]
    body = quote(content.body.decode("utf-8", "replace"))
    return " \\\n  ".join(
        [*(escape_unprintable(part) for part in parts), f"--data-binary {escape_unprintable(body)}"]
    )
