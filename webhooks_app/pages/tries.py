"""What is shown of one request and its answer."""

from collections.abc import Sequence
from dataclasses import dataclass
from datetime import timedelta
from shlex import quote
from typing import Final

from django.utils.safestring import SafeString
from django.utils.translation import gettext

from ..core import headers as names
from ..core.causes import Cause, cause_of, status_name
from ..core.formats import MCP, Content
from ..core.ids import message_id
from ..core.states import AttemptResult
from ..core.untrusted import printable
from ..destinations.config import shape_of
from ..destinations.https import signature_headers
from ..models import Attempt, Delivery
from ..pipeline.send import read_payloads
from . import texts
from .deliveries import ANSWERS


@dataclass(frozen=True, slots=True)
class Try:
    """One request; `cause` is None when it succeeded. What was said is for those who may read events."""

    attempt: Attempt
    cause: Cause | None
    answer: str
    headers: str = ""
    body: SafeString | str = ""
    request: str = ""


def try_of(attempt: Attempt, begins: str, *, may_read: bool) -> Try:
    """Return what a page shows of an attempt; `begins` says whose server it was, such as `Your`."""
    headers = tuple((name, value) for name, value in attempt.reply_headers)
    result = AttemptResult(
        error=attempt.error,
        http_status=attempt.http_status,
        detail=attempt.detail,
        duration_ms=attempt.duration_ms,
        headers=headers,
    )
    cause = cause_of(result, whose=begins)
    answer = str(ANSWERS.get(attempt.error, attempt.error))
    if not attempt.error and attempt.http_status is None:
        answer = gettext("Stored")
    if attempt.http_status:
        answer = texts.isolated(status_name(attempt.http_status))
    if not may_read:
        return Try(attempt, cause, answer)
    shown = "\n".join(printable(f"{name}: {value}") for name, value in headers)
    sent = [texts.host(attempt.url), f"{names.ID}: {_webhook_id(attempt)}"]
    sent += signature_headers(attempt.signature)
    body = texts.pretty(attempt.reply_body) if attempt.reply_body else ""
    return Try(attempt, cause, answer, shown, body, printable("\n".join(sent), keep="\n"))


def _webhook_id(attempt: Attempt) -> str:
    if attempt.delivery_id is None or attempt.endpoint.format != MCP:
        return attempt.event_id
    return message_id(attempt.endpoint.public_id, attempt.delivery_id, attempt.event_type)


# Longer bodies are no use on a command line.
MOST_TYPED: Final = 20_000


@dataclass(frozen=True, slots=True)
class Request:
    """What a delivery sends: its body, and a command that does the same by hand, "" for a long one."""

    body: SafeString | str
    command: str


def request_of(alias: str, delivery: Delivery, attempts: Sequence[Attempt]) -> Request | None:
    """Return what a delivery sends; None once the event is not kept any more."""
    payload = read_payloads(alias, [delivery.event_id]).get(delivery.event_id)
    if payload is None or payload.body is None:
        return None
    try:
        content = payload.content(shape_of(delivery.endpoint, delivery.created_at.timestamp()))
    except ValueError:  # nobody but a hand in the table makes such a body
        return None
    signed = next((each for each in attempts if each.signature), None)
    is_short = len(content.body) <= MOST_TYPED
    can_type = signed is not None and is_short and signed.url.startswith("http")
    return Request(texts.pretty(content.body), _command(signed, content) if signed and can_type else "")


def _command(attempt: Attempt, content: Content) -> str:
    """Return an attempt's request for a shell, without custom headers, which may hold secrets."""
    began = attempt.created_at - timedelta(milliseconds=attempt.duration_ms)
    headers = [
        f"Content-Type: {content.media_type}",
        f"{names.ID}: {_webhook_id(attempt)}",
        f"{names.TIMESTAMP}: {int(began.timestamp())}",
        *(line for line in signature_headers(attempt.signature) if not line.endswith("…")),
        *(f"{name}: {value}" for name, value in content.headers),
    ]
    parts = [f"curl {quote(attempt.url)}", *(f"-H {quote(each)}" for each in headers)]
    body = quote(content.body.decode("utf-8", "replace"))
    return " \\\n  ".join([*(printable(part) for part in parts), f"--data-binary {printable(body)}"])
