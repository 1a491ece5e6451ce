"""Formatting of an attempt's request and response for display."""

from collections.abc import Sequence
from dataclasses import dataclass, replace

from django.utils.safestring import SafeString
from django.utils.translation import gettext

from ..core.causes import Cause, explain_failure, format_status
from ..core.states import AttemptResult
from ..core.untrusted import escape_unprintable
from ..models import Attempt
from . import texts
from .deliveries import ERROR_LABELS
from .sent_requests import RequestDisplay


@dataclass(frozen=True, slots=True)
class AttemptDetails:
    """An attempt prepared for display.

    `cause` is None if the attempt succeeded. `headers`, `body` and `request` are empty unless the user may
    read the event.
    """

    attempt: Attempt
    cause: Cause | None
    result: str
    headers: str = ""
    body: SafeString | str = ""
    request: str = ""
    request_note: str = ""


def get_latest_cause(attempts: Sequence[AttemptDetails]) -> Cause | None:
    """Return the cause of the newest failure. `attempts` must be newest first.

    Most repeated failures do not store their response, so a redirect target can come from an earlier attempt.
    """
    causes = [each.cause for each in attempts if each.cause]
    with_target = (cause for cause in causes if cause == causes[0] and cause.redirect_url)
    return next(with_target, causes[0]) if causes else None


def describe_attempt(
    attempt: Attempt,
    possessive: str,
    *,
    may_read: bool,
    url: str = "",
    requests: RequestDisplay | None = None,
) -> AttemptDetails:
    """Prepare an attempt for display.

    Args:
        possessive: The possessive in failure messages, such as `Your`.
        url: The endpoint URL, which determines the advice for a failure.
        requests: The display of the attempt's delivery. Pass it to share its queries between attempts.
    """
    headers = tuple((name, value) for name, value in attempt.reply_headers)
    result = AttemptResult(
        error=attempt.error,
        http_status=attempt.http_status,
        detail=attempt.detail,
        duration_ms=attempt.duration_ms,
        headers=headers,
    )
    cause = explain_failure(result, possessive=possessive, url=url)
    summary = str(ERROR_LABELS.get(attempt.error, attempt.error))
    if not attempt.error and attempt.http_status is None:
        summary = gettext("Stored")
    if attempt.http_status:
        summary = texts.isolate_bidi(format_status(attempt.http_status))
    if not may_read:
        return AttemptDetails(attempt, cause and replace(cause, redirect_url=""), summary)
    response_headers = "\n".join(escape_unprintable(f"{name}: {value}") for name, value in headers)
    requests = requests or RequestDisplay(attempt.endpoint, attempt.delivery)
    return AttemptDetails(
        attempt,
        cause,
        summary,
        response_headers,
        body=texts.render_body(attempt.reply_body) if attempt.reply_body else "",
        request=requests.format_head(attempt),
        request_note=requests.describe_omissions(attempt),
    )
