"""Explanations of failed attempts: what went wrong, who can fix it, and how.

The API, admin, portal and alerts share these messages. They never quote the receiver's response, because a
user who can see a cause may not have permission to read responses.

In the messages, `{possessive}` says whose server failed, such as "Your" or "Acme's". An attempt's detail is a
short code that narrows down its error code. For example, the error `tls` can have the detail `expired`.
"""

import re
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field, replace
from enum import StrEnum
from http import HTTPStatus
from typing import Final, cast

from ..chat.errors import CHAT_ERRORS
from ..extensions import RENDER_ERRORS
from ..http.queries import MASK
from ..pull import FAILED_BY_CONSUMER, NOT_ACKNOWLEDGED
from ..retries.retry import is_clock_error
from ..states import EXPIRED, AttemptResult
from ..text.texts import Text, translatable
from . import brokers as broker_errors
from .brokers import BROKER_ERRORS, BROKER_FIXES
from .credentials import OWNER_ERRORS, SENDER_ERRORS
from .services import find_service_error
from .services.table import Party


class FixedBy(StrEnum):
    """The party that can fix a failure.

    `RECEIVER` is the endpoint's owner, and `SENDER` is the operator of this app. `NOBODY` means that there is
    nothing to fix, for example because the event is no longer stored.
    """

    RECEIVER = "receiver"
    SENDER = "sender"
    NOBODY = "nobody"


@dataclass(frozen=True, slots=True)
class Cause:
    """The cause of a failure. `code` groups similar failures. `message` and `fix` are full sentences."""

    code: str
    message: str
    fix: str
    fixed_by: FixedBy = FixedBy.RECEIVER
    # The target of a redirect. It comes from the response, so show it only to users who may read responses.
    redirect_url: str = field(default="", repr=False, compare=False)
    # Whether `fix` is about verifying the request's signature. See `signatures`.
    concerns_signature: bool = field(default=False, repr=False, compare=False)
    # Replaces `message` on pages. The API's messages do not change.
    page_message: str = field(default="", repr=False, compare=False)
    # Replaces `fix` in the portal, which links to the remaining advice.
    short_fix: str = field(default="", repr=False, compare=False)

    @property
    def headline(self) -> str:
        """The message to show on a page."""
        return self.page_message or self.message


_SENDER_FIX: Final = translatable("We need to fix this. No change to the receiver is required.")

MAX_REDIRECT_URL_LENGTH: Final = 200
# The credentials, query string and fragment of a URL.
_SECRET_URL_PARTS: Final = re.compile(r"(?<=//)[^/?#]*@|[?#].*", re.DOTALL)

# Response headers that firewalls and CDNs add when they block a request.
_FIREWALL_HEADERS: Final = {
    "cf-mitigated": "Cloudflare",
    "x-amzn-waf-action": "AWS WAF",
    "x-sucuri-block": "Sucuri",
    "x-dd-b": "DataDome",
}
# Prefixes of the `Server` header of services that set it only on their own responses. With the status 403,
# it proves that they blocked the request. Cloudflare and Sucuri also set theirs on forwarded responses.
_FIREWALL_SERVERS: Final = {"akamaighost": "Akamai", "awselb": "AWS"}

