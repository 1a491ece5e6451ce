"""Access tokens from the OAuth 2.0 client credentials grant (RFC 6749, section 4.4).

Token requests use the same transport as webhooks, so SSRF protection applies to the token URL.
"""

import re
from base64 import b64encode
from dataclasses import dataclass, field, replace
from time import monotonic
from typing import Any, Final, TypeVar
from urllib.parse import quote_plus, urlencode

from ..core.states import AttemptResult
from ..core.strict_json import PayloadError, loads
from ..net.request import USER_AGENT, Request
from .base import Steps

T = TypeVar("T")

_TOKEN: Final = re.compile(r"[!-~]{1,16000}")  # RFC 6749, appendix A.12
# RFC 6749, section 5.2.
_OAUTH_ERRORS: Final = frozenset(
    {
        "invalid_request",
        "invalid_client",
        "invalid_grant",
        "unauthorized_client",
        "unsupported_grant_type",
        "invalid_scope",
    }
)
# The default applies if the response has no valid `expires_in`.
_DEFAULT_LIFETIME_SECONDS, _MAX_LIFETIME_SECONDS = 300.0, 86_400.0
_MAX_CACHE_ENTRIES: Final = 4_096
# How long a process waits after a failed token request before it sends another.
_RETRY_DELAY_SECONDS: Final = 5.0
_NO_FAILURE: Final = (0.0, AttemptResult())
# After a 401 response, the request is retried with a new token only if this much time remains.
_MIN_RETRY_SECONDS: Final = 1.0


@dataclass(frozen=True, slots=True)
class Client:
    """OAuth client credentials. Endpoints with identical credentials share a token."""

    token_url: str
    client_id: str
    client_secret: str = field(repr=False)
    scope: str = ""
    audience: str = ""


@dataclass(slots=True)
class Token:
    """An access token with the `monotonic()` times of its renewal and its expiry."""

    value: str = field(repr=False)
    renew_at: float
    expires_at: float


_tokens: dict[Client, Token] = {}
# The retry time and result of failed token requests. The delay avoids flooding a third-party host.
_failures: dict[Client, tuple[float, AttemptResult]] = {}


def send_with_token(request: Request, client: Client) -> Steps[AttemptResult]:
    """Send a request with an access token. If a cached token is rejected, renew it and retry once.

    If the last response is 401, the delivery is retried later under any policy, because issuing a newer
    token may have revoked this one.
    """
    deadline, cached = monotonic() + request.total_timeout, _tokens.get(client)
    token = yield from _get_token(request, client, deadline)
    if isinstance(token, AttemptResult):
        return token
    result: AttemptResult = yield _add_token(request, token, deadline)
    latest = _tokens.get(client)
    is_stale = latest is None or latest.value != token or latest is cached
    if result.http_status == 401 and is_stale and deadline - monotonic() > _MIN_RETRY_SECONDS:
        if latest is not None and latest.value == token:
            del _tokens[client]
        token = yield from _get_token(request, client, deadline)
        if isinstance(token, AttemptResult):
            return token
        result = yield _add_token(request, token, deadline)
    if result.http_status == 401:
        return replace(result, error="token_unavailable", detail="token_refused")
    return result


def _get_token(request: Request, client: Client, deadline: float) -> Steps[str | AttemptResult]:
    """Return a token, or a failed result if none is available.

    Shortly before the token expires, one request renews it while the others keep using it.
    """
    cached, now = _tokens.get(client), monotonic()
    if cached is not None and now < cached.renew_at:
        return cached.value
    is_valid = cached is not None and now < cached.expires_at
    retry_at, failure = _failures.get(client, _NO_FAILURE)
    if now < retry_at and not is_valid:
        return failure
    if cached is not None:
        cached.renew_at = cached.expires_at
    result = yield _build_token_request(request, client, (deadline - now) / 2)
    outcome = _parse_token(result)
    if isinstance(outcome, Token):
        _add_to_cache(_tokens, client, outcome)
        return outcome.value
    _add_to_cache(_failures, client, (monotonic() + _RETRY_DELAY_SECONDS, outcome))
    return cached.value if cached is not None and is_valid else outcome


def _add_to_cache(cache: dict[Client, T], client: Client, outcome: T) -> None:
    cache.pop(client, None)
    while len(cache) >= _MAX_CACHE_ENTRIES:
        cache.pop(next(iter(cache)), None)
    cache[client] = outcome


def _add_token(request: Request, token: str, deadline: float) -> Request:
    """Return a copy of the request with the token, which replaces any custom Authorization header."""
    others = ((name, value) for name, value in request.headers if name.lower() != "authorization")
    return replace(
        request,
        headers=(*others, ("Authorization", f"Bearer {token}")),
        secrets=(*request.secrets, token),
        total_timeout=max(0.001, deadline - monotonic()),
    )


def _build_token_request(request: Request, client: Client, seconds: float) -> Request:
    """Return the request for a token."""
    credentials = (
        f"{quote_plus(client.client_id)}:{quote_plus(client.client_secret)}"  # RFC 6749, section 2.3.1
    )
    optional = {"scope": client.scope, "audience": client.audience}
    form = {"grant_type": "client_credentials", **{name: value for name, value in optional.items() if value}}
    return Request(
        url=client.token_url,
        headers=(
            ("Content-Type", "application/x-www-form-urlencoded"),
            ("Accept", "application/json"),
            ("User-Agent", USER_AGENT),
            ("Authorization", f"Basic {b64encode(credentials.encode()).decode()}"),
        ),
        body=urlencode(form).encode(),
        connect_timeout=request.connect_timeout,
        total_timeout=max(0.001, seconds),
        reply_bytes=32_768,
        owner=request.owner,
    )


def _parse_token(result: AttemptResult) -> Token | AttemptResult:
    """Return the token from a response, or a failed result if the response has no valid token."""
    data = _parse_json_object(result)
    value, token_type, seconds = (
        data.get("access_token"),
        data.get("token_type"),
        data.get("expires_in", _DEFAULT_LIFETIME_SECONDS),
    )
    is_bearer = isinstance(token_type, str) and token_type.lower() == "bearer"
    if result.ok and is_bearer and isinstance(value, str) and _TOKEN.fullmatch(value):
        is_number = isinstance(seconds, int | float) and not isinstance(seconds, bool) and seconds > 0
        lifetime, now = (
            min(seconds if is_number else _DEFAULT_LIFETIME_SECONDS, _MAX_LIFETIME_SECONDS),
            monotonic(),
        )
        # Renew the token after 80% of its lifetime, and stop using it shortly before it expires.
        return Token(value, now + lifetime * 0.8, now + lifetime * 0.95)
    failure = data.get("error")
    if isinstance(failure, str) and failure in _OAUTH_ERRORS:
        detail = failure
    elif result.ok:
        detail = "no_token"
    else:
        detail = result.error if result.http_status is None else f"status_{result.http_status}"
    return AttemptResult(error="token_unavailable", detail=detail, duration_ms=result.duration_ms)


def _parse_json_object(result: AttemptResult) -> dict[str, Any]:
    """Return the response body as a JSON object, or an empty dict if it is not one."""
    try:
        data = loads(result.body) if result.body_complete else {}
    except PayloadError:
        return {}
    return data if isinstance(data, dict) else {}
