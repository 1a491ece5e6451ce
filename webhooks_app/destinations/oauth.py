"""Access tokens from the OAuth 2.0 client credentials grant (RFC 6749, section 4.4).

Token requests use the same transport as webhooks, so SSRF protection applies to the token URL.
"""

import math
import re
from base64 import b64encode
from dataclasses import dataclass, field, replace
from functools import partial
from time import monotonic
from typing import Any, Final, NamedTuple
from urllib.parse import quote_plus, urlencode

from ..conf import current
from ..core.errors.services.oauth import get_error_detail
from ..core.json.strict_json import PayloadError, loads
from ..core.retries.interruptions import INTERRUPTION_DETAIL
from ..core.states import AttemptResult
from ..exceptions import OutOfResources
from ..net.request import USER_AGENT, Certificates, Request
from ..runtime.cache import ExpiringCache, Lookup, SharedLookups
from .base import BlockingCall, Steps

# The ways to send the client secret, as named in RFC 7591.
BASIC, POST = "client_secret_basic", "client_secret_post"
AUTH_METHODS: Final = (BASIC, POST)
# Servers have many names for bearer tokens, so only types that are known not to be bearer tokens are
# rejected.
_UNSUPPORTED_TOKEN_TYPES: Final = frozenset({"mac", "dpop", "pop", "n_a"})
_NUMBER: Final = re.compile(r"[0-9]{1,15}(?:\.[0-9]+)?")
_TOKEN: Final = re.compile(r"[!-~]{1,16000}")  # RFC 6749, appendix A.12
# The default lifetime of a token applies if the response has no valid `expires_in`.
_DEFAULT_LIFETIME_SECONDS, _MAX_LIFETIME_SECONDS = 300.0, 86_400.0
_MAX_CACHE_ENTRIES: Final = 4_096
# How long a process waits after a failed token request before it sends another.
_RETRY_DELAY_SECONDS: Final = 5.0
# A token request can use half of a delivery's timeout, which is at most 300 seconds.
_ABANDON_SECONDS: Final = 160.0
# The statuses with which receivers reject an invalid token. RFC 6750 specifies 401, but some use 403.
_REJECTION_STATUSES: Final = (401, 403)
# After a rejection, the request is retried with a new token only if this much time remains.
_MIN_RETRY_SECONDS: Final = 1.0
# Token servers have quotas, so if new tokens do not help, a rejected token must reach an age before it is
# replaced. That age doubles from the first of these values to the second.
_MIN_REPLACEMENT_AGE_SECONDS: Final = 5.0
_MAX_REPLACEMENT_AGE_SECONDS: Final = 3_600.0
# How many tokens are replaced without that delay, depending on whether the receiver has accepted them before.
_IMMEDIATE_REPLACEMENTS: Final = {True: 3, False: 1}


@dataclass(frozen=True, slots=True)
class Client:
    """OAuth client credentials. Endpoints with identical credentials share a token."""

    token_url: str
    client_id: str
    client_secret: str = field(repr=False)
    scope: str = ""
    audience: str = ""
    # An empty string means that both methods are tried.
    auth_method: str = ""
    # A token can be bound to the client certificate (RFC 8705), so this field is part of the cache key.
    certificates: Certificates | None = None
    # The API for which the token is requested (RFC 8707).
    resource: str = ""


class _Variant(NamedTuple):
    """One way to request a token: how the client secret is sent, and which TLS certificates are used."""

    auth_method: str
    certificates: Certificates | None

    @property
    def login(self) -> tuple[str, bool]:
        """What the server authenticates: the method, and whether a client certificate is offered."""
        return self.auth_method, bool(self.certificates and self.certificates.own)


@dataclass(slots=True)
class Token:
    """An access token with the `monotonic()` times of its renewal and its expiry."""

    value: str = field(repr=False)
    renew_at: float
    expires_at: float
    # How long the worker was interrupted while it requested the token.
    interrupted_ms: int = 0
    issued_at: float = -math.inf
    # The URLs that have accepted the token.
    accepted_by: set[str] = field(default_factory=set, repr=False)