# The message and the fix for each HTTP status.
_STATUS_MESSAGES: Final[Mapping[int, tuple[Text, Text]]] = {
    400: (
        translatable("{possessive} server rejected the request as invalid ({status})."),
        translatable("Check the server logs, and update the webhook handler to accept the payload."),
    ),
    401: (
        translatable("{possessive} server requires authentication ({status})."),
        translatable("Exempt this URL from authentication, or add the required header to the endpoint."),
    ),
    403: (
        translatable("{possessive} server denied access ({status})."),
        translatable("Allow POST requests from us to this URL."),
    ),
    404: (
        translatable("{possessive} server could not find this URL ({status})."),
        translatable("Correct the endpoint's URL."),
    ),
    405: (
        translatable("{possessive} server does not allow the HTTP method at this URL ({status})."),
        translatable("Correct the endpoint's URL or its method."),
    ),
    407: (
        translatable("{possessive} server is behind a proxy that requires authentication ({status})."),
        translatable("Allow external requests to this URL."),
    ),
    410: (
        translatable("{possessive} server reported that this URL no longer exists ({status})."),
        translatable("Update the URL, or delete the endpoint."),
    ),
    413: (
        translatable("{possessive} server rejected the request as too large ({status})."),
        translatable("Increase the server's request size limit."),
    ),
    415: (
        translatable("{possessive} server does not accept JSON ({status})."),
        translatable("Accept the content type that the request's Content-Type header names."),
    ),
    429: (
        translatable("{possessive} server is rate limiting requests ({status})."),
        translatable("Increase the server's rate limit, or set a lower rate limit on the endpoint."),
    ),
}
_DEFAULT_STATUS_MESSAGE: Final = (
    translatable("{possessive} server rejected the request ({status})."),
    translatable("Check the server logs for the cause."),
)

# The message and the fix for each attempt detail that describes a problem with the server's certificate.
_CERTIFICATE_MESSAGES: Final[Mapping[str, tuple[Text, Text]]] = {
    "expired": (
        translatable("{possessive} certificate has expired."),
        translatable("Renew the certificate."),
    ),
    "not_yet_valid": (
        translatable("{possessive} certificate is not valid yet."),
        translatable("Check the certificate's validity period and the server's clock."),
    ),
    "wrong_host": (
        translatable("{possessive} certificate does not match the host name."),
        translatable(
            "Install a certificate that lists the host name in the endpoint's URL as a subject alternative "
            "name."
        ),
    ),
    "self_signed": (
        translatable("{possessive} certificate is self-signed."),
        translatable("Install a certificate from a public certificate authority."),
    ),
    "unknown_ca": (
        translatable(
            "{possessive} certificate has an unknown issuer, or intermediate certificates are missing."
        ),
        translatable("Serve the full certificate chain from a public certificate authority."),
    ),
}


# The message and the fix for each attempt detail with which the challenge of Standard Webhooks fails.
_CHALLENGE_MESSAGES: Final[Mapping[str, tuple[Text, Text]]] = {
    "challenge_ignored": (
        translatable("{possessive} server did not respond to the challenge that verifies its URL."),
        translatable(
            "Respond to the header webhook-challenge with the header webhook-challenge-response, as "
            "Standard Webhooks specifies. Then send another test."
        ),
    ),
    "challenge_mismatch": (
        translatable("{possessive} server returned a wrong response to the challenge that verifies its URL."),
        translatable(
            "Check that the server uses this endpoint's current signing secret, or its public key and ID, "
            "and returns only one value. Then send another test."
        ),
    ),
    "challenge_unsupported": (
        translatable("The URL cannot be verified with this endpoint's signature scheme."),
        translatable("Add the signature scheme v1 or v2a to the endpoint. Then send another test."),
    ),
}


def get_explained_error(last_error: str, state: str) -> str:
    """Return the code that explains a delivery: its last error, or `expired` if it expired without one."""
    return last_error or (state if state == EXPIRED else "")


