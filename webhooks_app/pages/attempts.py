"""Formatting of an attempt's request and response for display."""

from collections.abc import Sequence
from dataclasses import dataclass, replace

from django.utils.safestring import SafeString
from django.utils.translation import gettext

from ..core.errors.causes import Cause, format_status
from ..core.errors.signatures import excuse_forged_test, may_concern_signature
from ..core.states import AttemptResult
from ..core.text.charsets import convert_to_utf8
from ..core.text.untrusted import escape_unprintable
from ..models import Attempt
from ..ops.outages import FailureExplainer
from ..ops.signatures import SignatureAdvisor, describe_request
from . import texts
from .deliveries import ERROR_LABELS
from .sent_requests import RequestDisplay, RequestPreview


@dataclass(frozen=True, slots=True)
class AttemptDetails:
    """An attempt prepared for display.

    Attributes:
        cause: Why the attempt failed, or None if it succeeded.
        result: The HTTP status, or a short label if there is no status.
        headers: The response's headers.
        body: The response's body.
        request: The request line and the request's headers.
        request_note: How `request` can differ from the request that was sent.
        test_preview: The request's body, if the attempt is a test.

    The last five attributes are empty unless the user may read the event.
    """

    attempt: Attempt
    cause: Cause | None
    result: str
    headers: str = ""
    body: SafeString | str = ""
    request: str = ""
    request_note: str = ""
    test_preview: RequestPreview | None = None


def get_latest_cause(attempts: Sequence[AttemptDetails]) -> Cause | None:
    """Return the cause of the newest failure. `attempts` must be newest first.

    If the receiver redirects, the cause includes the redirect URL. If the newest attempt has no stored
    response, the cause is taken from an earlier attempt that failed in the same way.
    """
    causes = [each.cause for each in attempts if each.cause]
    with_redirect_url = (cause for cause in causes if cause == causes[0] and cause.redirect_url)
    return next(with_redirect_url, causes[0]) if causes else None


def get_response_excerpt(attempts: Sequence[AttemptDetails]) -> str:
    """Return the receiver's message from the newest stored response with the newest attempt's status.

    `attempts` must be newest first.
    """
    for details in attempts:
        if details.attempt.http_status != attempts[0].attempt.http_status:
            break
        if details.body or details.headers:
            return extract_response_message(details.attempt)
    return ""


def extract_response_message(attempt: Attempt) -> str:
    """Return the short error message in an attempt's response, or "" if it has none."""
    return texts.extract_error_message(convert_to_utf8(attempt.reply_body, attempt.reply_headers))


def describe_attempt(
    attempt: Attempt,
    possessive: str,
    *,
    may_read: bool,
    url: str = "",
    request_display: RequestDisplay | None = None,
    explainer: FailureExplainer | None = None,
    advisor: SignatureAdvisor | None = None,
    may_sign: bool = False,
) -> AttemptDetails:
    """Prepare an attempt for display.

    Args:
        possessive: The word that starts a failure message, such as "Your".
        may_read: Whether the user may read the event, which the request and the response can reveal.
        url: The endpoint URL, which determines the advice for a failure.
        request_display: The RequestDisplay for the attempt's delivery. Pass the same instance for all
            attempts of a delivery, so that its queries run only once. The same applies to `explainer` and
            `advisor`.
        may_sign: Whether the curl command of a test gets a new signature.
    """
    headers = tuple((name, value) for name, value in attempt.reply_headers)
    result = AttemptResult(
        error=attempt.error,
        http_status=attempt.http_status,
        detail=attempt.detail,
        duration_ms=attempt.duration_ms,
        headers=headers,
    )
    # A test must reveal a mistyped host even during an outage.
    is_mistyped = attempt.trigger == Attempt.Trigger.TEST and attempt.detail == "not_found"
    failed_at = None if is_mistyped else attempt.created_at
    cause = (explainer or FailureExplainer()).explain(result, failed_at, possessive=possessive, url=url)
    if cause and attempt.trigger == Attempt.Trigger.FORGED:
        cause = excuse_forged_test(cause)
    elif cause and may_concern_signature(cause) and hasattr(attempt, "endpoint"):
        advisor = advisor or SignatureAdvisor([attempt.endpoint])
        request = describe_request(
            attempt.created_at,
            trigger=attempt.trigger,
            signature=attempt.signature,
            summary=attempt.request_summary,
        )
        cause = advisor.advise(cause, attempt.endpoint, request)
    summary = str(ERROR_LABELS.get(attempt.error, attempt.error))
    # An attempt that succeeded without an HTTP status was pulled, or went to a broker or an object store.
    if not attempt.error and attempt.http_status is None:
        summary = gettext("Acknowledged") if attempt.is_acknowledgment else gettext("Stored")
    if attempt.http_status:
        summary = texts.isolate_bidi(format_status(attempt.http_status))
    if not may_read:
        return AttemptDetails(attempt, cause and replace(cause, redirect_url=""), summary)
    if attempt.error == "token_unavailable" and attempt.http_status is None and attempt.detail:
        summary += f" ({texts.isolate_bidi(attempt.detail)})"  # Such as the OAuth server's error code.
    response_headers = "\n".join(escape_unprintable(f"{name}: {value}") for name, value in headers)
    request_display = request_display or RequestDisplay(attempt.endpoint, attempt.delivery)
    return AttemptDetails(
        attempt,
        cause,
        summary,
        response_headers,
        body=texts.render_body(convert_to_utf8(attempt.reply_body, headers)) if attempt.reply_body else "",
        request=request_display.format_head(attempt),
        request_note=request_display.describe_omissions(attempt),
        test_preview=request_display.preview_test(attempt, may_sign=may_sign),
    )