# The result of a token request. OutOfResources means that a local problem interrupted the request.
_Outcome = Token | AttemptResult | OutOfResources

_tokens: ExpiringCache[Client, Token] = ExpiringCache(max_entries=_MAX_CACHE_ENTRIES)
# The token that was last discarded after a 403 response. That status can concern one event instead of the
# token, so the token is still sent if the token server does not provide another.
_fallback_tokens: ExpiringCache[Client, Token] = ExpiringCache(max_entries=_MAX_CACHE_ENTRIES)
# The variant that last produced a token, which is tried first.
_working_variants: ExpiringCache[Client, _Variant] = ExpiringCache(max_entries=_MAX_CACHE_ENTRIES)
# How many tokens were replaced since a new token last helped. The key has the client, the receiver's URL and
# whether the receiver had accepted those tokens.
_replacements: ExpiringCache[tuple[Client, str, bool], int] = ExpiringCache(max_entries=_MAX_CACHE_ENTRIES)
# Each client's token request in flight, or its recent failure.
_requests: SharedLookups[Client, _Outcome] = SharedLookups(
    max_entries=_MAX_CACHE_ENTRIES, abandon_seconds=_ABANDON_SECONDS
)


def send_with_token(request: Request, client: Client) -> Steps[AttemptResult]:
    """Send a request with an access token. If a cached token is rejected, renew it and retry once.

    If the last response is 401, the result has the error `token_unavailable`, which every policy retries. The
    credentials may be correct, because some servers revoke a token when they issue a newer one.
    """
    if request.certificates is not None:
        client = replace(client, certificates=request.certificates)
    deadline = monotonic() + request.total_timeout
    cached = _tokens.get(client)
    token = yield from _get_token_or_fallback(request, client, deadline)
    if isinstance(token, AttemptResult):
        return token
    result: AttemptResult = yield _add_token(request, token.value, deadline)
    if (
        result.http_status in _REJECTION_STATUSES
        and deadline - monotonic() > _MIN_RETRY_SECONDS
        and _discard_token(client, token, request.url, is_new=token is not cached)
    ):
        if result.http_status == 403:
            _fallback_tokens.set(client, token, _MAX_LIFETIME_SECONDS)
        token = yield from _get_token(request, client, deadline)
        if isinstance(token, AttemptResult):
            return token
        result = yield _add_token(request, token.value, deadline)
        if result.ok:
            for was_accepted in (True, False):
                _replacements.delete((client, request.url, was_accepted))
    if result.ok:
        token.accepted_by.add(request.url)
    if result.http_status == 401:
        return replace(result, error="token_unavailable", detail="token_refused")
    return result


def _discard_token(client: Client, token: Token, url: str, *, is_new: bool) -> bool:
    """Discard a token that `url` has rejected, if another may succeed. Return whether to try another.

    `is_new` means that the token was issued during this attempt, so it is unlikely to have been revoked.
    """
    if _tokens.get(client) is not token:  # Another delivery has already discarded it.
        return True
    if is_new:
        return False
    was_accepted = url in token.accepted_by
    count = _replacements.get((client, url, was_accepted)) or 0
    if monotonic() - token.issued_at < _get_replacement_age(count - _IMMEDIATE_REPLACEMENTS[was_accepted]):
        return False
    _replacements.set((client, url, was_accepted), count + 1, _MAX_LIFETIME_SECONDS)
    _tokens.delete(client)
    return True


def _get_replacement_age(delayed_count: int) -> float:
    """Return the minimum age of a token, given the number of replacements beyond the immediate ones."""
    if delayed_count < 0:
        return 0.0
    return min(_MIN_REPLACEMENT_AGE_SECONDS * 2.0 ** min(delayed_count, 32), _MAX_REPLACEMENT_AGE_SECONDS)


def _get_token_or_fallback(request: Request, client: Client, deadline: float) -> Steps[Token | AttemptResult]:
    """Return a token as `_get_token()` does, or an unexpired fallback if the token server fails."""
    outcome = yield from _get_token(request, client, deadline)
    if isinstance(outcome, Token) or outcome.error != "token_unavailable":
        return outcome
    fallback = _fallback_tokens.get(client)
    return fallback if fallback is not None and monotonic() < fallback.expires_at else outcome