def explain_failure(
    result: AttemptResult, *, possessive: str = "The receiver's", host: str = "", url: str = ""
) -> Cause | None:
    """Return the cause of a failed attempt, or None if the attempt succeeded.

    Args:
        possessive: The possessive that starts the message, such as `Your` or `Acme's`.
        host: The host name of the endpoint URL, if the message may include it.
        url: The endpoint URL. Its scheme selects between advice for HTTP servers and for message brokers.
    """
    if result.ok:
        return None
    if chat_error := CHAT_ERRORS.get(result.detail):
        return Cause(chat_error.cause, chat_error.message, chat_error.fix, FixedBy(chat_error.fixed_by))
    if result.detail == NOT_ACKNOWLEDGED:
        return Cause(
            NOT_ACKNOWLEDGED,
            translatable("The consumer pulled the event but did not acknowledge it in time."),
            translatable("Acknowledge each event after processing it, or pull fewer events at a time."),
        )
    if result.detail in _CHALLENGE_MESSAGES:
        message, fix = _CHALLENGE_MESSAGES[result.detail]
        return Cause(result.detail, message.with_params(possessive=possessive), fix)
    if result.error == "unauthorized" and result.detail in OWNER_ERRORS:
        return Cause(result.detail, *OWNER_ERRORS[result.detail])
    if result.error == "secret_unavailable" and result.detail in SENDER_ERRORS:
        return Cause(result.detail, *SENDER_ERRORS[result.detail], FixedBy.SENDER)
    if result.error == "internal_error" and result.detail in RENDER_ERRORS:
        return Cause(result.detail, RENDER_ERRORS[result.detail], _SENDER_FIX, FixedBy.SENDER)
    if is_clock_error(result.error, result.detail):
        return Cause(broker_errors.CLOCK_SKEW, *broker_errors.CLOCK_ERROR, FixedBy.SENDER)
    if explanation := BROKER_ERRORS.get((result.error, result.detail)):
        return Cause(result.detail, *explanation)
    explain = _EXPLAINERS.get(result.error, _explain_unknown)
    cause = explain(result, possessive, host)
    is_broker = bool(url) and not url.lower().startswith(("http://", "https://"))
    return _explain_broker_failure(cause, result, url) if is_broker else cause


def _explain_broker_failure(cause: Cause, result: AttemptResult, url: str) -> Cause:
    """Adapt a general cause to a broker, and to the party that must fix the service's error."""
    row = find_service_error(url, result.error, result.detail)
    party = row.party if row else Party.OWNER
    if party is Party.OPERATOR:
        return Cause("our_request", broker_errors.OPERATOR_MESSAGE, _SENDER_FIX, FixedBy.SENDER)
    if party is Party.PRODUCER and result.error == "refused":
        return replace(cause, fix=broker_errors.PRODUCER_FIX, fixed_by=FixedBy.SENDER)
    if party is Party.NOBODY:  # If the error lasts, only the endpoint's owner can look into it.
        return replace(cause, fix=broker_errors.PASSING_FIX)
    if result.detail.upper().startswith("KMS") and result.error != "throttled":
        return Cause("kms", *broker_errors.KMS_ERROR)
    return replace(cause, fix=BROKER_FIXES.get(cause.code, cause.fix))


_CLIENT_CERTIFICATE_MESSAGES: Final[Mapping[str, tuple[Text, Text]]] = {
    "client_certificate_expired": (
        translatable("{possessive} endpoint's client certificate has expired."),
        translatable("Get a new client certificate from the same issuer, and add it to the endpoint."),
    ),
    "client_certificate_required": (
        translatable("{possessive} server requires a client certificate."),
        translatable("Add a trusted client certificate to the endpoint, or allow requests without one."),
    ),
    "client_certificate_refused": (
        translatable("{possessive} server rejected the endpoint's client certificate."),
        translatable("Use a client certificate from a certificate authority that the server trusts."),
    ),
}


def _explain_client_certificate(result: AttemptResult, possessive: str) -> Cause:
    message, fix = _CLIENT_CERTIFICATE_MESSAGES[result.detail]
    return Cause(result.detail, message.with_params(possessive=possessive), fix)


