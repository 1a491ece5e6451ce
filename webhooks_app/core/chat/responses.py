"""Find the row of `errors` that a chat service's response means."""

import json
import re
from dataclasses import dataclass, replace
from typing import Any, Final

from ..retries.health import TOO_MANY_REQUESTS
from ..retries.retry import STATUS_ERRORS, get_status_error
from ..states import AttemptResult
from ..text.untrusted import REDACTED_RESPONSE
from .errors import TABLES, format_detail
from .urls import ChatService, detect_chat_format, detect_service

# This much of a response is read, even if the endpoint's policy stores less.
MIN_RESPONSE_BYTES: Final = 2_048

_SERVICE_BY_FORMAT: Final = {
    "slack": ChatService.SLACK,
    "discord": ChatService.DISCORD,
    "teams": ChatService.TEAMS_WORKFLOW,
}
_CONNECTOR_FAILURE: Final = re.compile(
    rb"Webhook message delivery failed|Microsoft Teams endpoint returned HTTP error"
)
_CONNECTOR_STATUS: Final = re.compile(rb"HTTP error ([45][0-9]{2})\b")
# A URL without a version reaches version 6. Before version 8, Discord states delays in milliseconds.
_OLD_DISCORD_API: Final = re.compile(r"/api/(?:v[1-7]/)?webhooks/", re.IGNORECASE)
_DECIMAL: Final = re.compile(r"[0-9]{1,12}(?:\.[0-9]+)?")


@dataclass(frozen=True, slots=True)
class ChatTarget:
    """What is known about the chat service behind an endpoint.

    Attributes:
        is_recognized: False if only the format names the service. The URL can then be a proxy or a compatible
            service, so only the service's own error codes are interpreted, and not bare statuses.
        has_wrong_format: Whether the endpoint's format is neither the service's format nor `raw`.
    """

    service: ChatService
    is_recognized: bool
    has_wrong_format: bool
    counts_milliseconds: bool


def find_chat_target(url: str, format_name: str) -> ChatTarget | None:
    """Return the chat service that an endpoint posts to, or None for an ordinary receiver."""
    recognized = detect_service(url)
    service = recognized or _SERVICE_BY_FORMAT.get(format_name)
    # With another format, a Power Automate flow is an ordinary receiver that chooses its own responses.
    if service is None or (service is ChatService.TEAMS_WORKFLOW and format_name != "teams"):
        return None
    return ChatTarget(
        service,
        is_recognized=recognized is not None,
        has_wrong_format=format_name != "raw" and detect_chat_format(url) not in (None, format_name),
        counts_milliseconds=service is ChatService.DISCORD and _OLD_DISCORD_API.search(url) is not None,
    )


def interpret_response(target: ChatTarget, result: AttemptResult) -> AttemptResult:
    """Return the result with the detail of the service's error. An error in a 2xx response is a failure."""
    if result.http_status is None or result.error not in STATUS_ERRORS - {"redirect"} | {""}:
        return result
    if target.service.format_name == "teams" and _is_connector_failure(target, result):
        target = replace(target, service=ChatService.TEAMS_CONNECTOR, is_recognized=True)
        result = _apply_connector_status(result)
    document = _parse_object(result.body)
    if target.counts_milliseconds and result.http_status == TOO_MANY_REQUESTS:
        result = replace(result, retry_after_seconds=_read_old_discord_delay(result, document))
    key = _find_key(target, result, document)
    if key is None:
        return result
    return replace(
        result, error=result.error or "invalid_response", detail=format_detail(target.service, key)
    )


def _is_connector_failure(target: ChatTarget, result: AttemptResult) -> bool:
    # A connector's success is the body `1`, which is redacted only if it was compressed.
    is_redacted = result.body == REDACTED_RESPONSE.encode() and result.header("content-encoding") is None
    return _CONNECTOR_FAILURE.search(result.body) is not None or (
        is_redacted and target.service is ChatService.TEAMS_CONNECTOR
    )


def _apply_connector_status(result: AttemptResult) -> AttemptResult:
    """Replace a connector's status, which is usually 200, with the status that the body names."""
    if match := _CONNECTOR_STATUS.search(result.body):
        status = int(match[1])
        return replace(result, http_status=status, error=get_status_error(status))
    return replace(result, error=result.error or "invalid_response")


def _parse_object(body: bytes) -> dict[str, Any] | None:
    try:
        value = json.loads(body)
    except ValueError, RecursionError:
        return None
    return value if isinstance(value, dict) else None


def _find_key(target: ChatTarget, result: AttemptResult, document: dict[str, Any] | None) -> str | None:
    """Return the key in the service's table, or None for a success or an ordinary HTTP error."""
    table = TABLES[target.service]
    status = result.http_status or 0
    key = _read_code(target.service, result.body, document or {})
    if key not in table:
        if result.ok or not target.is_recognized:
            return None
        key = "5xx" if status >= 500 else str(status)
    # Cloudflare, which enforces Discord's bans of IP addresses, does not respond with JSON.
    if key == "429" and "global_limit" in table and (document is None or document.get("global") is True):
        return "global_limit"
    if key not in table:
        return "unknown"
    is_invalid = status == 400 and table[key].cause in ("chat_invalid", "chat_rejected")
    return "wrong_format" if is_invalid and target.has_wrong_format else key


def _read_code(service: ChatService, body: bytes, document: dict[str, Any]) -> str:
    """Return the service's error code in a response, or "" if there is none."""
    if service is ChatService.SLACK:
        text = body.decode("ascii", "replace").strip()
        return text if "_" in text else ""
    if service is ChatService.DISCORD:
        code = document.get("code")
        return str(code) if isinstance(code, int) and code >= 10_000 else ""
    error = document.get("error")
    if not isinstance(error, dict):
        return ""
    return "deleted" if "with state 'Deleted'" in str(error.get("message")) else str(error.get("code"))


def _read_old_discord_delay(result: AttemptResult, document: dict[str, Any] | None) -> float | None:
    """Return the seconds that an API version before 8 asks for, or None if Retry-After is in seconds.

    The result is never below a value that is certainly in seconds, in case the default version changes.
    """
    reset_after = _parse_decimal(result.header("x-ratelimit-reset-after"))
    if document is None and not reset_after:
        return None
    in_body = _parse_decimal((document or {}).get("retry_after"))
    milliseconds = max(_parse_decimal(result.header("retry-after")), in_body)
    return max(milliseconds / 1000, reset_after, 0.0 if in_body.is_integer() else in_body) or None


def _parse_decimal(value: object) -> float:
    return float(str(value)) if _DECIMAL.fullmatch(str(value)) else 0.0