def _get_token(request: Request, client: Client, deadline: float) -> Steps[Token | AttemptResult]:
    """Return a token, or a failed result if none is available.

    One delivery requests the token. The others keep using the old token while it is valid, and otherwise
    wait for the same request. They wait in a thread, because one generator cannot wait for another.
    """
    cached = _tokens.get(client)
    now = monotonic()
    if cached is not None and now < cached.renew_at:
        return cached
    if cached is not None and now >= cached.expires_at:
        cached = None
    outcome: _Outcome | None = None
    lookup, is_new = _requests.join(client)
    if is_new:
        outcome = yield from _renew_token(request, client, lookup, now + (deadline - now) / 2)
    elif lookup.done():
        outcome = lookup.result()
    elif cached is None:
        # The wait is longer than the request's own limit, so that the deliveries share its real result.
        wait = partial(_wait_for_token, lookup, now + (deadline - now) * 0.75)
        outcome = yield BlockingCall(f"token:{request.owner}", wait)
    if isinstance(outcome, Token):
        if outcome.interrupted_ms:  # The interruption has used up time that the receiver is entitled to.
            return AttemptResult(
                error="internal_error", detail=INTERRUPTION_DETAIL, interrupted_ms=outcome.interrupted_ms
            )
        return outcome
    if cached is not None:
        return cached
    if isinstance(outcome, OutOfResources):
        raise outcome
    waited_ms = round((monotonic() - now) * 1000)
    return outcome or AttemptResult(error="token_unavailable", detail="timeout", duration_ms=waited_ms)


def _wait_for_token(lookup: Lookup[_Outcome], deadline: float) -> _Outcome | None:
    return lookup.wait(deadline - monotonic())


def _renew_token(
    request: Request, client: Client, lookup: Lookup[_Outcome], deadline: float
) -> Steps[Token | AttemptResult]:
    """Request a token, and pass the outcome to the waiting deliveries, however the request ends."""
    outcome: Token | AttemptResult | None = _tokens.get(client)
    try:
        # Another delivery may have finished its request since this one looked for a token.
        if not isinstance(outcome, Token) or monotonic() >= outcome.renew_at:
            outcome = yield from _request_token(request, client, deadline)
            if isinstance(outcome, Token):
                _tokens.set(client, outcome, _MAX_LIFETIME_SECONDS)
    except BaseException as error:
        lookup.finish(error if isinstance(error, OutOfResources) else OutOfResources())
        raise
    lookup.finish(outcome, cache_seconds=0 if isinstance(outcome, Token) else _RETRY_DELAY_SECONDS)
    return outcome


def _request_token(request: Request, client: Client, deadline: float) -> Steps[Token | AttemptResult]:
    """Request a token, and try other variants if the server rejects the connection or the credentials."""
    untried_variants, rejection = _list_variants(client), None
    while True:
        variant = untried_variants[0]
        result = yield _build_token_request(request, client, variant, deadline - monotonic())
        outcome = _parse_token(result, client)
        if isinstance(outcome, Token):
            _working_variants.set(client, variant, math.inf)
            return outcome
        if result.error in ("tls", "reset"):
            untried_variants = [
                each for each in untried_variants if each.certificates != variant.certificates
            ]
        elif outcome.detail in ("invalid_scope", "invalid_target"):  # The credentials were accepted.
            return outcome
        elif result.http_status in (400, 401, 403, 422) or outcome.detail == "invalid_client":
            untried_variants = [each for each in untried_variants if each.login != variant.login]
            if rejection is None or outcome.detail == "invalid_client":
                rejection = outcome
        else:
            return outcome
        if not untried_variants or monotonic() >= deadline:
            return rejection or outcome