def _explain_status(result: AttemptResult, possessive: str, host: str) -> Cause:
    if result.detail in _CLIENT_CERTIFICATE_MESSAGES:
        return _explain_client_certificate(result, possessive)
    status = result.http_status
    if status is None:  # Only the error code is known.
        message = translatable("{possessive} server returned an error.", possessive=possessive)
        return Cause(result.error, message, translatable("See the latest attempt for details."))
    status_text = format_status(status)
    if firewall := _detect_firewall(result):
        return Cause(
            "blocked",
            translatable(
                "{possessive} firewall ({guard}) blocked the request with {status}.",
                possessive=possessive,
                guard=firewall,
                status=status_text,
            ),
            translatable("Allow our IP addresses in the firewall, and disable bot protection for this URL."),
        )
    if status >= 500:
        return Cause(
            f"status_{status}",
            translatable("{possessive} server returned {status}.", possessive=possessive, status=status_text),
            translatable("Check the server logs at the time of the attempt."),
        )
    message, fix = _STATUS_MESSAGES.get(status, _DEFAULT_STATUS_MESSAGE)
    cause = Cause(f"status_{status}", message.with_params(possessive=possessive, status=status_text), fix)
    # The server may accept JSON, but not the type that was sent, such as that of CloudEvents.
    return show_only_status(cause) if status == HTTPStatus.UNSUPPORTED_MEDIA_TYPE else cause


def show_only_status(cause: Cause) -> Cause:
    """Return the cause of an HTTP status with a headline that gives no reason for the rejection."""
    parts = cast(Text, cause.message).parts
    return replace(cause, page_message=_DEFAULT_STATUS_MESSAGE[0].with_params(**parts))


def _detect_firewall(result: AttemptResult) -> str | None:
    """Return the name of the firewall or CDN that blocked the request, if the response proves that."""
    headers = {name.lower(): value.lower() for name, value in result.headers}
    server = headers.get("server", "") if result.http_status == HTTPStatus.FORBIDDEN else ""
    matches_by_server = (
        firewall for prefix, firewall in _FIREWALL_SERVERS.items() if server.startswith(prefix)
    )
    return next(
        (firewall for name, firewall in _FIREWALL_HEADERS.items() if name in headers),
        next(matches_by_server, None),
    )


def format_status(status: int) -> str:
    """Return an HTTP status code with its reason phrase."""
    try:
        return f"{status} {HTTPStatus(status).phrase}"
    except ValueError:
        return str(status)


def _explain_redirect(result: AttemptResult, possessive: str, host: str) -> Cause:
    status = format_status(result.http_status) if result.http_status else "3xx"
    message = translatable(
        "{possessive} server returned a redirect ({status}). Redirects are not followed.",
        possessive=possessive,
        status=status,
    )
    fix = translatable("Change the endpoint's URL to the redirect target.")
    # Only 301, 307 and 308 mean that the resource has moved. A receiver can return other redirects, such as
    # 302 or 303, after it has processed the POST request.
    if result.http_status not in (301, 307, 308):
        fix = translatable(
            "The receiver may already have processed the event, so each retry can be a duplicate. "
            "It must respond with a 2xx status. If the receiver has moved, update the endpoint's URL."
        )
    location = next((value for name, value in result.headers if name.lower() == "location"), "")
    url = _SECRET_URL_PARTS.sub("", location)
    if len(url) > MAX_REDIRECT_URL_LENGTH:
        url = f"{url[:MAX_REDIRECT_URL_LENGTH]}…"
    if location.partition("#")[0].partition("?")[2]:
        url += f"?{MASK}"
    return Cause("redirect", message, fix, redirect_url=url)


def _explain_timeout(result: AttemptResult, possessive: str, host: str) -> Cause:
    message = translatable("{possessive} server did not respond in time.", possessive=possessive)
    if seconds := round(result.duration_ms / 1000):
        message = translatable(
            "{possessive} server did not respond within {seconds} s.", possessive=possessive, seconds=seconds
        )
    return Cause(
        "timeout", message, translatable("Respond immediately, and process the event in the background.")
    )


