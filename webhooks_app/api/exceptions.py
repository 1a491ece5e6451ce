"""Convert exceptions to `application/problem+json` responses (RFC 9457)."""

import logging
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from functools import singledispatch
from typing import Any, Final

from django.core.exceptions import BadRequest, RequestDataTooBig, SuspiciousOperation
from django.core.exceptions import PermissionDenied as DjangoPermissionDenied
from django.core.signals import got_request_exception
from django.db import InterfaceError, InternalError, OperationalError
from django.http import Http404, HttpRequest, UnreadablePostError
from django.http.multipartparser import MultiPartParserError
from django.urls import NoReverseMatch
from rest_framework import exceptions as drf
from rest_framework.response import Response
from rest_framework.settings import api_settings
from rest_framework.views import set_rollback

from .. import conf, exceptions
from ..conf.routing import reverse_url
from ..core.text.untrusted import escape_unprintable, sanitize_name
from ..db.transactions import close_if_broken, is_transient_error
from .errors import ERROR_CATALOG

logger = logging.getLogger("webhooks_app.api")

MEDIA_TYPE: Final = "application/problem+json"
MAX_ERRORS: Final = 100
MAX_LOGGED_LENGTH: Final = 200


@dataclass(frozen=True, slots=True)
class Problem:
    """The content of an error response. An empty `detail` or `fix` is filled in from the catalog."""

    code: str
    detail: str = ""
    fix: str = ""
    errors: Sequence[tuple[str, str]] = ()
    details: Mapping[str, Any] = field(default_factory=dict)
    headers: Mapping[str, str] = field(default_factory=dict)


class ApiError(drf.APIException):
    """An error identified by its code in the catalog. It accepts the same arguments as `Problem`."""

    def __init__(self, code: str, detail: str = "", **options: Any) -> None:
        super().__init__(detail, code)
        self.problem = Problem(code, detail, **options)


def exception_handler(error: Exception, context: Mapping[str, Any]) -> Response:
    """Log an exception with the request's ID, and return its error response.

    For a server error, also send Django's `got_request_exception` signal.
    """
    set_rollback()
    request: HttpRequest = context["request"]._request
    request_id = getattr(request, "request_id", "")
    problem = convert_to_problem(error)
    error_kind = ERROR_CATALOG[problem.code]
    if error_kind.status >= 500:
        reason = (
            f": {escape_unprintable(str(error))}" if isinstance(error, exceptions.ConfigurationError) else ""
        )
        logger.error(
            "Request %s failed%s", request_id, reason, exc_info=error, extra={"request_id": request_id}
        )
        got_request_exception.send(sender=None, request=request)
    else:
        # The detail and the query string are omitted, because they can quote the caller's values.
        logger.info(
            "Request %s was rejected with %s %s: %s",
            request_id,
            error_kind.status,
            problem.code,
            escape_unprintable(f"{request.method} {request.path}"[:MAX_LOGGED_LENGTH]),
            extra={"request_id": request_id},
        )
    try:
        docs_url = f"{reverse_url('webhooks_app:docs', request=request)}#{problem.code}"
    except NoReverseMatch:
        docs_url = "about:blank"
    body = {
        "type": docs_url,
        "title": error_kind.title,
        "status": error_kind.status,
        "detail": problem.detail or f"{error_kind.title}.",
        "code": problem.code,
        "retryable": error_kind.retryable,
        "fix": problem.fix or error_kind.fix,
        "request_id": request_id,
        "errors": [{"path": path, "message": message} for path, message in problem.errors[:MAX_ERRORS]],
        "details": dict(problem.details),
    }
    return Response(body, status=error_kind.status, headers=problem.headers, content_type=MEDIA_TYPE)


@singledispatch
def convert_to_problem(error: Exception) -> Problem:
    """Convert an exception to a Problem. Unknown exceptions become a 500 that reveals no details."""
    return Problem("internal_error")


@convert_to_problem.register
def _convert_api_error(error: ApiError) -> Problem:
    return error.problem


@convert_to_problem.register
def _convert_action_error(error: exceptions.ActionError) -> Problem:
    code = error.code
    details: dict[str, Any] = {}
    headers: dict[str, str] = {}
    if code not in ERROR_CATALOG:
        code = next(
            (code for error_class, code in _FALLBACK_CODES if isinstance(error, error_class)),
            "invalid_request",
        )
    if isinstance(error, exceptions.PermissionDenied):
        details = {"required": error.required}
    if isinstance(error, exceptions.TooManyRequests):
        details = {"bucket": error.limit}
    if isinstance(error, exceptions.TooManyRequests | exceptions.QuotaExceeded):
        headers = {"Retry-After": str(error.retry_after)}
    return Problem(code, error.message, error.fix, details=details, headers=headers)