def _list_variants(client: Client) -> list[_Variant]:
    """Return the variants in the order in which they are tried.

    A receiver with a private CA often uses a token server that has a public certificate. The token server may
    also reject the client certificate. The variants therefore include requests without the endpoint's CA
    certificates, without its client certificate, and without both. The token server's certificate is always
    verified.
    """
    certificate_choices = [client.certificates]
    if (all_certificates := client.certificates) is not None:
        partial_certificates = (
            replace(all_certificates, trusted=""),
            Certificates(trusted=all_certificates.trusted),
        )
        certificate_choices += [*(each for each in partial_certificates if each.own or each.trusted), None]
    methods = (client.auth_method,) if client.auth_method else AUTH_METHODS
    variants = [_Variant(method, certificates) for method in methods for certificates in certificate_choices]
    return list(dict.fromkeys([_working_variants.get(client) or variants[0], *variants]))


def _add_token(request: Request, token: str, deadline: float) -> Request:
    """Return a copy of the request with the token, which replaces any custom Authorization header."""
    other_headers = ((name, value) for name, value in request.headers if name.lower() != "authorization")
    return replace(
        request,
        headers=(*other_headers, ("Authorization", f"Bearer {token}")),
        secrets=(*request.secrets, token),
        total_timeout=max(0.001, deadline - monotonic()),
    )


def _build_token_request(request: Request, client: Client, variant: _Variant, seconds: float) -> Request:
    """Return the request for a token, authenticated as in RFC 6749, section 2.3.1."""
    optional = {"scope": client.scope, "audience": client.audience, "resource": client.resource}
    form = {"grant_type": "client_credentials", **{name: value for name, value in optional.items() if value}}
    headers = [
        ("Content-Type", "application/x-www-form-urlencoded"),
        ("Accept", "application/json"),
        ("User-Agent", current().user_agent or USER_AGENT),
    ]
    if variant.auth_method == POST:
        form |= {"client_id": client.client_id, "client_secret": client.client_secret}
    else:
        credentials = f"{quote_plus(client.client_id)}:{quote_plus(client.client_secret)}"
        headers.append(("Authorization", f"Basic {b64encode(credentials.encode()).decode()}"))
    return Request(
        url=client.token_url,
        headers=tuple(headers),
        body=urlencode(form).encode(),
        connect_timeout=request.connect_timeout,
        total_timeout=max(0.001, seconds),
        reply_bytes=32_768,
        owner=request.owner,
        certificates=variant.certificates,
    )


def _parse_token(result: AttemptResult, client: Client) -> Token | AttemptResult:
    """Return the token from a response, or a failed result if the response has no valid token."""
    if result.detail == INTERRUPTION_DETAIL:
        return result
    data = _parse_json_object(result)
    value = data.get("access_token")
    is_bearer = str(data.get("token_type")).lower() not in _UNSUPPORTED_TOKEN_TYPES
    if result.ok and is_bearer and isinstance(value, str) and _TOKEN.fullmatch(value):
        lifetime, now = _parse_lifetime(data.get("expires_in")), monotonic()
        # Renew the token after 80% of its lifetime, and stop using it shortly before it expires.
        return Token(value, now + lifetime * 0.8, now + lifetime * 0.95, result.interrupted_ms, issued_at=now)
    if oauth_error := get_error_detail(data.get("error"), client.client_secret):
        detail = oauth_error
    elif result.ok:
        detail = "no_token"
    else:
        detail = result.error if result.http_status is None else f"status_{result.http_status}"
    return AttemptResult(error="token_unavailable", detail=detail, duration_ms=result.duration_ms)


def _parse_lifetime(seconds: object) -> float:
    """Return a token's lifetime from `expires_in`, which some servers send as a string."""
    if isinstance(seconds, str) and _NUMBER.fullmatch(seconds.strip()):
        seconds = float(seconds)
    if isinstance(seconds, int | float) and not isinstance(seconds, bool) and seconds > 0:
        return min(seconds, _MAX_LIFETIME_SECONDS)
    return _DEFAULT_LIFETIME_SECONDS


def _parse_json_object(result: AttemptResult) -> dict[str, Any]:
    """Return the response body as a JSON object, or an empty dict if it is not one."""
    try:
        data = loads(result.body) if result.body_complete else {}
    except PayloadError:
        return {}
    return data if isinstance(data, dict) else {}