def _explain_token(result: AttemptResult, possessive: str, host: str) -> Cause:
    if result.detail == "invalid_client":
        message = translatable(
            "{possessive} OAuth server rejected the endpoint's client ID or secret.", possessive=possessive
        )
        return Cause("token_client", message, translatable("Update the OAuth credentials."))
    if result.detail == "tls":
        message = translatable(
            "{possessive} OAuth server has a TLS or certificate error.", possessive=possessive
        )
        fix = translatable(
            "Check the server's certificate, and the endpoint's CA certificates and client certificate."
        )
        return Cause("token", message, fix)
    if result.detail == "token_refused":
        message = translatable(
            "{possessive} server rejected the endpoint's access token.", possessive=possessive
        )
        fix = translatable("Check the endpoint's scope and audience, and the server logs.")
        return Cause("token_refused", message, fix)
    message = translatable("{possessive} OAuth server did not issue an access token.", possessive=possessive)
    fix = translatable(
        "Check the endpoint's client ID, client secret, token URL, scope and audience, and the OAuth server "
        "logs."
    )
    return Cause("token", message, fix)


def _explain_tls(result: AttemptResult, possessive: str, host: str) -> Cause:
    if result.detail in _CLIENT_CERTIFICATE_MESSAGES:
        return _explain_client_certificate(result, possessive)
    if result.detail in _CERTIFICATE_MESSAGES:
        message, fix = _CERTIFICATE_MESSAGES[result.detail]
        return Cause(f"certificate_{result.detail}", message.with_params(possessive=possessive), fix)
    return Cause(
        "tls",
        translatable("{possessive} server has a TLS or certificate error.", possessive=possessive),
        translatable(
            "Use a certificate from a public certificate authority, and either TLS 1.3 or TLS 1.2 with an "
            "ECDHE cipher that does not use SHA-1."
        ),
    )


def _explain_dns(result: AttemptResult, possessive: str, host: str) -> Cause:
    name = host or translatable("The host name")
    if result.detail == "not_found":
        fix = translatable("Correct the endpoint's URL or the host's DNS records.")
        return Cause("dns_not_found", translatable("{host} does not exist.", host=name), fix)
    fix = translatable("Check the host's DNS records and DNS servers.")
    return Cause("dns", translatable("{host} could not be resolved.", host=name), fix)


def _explain_connect(result: AttemptResult, possessive: str, host: str) -> Cause:
    if result.detail == "refused":
        message = translatable("{possessive} server refused the connection.", possessive=possessive)
        return Cause(
            "connect_refused", message, translatable("Start the server, or correct the port in the URL.")
        )
    message = translatable("{possessive} server cannot be reached.", possessive=possessive)
    return Cause(
        "connect", message, translatable("Make sure that the server is reachable from the internet.")
    )


def _explain_reset(result: AttemptResult, possessive: str, host: str) -> Cause:
    if result.detail in _CLIENT_CERTIFICATE_MESSAGES:
        return _explain_client_certificate(result, possessive)
    message = translatable(
        "{possessive} server closed the connection before responding.", possessive=possessive
    )
    return Cause("reset", message, translatable("Check the server logs for the cause."))


# The attempt detail for an unexpected broker response or an error in the broker client.
UNEXPECTED_RESPONSE_DETAIL: Final = "not_understood"


def _explain_invalid_response(result: AttemptResult, possessive: str, host: str) -> Cause:
    message = translatable("{possessive} server returned an invalid response.", possessive=possessive)
    if result.detail == UNEXPECTED_RESPONSE_DETAIL:
        message = translatable("{possessive} broker returned an unexpected response.", possessive=possessive)
    return Cause("invalid_response", message, translatable("Check that the URL points to the right service."))


def _make_explainer(
    code: str, message: Text, fix: Text, fixed_by: FixedBy = FixedBy.RECEIVER
) -> Callable[..., Cause]:
    """Return an explainer function for an error whose explanation does not depend on the attempt."""
    return lambda result, possessive, host: Cause(
        code, message.with_params(possessive=possessive), fix, fixed_by
    )


_explain_unknown = _make_explainer(
    "other", translatable("The request failed."), translatable("See the latest attempt for details.")
)

