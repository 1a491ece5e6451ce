"""Why a webhook fails: what happens there, who can mend it, and how. The same words for everybody who asks.

What a receiver says is only recognised, never quoted: not all who see a cause may read replies.
"""

from collections.abc import Callable, Mapping
from dataclasses import dataclass
from enum import StrEnum
from http import HTTPStatus
from typing import Final

from .states import AttemptResult
from .texts import Text, say


class FixedBy(StrEnum):
    """Who can mend it."""

    RECEIVER = "receiver"
    SENDER = "sender"
    NOBODY = "nobody"


@dataclass(frozen=True, slots=True)
class Cause:
    """One cause. `code` groups failures of the same kind; `message` and `fix` are whole sentences."""

    code: str
    message: str
    fix: str
    fixed_by: FixedBy = FixedBy.RECEIVER


# Headers that firewalls and networks before a server add when they turn a request away themselves.
_BLOCKING: Final = {
    "cf-mitigated": "Cloudflare",
    "x-amzn-waf-action": "AWS WAF",
    "x-sucuri-block": "Sucuri",
    "x-datadome": "DataDome",
}
# What their own error pages say in `Server`.
_GUARDS: Final = {"cloudflare": "Cloudflare", "akamaighost": "Akamai", "awselb": "AWS", "sucuri": "Sucuri"}
_BLOCKED: Final = frozenset({403, 406, 429, 503})

_STATUSES: Final[Mapping[int, tuple[Text, Text]]] = {
    400: (
        say("{whose} server does not accept the events ({status})."),
        say("Look into its log for what it expects, and change the code that receives them."),
    ),
    401: (
        say("{whose} server asks for a login ({status})."),
        say("Take the login off this URL, or add the header that it wants to the webhook."),
    ),
    403: (
        say("{whose} server forbids our requests ({status})."),
        say("Allow POST requests from us to this URL."),
    ),
    404: (say("{whose} server has nothing at this address ({status})."), say("Correct the webhook's URL.")),
    405: (
        say("{whose} server does not take POST requests at this address ({status})."),
        say("Correct the webhook's URL or its method."),
    ),
    407: (
        say("{whose} server is behind a proxy that asks for a login ({status})."),
        say("Open this URL to requests from outside."),
    ),
    410: (
        say("{whose} server says that this address is gone ({status})."),
        say("Give the webhook a new URL, or delete it."),
    ),
    413: (
        say("{whose} server refuses events of this size ({status})."),
        say("Allow larger requests: events may have 320 kB."),
    ),
    415: (
        say("{whose} server does not accept JSON ({status})."),
        say("Accept the content type application/json."),
    ),
    429: (
        say("{whose} server asks for fewer requests ({status})."),
        say("Raise its limit, or give the webhook a rate limit that it can keep up with."),
    ),
}
_REFUSES: Final = (
    say("{whose} server refuses the events ({status})."),
    say("Look into the server's log for the reason."),
)

_CERTIFICATES: Final[Mapping[str, tuple[Text, Text]]] = {
    "expired": (say("{whose} certificate has expired."), say("Renew it.")),
    "not_yet_valid": (
        say("{whose} certificate is not valid yet."),
        say("Check its dates and the server's clock."),
    ),
    "wrong_host": (
        say("{whose} certificate is for another name."),
        say("Get one for the name in the webhook's URL."),
    ),
    "self_signed": (
        say("{whose} certificate is signed by nobody whom others trust."),
        say("Get one from a public certificate authority."),
    ),
    "unknown_ca": (
        say("{whose} certificate is not from a known authority, or comes without the certificates between."),
        say("Serve the full chain of a public certificate authority."),
    ),
}


def cause_of(result: AttemptResult, *, whose: str = "The receiver's", host: str = "") -> Cause | None:
    """Return why a request failed; None when it succeeded.

    Args:
        whose: begins the sentence, such as `Your` or `Acme's`.
        host: of the URL.
    """
    if result.ok:
        return None
    told = _KINDS.get(result.error, _unknown)
    return told(result, whose, host)


_CLIENT_CERTIFICATES: Final[Mapping[str, tuple[Text, Text]]] = {
    "client_certificate_expired": (
        say("{whose} server is shown a client certificate that has expired."),
        say("Give the webhook a new certificate, from whoever has issued the old one."),
    ),
    "client_certificate_required": (
        say("{whose} server wants a client certificate."),
        say("Give the webhook one that the server knows, or let requests in without."),
    ),
    "client_certificate_refused": (
        say("{whose} server does not accept the client certificate that the webhook presents."),
        say("Give the webhook one from an authority that the server trusts."),
    ),
}


