"""The `requests` transport, which sends each request over a guarded connection.

`connections.GuardedConnection` resolves the host name, and connects only to validated addresses. It also
enforces the attempt's time and byte limits, which a `Budget` holds.
"""

from functools import lru_cache
from typing import Any

import urllib3

from ..core.addresses.ssrf import Target
from ..core.retries.interruptions import discount_interruption
from ..core.retries.retry import get_status_error
from ..core.states import AttemptResult
from ..core.text.untrusted import get_secret_fragments
from ..exceptions import OutOfResources
from ..runtime.process import PerProcess
from ..scrubbing import unrecorded
from . import guard
from .connections import GuardedAdapter
from .prepared import GuardedRequest, prepare_request
from .request import NetOptions, Request
from .responses import (
    Failure,
    classify_network_error,
    describe_body_error,
    raise_local_fault,
    read_body,
    sanitize_headers,
)
from .sockets import BODY, WAIT, Budget, current_budget

_URL_CACHE_SIZE = 4_096
_LIMIT_DETAILS = frozenset({"too_large", "too_many_headers", "line_too_long"})


class HttpTransport:
    """A thread-safe transport based on `requests`. It opens new connections after a fork."""

    def __init__(self, options: NetOptions) -> None:
        self._options = options
        self._get_target = lru_cache(maxsize=_URL_CACHE_SIZE)(self._validate_url)
        self._adapter = PerProcess(lambda: GuardedAdapter(options))
        self._adapter.get()  # Report invalid options now instead of as a failed attempt.

    def post(self, request: Request) -> AttemptResult:
        """Send one request. Network errors are returned in the result.

        Redirects are not followed. If a reused connection fails before the first byte of the response, the
        request is retried once on a new connection as part of the same attempt.

        Raises OutOfResources if a local problem prevents the request from being sent.
        """
        budget = Budget(request, self._options)
        token = current_budget.set(budget)
        try:
            with unrecorded():
                result = self._make_attempt(request, budget)
        except Exception as error:
            try:
                raise_local_fault(error, budget)
            except OutOfResources:
                self.close()  # Closing the idle connections may free the missing resource.
                raise
            result = _build_broken_result(classify_network_error(error, budget), budget)
        finally:
            current_budget.reset(token)
        return discount_interruption(
            result,
            budget.interrupted_seconds(),
            was_delayed=budget.was_delayed or budget.phase not in (WAIT, BODY),
            timeout=request.total_timeout,
        )

    def close(self) -> None:
        """Close the idle connections. The transport stays usable."""
        self._adapter.get().close()

    def _validate_url(self, url: str) -> Target:
        return guard.validate_url(url, self._options)

    def _make_attempt(self, request: Request, budget: Budget) -> AttemptResult:
        target = self._get_target(request.url)
        prepared = prepare_request(request, target)
        # The headers are copied because monitoring tools add their own headers to the prepared request.
        budget.path, budget.headers = target.path, dict(prepared.headers)
        response = self._send_with_retry(prepared, budget)
        secrets = get_secret_fragments(request.secrets)
        headers = sanitize_headers(response.headers.items(), secrets)
        body = read_body(response, budget, request.reply_bytes, secrets, headers=headers)
        return AttemptResult(
            error=get_status_error(response.status),
            http_status=response.status,
            detail=body.error_detail,
            duration_ms=budget.duration_ms(),
            target_ip=budget.peer,
            headers=headers,
            body=body.data,
            body_complete=body.complete,
            withheld_body=body.withheld,
        )

    def _send_with_retry(self, prepared: GuardedRequest, budget: Budget) -> Any:
        adapter = self._adapter.get()
        try:
            return _send(adapter, prepared, budget)
        except Exception as error:
            if not self._was_connection_stale(error, budget):
                raise
        budget.reset_for_retry()
        return _send(adapter, prepared, budget)

    def _was_connection_stale(self, error: Exception, budget: Budget) -> bool:
        """Return whether a reused connection was closed before any part of the response arrived."""
        return (
            budget.reused
            and not budget.has_response
            and classify_network_error(error, budget).error == "reset"
        )


def _build_broken_result(failure: Failure, budget: Budget) -> AttemptResult:
    """Return the result of an attempt that got no complete headers.

    A final status determines the outcome, unless the headers exceed a limit.
    """
    if not budget.status or failure.detail in _LIMIT_DETAILS:
        return AttemptResult(
            error=failure.error,
            detail=failure.detail,
            duration_ms=budget.duration_ms(),
            target_ip=budget.peer,
        )
    return AttemptResult(
        error=get_status_error(budget.status),
        http_status=budget.status,
        detail=describe_body_error(failure),
        duration_ms=budget.duration_ms(),
        target_ip=budget.peer,
        body_complete=False,
    )


@lru_cache(maxsize=64)
def _build_timeout(seconds: float) -> urllib3.Timeout:
    """Return urllib3's timeout, which is only a fallback because the socket enforces the deadline."""
    return urllib3.Timeout(connect=seconds, read=seconds)


def _send(adapter: GuardedAdapter, prepared: GuardedRequest, budget: Budget) -> Any:
    timeout: Any = _build_timeout(budget.total_timeout)
    return adapter.send(prepared, stream=True, timeout=timeout).raw