# The function that explains each error code. It takes the attempt's result, the possessive and the host name.
_EXPLAINERS: Final[Mapping[str, Callable[..., Cause]]] = {
    **dict.fromkeys(("status_4xx", "status_410", "status_5xx"), _explain_status),
    "redirect": _explain_redirect,
    "timeout": _explain_timeout,
    "tls": _explain_tls,
    "dns": _explain_dns,
    "token_unavailable": _explain_token,
    "connect": _explain_connect,
    "reset": _explain_reset,
    "invalid_response": _explain_invalid_response,
    **dict.fromkeys(
        ("ssrf_blocked", "invalid_url"),
        _make_explainer(
            "not_public",
            translatable("The endpoint's URL is not public."),
            translatable(
                "Use a URL on the public internet, and check that all of its DNS records (A and AAAA) have "
                "public addresses."
            ),
        ),
    ),
    **dict.fromkeys(
        ("receipt_missing", "receipt_mismatch"),
        _make_explainer(
            "no_receipt",
            translatable("{possessive} server did not send a valid receipt, which this endpoint requires."),
            translatable("Send a receipt for each event, or turn off receipts for the endpoint."),
        ),
    ),
    "unauthorized": _make_explainer(
        "unauthorized",
        translatable("{possessive} broker rejected the endpoint's credentials or denied write access."),
        translatable("Correct the credentials, or grant write permission."),
    ),
    "target_missing": _make_explainer(
        "target_missing",
        translatable("{possessive} broker has no such queue, topic or stream."),
        translatable("Create it, or correct the endpoint's URL."),
    ),
    "throttled": _make_explainer(
        "throttled",
        translatable("{possessive} broker is throttling events or is full."),
        translatable("Increase the broker's limits, or free up space."),
    ),
    "unavailable": _make_explainer(
        "unavailable",
        translatable("{possessive} broker cannot store events at the moment."),
        translatable("Check the broker logs for the cause."),
    ),
    **dict.fromkeys(
        ("refused", "aborted_by_consumer"),
        _make_explainer(
            "refused",
            translatable("{possessive} server permanently rejected this event."),
            translatable("No action is required."),
            FixedBy.NOBODY,
        ),
    ),
    FAILED_BY_CONSUMER: _make_explainer(
        FAILED_BY_CONSUMER,
        translatable("The consumer reported that it could not process the event."),
        translatable("Check the consumer's logs for the cause."),
    ),
    # These codes describe deliveries that finished without a request.
    "expired": _make_explainer(
        "expired",
        translatable("The events expired before they could be sent."),
        translatable(
            "Check whether the endpoint was paused or rate limited, and whether the workers were running."
        ),
        FixedBy.SENDER,
    ),
    "window_exceeded": _make_explainer(
        "window_exceeded",
        translatable("The events were not sent within the endpoint's retry window."),
        translatable("Check for a rate limit, a backlog or an open circuit breaker."),
        FixedBy.SENDER,
    ),
    "payload_too_large": _make_explainer(
        "too_large",
        translatable("The event is too large."),
        translatable("Send smaller events."),
        FixedBy.SENDER,
    ),
    "event_unavailable": _make_explainer(
        "event_unavailable",
        translatable("The event is no longer stored."),
        translatable("No action is required."),
        FixedBy.NOBODY,
    ),
    "endpoint_disabled": _make_explainer(
        "disabled",
        translatable("The endpoint is disabled."),
        translatable("Enable the endpoint."),
        FixedBy.SENDER,
    ),
    "endpoint_deleted": _make_explainer(
        "disabled",
        translatable("The endpoint was deleted."),
        translatable("No action is required."),
        FixedBy.NOBODY,
    ),
    **dict.fromkeys(
        ("secret_unavailable", "worker_lost", "internal_error"),
        _make_explainer(
            "our_fault",
            translatable("The delivery failed because of an internal error on our side."),
            _SENDER_FIX,
            FixedBy.SENDER,
        ),
    ),
}