@convert_to_problem.register(exceptions.InvalidRequest)
@convert_to_problem.register(exceptions.InvalidEvent)
def _convert_invalid_values(error: Any) -> Problem:
    errors = error.errors if hasattr(error, "errors") else [(error.path, error.message)]
    return _build_validation_problem(errors, code=error.code, fix=getattr(error, "fix", ""))


@convert_to_problem.register(drf.ValidationError)
@convert_to_problem.register(drf.ParseError)
def _convert_validation_error(error: Any) -> Problem:
    return _build_validation_problem(list(flatten_errors(error.detail)))


@convert_to_problem.register(drf.NotAuthenticated)
@convert_to_problem.register(drf.AuthenticationFailed)
def _convert_authentication_error(error: Any) -> Problem:
    headers = {"WWW-Authenticate": getattr(error, "auth_header", "Bearer")}
    return Problem("unauthenticated", f"{error.detail}", headers=headers)


@convert_to_problem.register
def _convert_database_error(error: InternalError) -> Problem:
    """Return a 503 if a failover left the connection read-only, and a 500 for any other InternalError.

    The read-only connection is closed, so that the next request connects to the new primary.
    """
    alias = conf.current().DATABASE
    is_transient = is_transient_error(alias, error)
    close_if_broken(alias, error)
    return _UNAVAILABLE if is_transient else Problem("internal_error")


def _build_validation_problem(
    errors: Sequence[tuple[str, str]], *, code: str = "invalid_request", fix: str = ""
) -> Problem:
    errors = [(path.lstrip("/"), message) for path, message in errors]
    path, message = errors[0]
    code = code if code in ERROR_CATALOG else "invalid_request"
    return Problem(code, f"{path}: {message}" if path else message, fix, errors)


_UNAVAILABLE: Final = Problem("unavailable", headers={"Retry-After": "5"})
# Fallbacks by exception class, for actions that raise a code that is not in the catalog.
_FALLBACK_CODES: Final = (
    (exceptions.NotFound, "not_found"),
    (exceptions.Conflict, "conflict"),
    (exceptions.LimitReached, "webhook_limit_reached"),
    (exceptions.PermissionDenied, "permission_denied"),
)
_PROBLEMS_BY_EXCEPTION: Final[Mapping[type[Exception], Problem]] = {
    exceptions.ConfigurationError: Problem("misconfigured"),
    drf.MethodNotAllowed: Problem("method_not_allowed"),
    drf.UnsupportedMediaType: Problem("unsupported_media_type"),
    drf.PermissionDenied: Problem("permission_denied"),
    DjangoPermissionDenied: Problem("permission_denied"),
    drf.NotFound: Problem("not_found"),
    Http404: Problem("not_found"),
    OperationalError: _UNAVAILABLE,
    InterfaceError: _UNAVAILABLE,
    UnreadablePostError: _build_validation_problem(
        [("", "The connection ended before the whole body was received.")]
    ),
    RequestDataTooBig: Problem("payload_too_large", "The body exceeds this site's limit."),
    SuspiciousOperation: Problem("invalid_request", "The request cannot be read."),
    BadRequest: Problem("invalid_request", "The request cannot be read."),
    MultiPartParserError: Problem("invalid_request", "The request cannot be read."),
}
# The default argument binds each lambda to the problem of its own iteration.
for _error_class, _problem in _PROBLEMS_BY_EXCEPTION.items():
    convert_to_problem.register(_error_class, lambda _, problem=_problem: problem)


def flatten_errors(detail: Any, path: tuple[str, ...] = ()) -> Iterator[tuple[str, str]]:
    """Yield a path and message for each error in a serializer's nested errors."""
    if isinstance(detail, Mapping):
        for name, nested in detail.items():
            segment = () if name == api_settings.NON_FIELD_ERRORS_KEY else (sanitize_name(name),)
            yield from flatten_errors(nested, path + segment)
    elif isinstance(detail, list):
        for index, nested in enumerate(detail):
            segment = () if isinstance(nested, str) else (str(index),)
            yield from flatten_errors(nested, path + segment)
    else:
        yield "/".join(path), str(detail)