def _client_certificate(result: AttemptResult, whose: str) -> Cause:
    message, fix = _CLIENT_CERTIFICATES[result.detail]
    return Cause(result.detail, message.of(whose=whose), fix)


def _status(result: AttemptResult, whose: str, host: str) -> Cause:
    if result.detail in _CLIENT_CERTIFICATES:
        return _client_certificate(result, whose)
    status = result.http_status
    if status is None:  # only the error code is known
        message = say("{whose} server answers with an error.", whose=whose)
        return Cause(result.error, message, say("Look at the latest attempt."))
    name = status_name(status)
    guard = _guard(result) if status in _BLOCKED else None
    if guard:
        return Cause(
            "blocked",
            say(
                "{whose} firewall ({guard}) turns our requests away with {status}.",
                whose=whose,
                guard=guard,
                status=name,
            ),
            say(
                "Let our addresses through the firewall, and switch off its checks for browsers at this URL."
            ),
        )
    if status >= 500:
        return Cause(
            f"status_{status}",
            say("{whose} server answers {status}.", whose=whose, status=name),
            say("Look into the server's log at the time of the attempt."),
        )
    message, fix = _STATUSES.get(status, _REFUSES)
    return Cause(f"status_{status}", message.of(whose=whose, status=name), fix)


def _guard(result: AttemptResult) -> str | None:
    """Return the name of what stands before the server, if that has answered."""
    names = {name.lower(): value.lower() for name, value in result.headers}
    server = names.get("server", "")
    by_server = (guard for start, guard in _GUARDS.items() if server.startswith(start))
    return next((guard for name, guard in _BLOCKING.items() if name in names), next(by_server, None))


def status_name(status: int) -> str:
    """Return an HTTP status with its phrase."""
    try:
        return f"{status} {HTTPStatus(status).phrase}"
    except ValueError:
        return str(status)


def _redirect(result: AttemptResult, whose: str, host: str) -> Cause:
    status = status_name(result.http_status) if result.http_status else "3xx"
    message = say(
        "{whose} server sends us elsewhere ({status}); redirects are not followed.",
        whose=whose,
        status=status,
    )
    fix = say("Give the webhook the final URL.")
    # Only these statuses mean that the resource has moved. The others can follow a processed POST.
    if result.http_status not in (301, 307, 308):
        fix = say(
            "The receiver may already have processed the event, so each retry can be a duplicate. "
            "It must respond with a 2xx status. If the receiver has moved, update the webhook's URL."
        )
    return Cause("redirect", message, fix)


def _timeout(result: AttemptResult, whose: str, host: str) -> Cause:
    message = say("{whose} server does not answer in time.", whose=whose)
    if seconds := round(result.duration_ms / 1000):
        message = say("{whose} server does not answer within {seconds} s.", whose=whose, seconds=seconds)
    return Cause("timeout", message, say("Answer at once, and do the work afterwards."))


def _token(result: AttemptResult, whose: str, host: str) -> Cause:
    if result.detail == "invalid_client":
        message = say("{whose} token server does not know the webhook's client ID and secret.", whose=whose)
        return Cause("token_client", message, say("Give the webhook the client ID and secret of today."))
    if result.detail == "token_refused":
        message = say("{whose} server does not accept the webhook's access token.", whose=whose)
        fix = say("Check the webhook's scope and audience, and the server's log.")
        return Cause("token_refused", message, fix)
    message = say("{whose} token server gives the webhook no access token.", whose=whose)
    fix = say("Check the webhook's token URL, scope and audience, and that server's log.")
    return Cause("token", message, fix)


def _tls(result: AttemptResult, whose: str, host: str) -> Cause:
    if result.detail in _CLIENT_CERTIFICATES:
        return _client_certificate(result, whose)
    if result.detail in _CERTIFICATES:
        message, fix = _CERTIFICATES[result.detail]
        return Cause(f"certificate_{result.detail}", message.of(whose=whose), fix)
    return Cause(
        "tls",
        say("{whose} certificate or encryption is faulty.", whose=whose),
        say("Offer TLS 1.2 or 1.3 with a certificate of a public authority."),
    )


def _dns(result: AttemptResult, whose: str, host: str) -> Cause:
    name = host or say("The name in the URL")
    if result.detail == "not_found":
        fix = say("Correct the webhook's URL, or the name's DNS records.")
        return Cause("dns_not_found", say("{host} does not exist.", host=name), fix)
    fix = say("Check the name's DNS records and name servers.")
    return Cause("dns", say("{host} cannot be looked up.", host=name), fix)


def _connect(result: AttemptResult, whose: str, host: str) -> Cause:
    if result.detail == "refused":
        message = say("{whose} server refuses connections.", whose=whose)
        return Cause("connect_refused", message, say("Start it, or correct the port in the URL."))
    message = say("{whose} server cannot be reached.", whose=whose)
    return Cause("connect", message, say("Open it to requests from the internet."))


def _reset(result: AttemptResult, whose: str, host: str) -> Cause:
    if result.detail in _CLIENT_CERTIFICATES:
        return _client_certificate(result, whose)
    message = say("{whose} server hangs up before it has answered.", whose=whose)
    return Cause("reset", message, say("Look into the server's log for why."))


# The detail of what a broker answered, or of a slip in the code that speaks to it.
NOT_UNDERSTOOD: Final = "not_understood"


def _senseless(result: AttemptResult, whose: str, host: str) -> Cause:
    message = say("{whose} server's answer is not valid HTTP.", whose=whose)
    if result.detail == NOT_UNDERSTOOD:
        message = say("{whose} broker answers what is not understood here.", whose=whose)
    return Cause("invalid_response", message, say("Check what answers at this URL."))


def _always(code: str, message: Text, fix: Text, by: FixedBy = FixedBy.RECEIVER) -> Callable[..., Cause]:
    return lambda result, whose, host: Cause(code, message.of(whose=whose), fix, by)


_unknown = _always("other", say("The requests fail."), say("Look at the latest attempt."))

_KINDS: Final[Mapping[str, Callable[..., Cause]]] = {
    **dict.fromkeys(("status_4xx", "status_410", "status_5xx"), _status),
    "redirect": _redirect,
    "timeout": _timeout,
    "tls": _tls,
    "dns": _dns,
    "token_unavailable": _token,
    "connect": _connect,
    "reset": _reset,
    "invalid_response": _senseless,
    **dict.fromkeys(
        ("ssrf_blocked", "invalid_url"),
        _always(
            "not_public",
            say("The webhook's address is not public."),
            say("Give it a URL on the public internet."),
        ),
    ),
    **dict.fromkeys(
        ("receipt_missing", "receipt_mismatch"),
        _always(
            "no_receipt",
            say("{whose} server accepts the events without the receipt that the webhook's policy asks for."),
            say("Return the receipt, or choose another policy."),
        ),
    ),
    "unauthorized": _always(
        "unauthorized",
        say("{whose} broker does not accept the webhook's login, or does not let it write there."),
        say("Correct the login, or give it the permission."),
    ),
    "target_missing": _always(
        "target_missing",
        say("{whose} broker has no such queue, topic or stream."),
        say("Create it, or correct the webhook's URL."),
    ),
    "throttled": _always(
        "throttled",
        say("{whose} broker takes no more events at the moment."),
        say("Raise its limits, or make room there."),
    ),
    "unavailable": _always(
        "unavailable",
        say("{whose} broker cannot store events at the moment."),
        say("Look into the broker's log for why."),
    ),
    **dict.fromkeys(
        ("refused", "aborted_by_consumer"),
        _always(
            "refused",
            say("{whose} server refuses this event for good."),
            say("Nothing is to be done."),
            FixedBy.NOBODY,
        ),
    ),
    # Not of requests, but of deliveries that ended without one.
    "expired": _always(
        "expired",
        say("The events were held until they were too old."),
        say("See what held them back."),
        FixedBy.SENDER,
    ),
    "window_exceeded": _always(
        "window_exceeded",
        say("The events waited for longer than the webhook's policy allows."),
        say("See what held them back: a limit, a backlog or an open breaker."),
        FixedBy.SENDER,
    ),
    "payload_too_large": _always(
        "too_large", say("The event is too large."), say("Send smaller events."), FixedBy.SENDER
    ),
    "event_unavailable": _always(
        "event_unavailable",
        say("The event is not kept any more."),
        say("Nothing is to be done."),
        FixedBy.NOBODY,
    ),
    **dict.fromkeys(
        ("endpoint_disabled", "endpoint_deleted"),
        _always("disabled", say("The webhook is disabled."), say("Enable it."), FixedBy.SENDER),
    ),
    **dict.fromkeys(
        ("secret_unavailable", "worker_lost"),
        _always(
            "our_fault",
            say("There is a fault on our side; the receiver has not been asked."),
            say("We must mend it."),
            FixedBy.SENDER,
        ),
    ),
}
