"""The exception handler: only here exceptions become responses, all of them problem+json (RFC 9457)."""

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
from ..core.untrusted import printable, shown
from ..db.transactions import is_passing
from ..routing import reverse_url
from .errors import CATALOGUE

logger = logging.getLogger("webhooks_app.api")

MEDIA_TYPE: Final = "application/problem+json"
MAX_ERRORS: Final = 100


@dataclass(frozen=True, slots=True)
class Problem:
    """What a response says; whatever is left out comes from the catalogue."""

    code: str
    detail: str = ""
    fix: str = ""
    errors: Sequence[tuple[str, str]] = ()
    details: Mapping[str, Any] = field(default_factory=dict)
    headers: Mapping[str, str] = field(default_factory=dict)


class ApiError(drf.APIException):
    """An error of the API's own, by its code in the catalogue. Takes what a Problem takes."""

    def __init__(self, code: str, detail: str = "", **more: Any) -> None:
        super().__init__(detail, code)
        self.problem = Problem(code, detail, **more)


def exception_handler(error: Exception, context: Mapping[str, Any]) -> Response:
    """Return the response to a request that raised `error`; server errors are logged and signalled."""
    set_rollback()
    request: HttpRequest = context["request"]._request
    request_id = getattr(request, "request_id", "")
    problem = problem_of(error)
    kind = CATALOGUE[problem.code]
    if kind.status >= 500:
        why = f": {printable(str(error))}" if isinstance(error, exceptions.ConfigurationError) else ""
        logger.error("request %s failed%s", request_id, why, exc_info=error, extra={"request_id": request_id})
        got_request_exception.send(sender=None, request=request)
    try:
        explained = f"{reverse_url('webhooks_app:docs', request=request)}#{problem.code}"
    except NoReverseMatch:
        explained = "about:blank"
    body = {
        "type": explained,
        "title": kind.title,
        "status": kind.status,
        "detail": problem.detail or f"{kind.title}.",
        "code": problem.code,
        "retryable": kind.retryable,
        "fix": problem.fix or kind.fix,
        "request_id": request_id,
        "errors": [{"path": path, "message": message} for path, message in problem.errors[:MAX_ERRORS]],
        "details": dict(problem.details),
    }
    return Response(body, status=kind.status, headers=problem.headers, content_type=MEDIA_TYPE)


@singledispatch
def problem_of(error: Exception) -> Problem:
    """Return what to tell the caller about `error`; an unknown one is a server error and says nothing."""
    return Problem("internal_error")


@problem_of.register
def _api(error: ApiError) -> Problem:
    return error.problem


@problem_of.register
def _action(error: exceptions.ActionError) -> Problem:
    code = error.code
    details: dict[str, Any] = {}
    headers: dict[str, str] = {}
    if code not in CATALOGUE:
        code = next((code for kind, code in _FAMILIES if isinstance(error, kind)), "invalid_request")
    if isinstance(error, exceptions.PermissionDenied):
        details = {"required": error.required}
    if isinstance(error, exceptions.TooManyRequests):
        details = {"bucket": error.limit}
    if isinstance(error, exceptions.TooManyRequests | exceptions.QuotaExceeded):
        headers = {"Retry-After": str(error.retry_after)}
    return Problem(code, error.message, error.fix, details=details, headers=headers)


@problem_of.register(exceptions.InvalidRequest)
@problem_of.register(exceptions.InvalidEvent)
def _values(error: Any) -> Problem:
    errors = error.errors if hasattr(error, "errors") else [(error.path, error.message)]
    return _invalid(errors, code=error.code, fix=getattr(error, "fix", ""))


@problem_of.register(drf.ValidationError)
@problem_of.register(drf.ParseError)
def _validation(error: Any) -> Problem:
    return _invalid(list(faults_of(error.detail)))


@problem_of.register(drf.NotAuthenticated)
@problem_of.register(drf.AuthenticationFailed)
def _unauthenticated(error: Any) -> Problem:
    headers = {"WWW-Authenticate": getattr(error, "auth_header", "Bearer")}
    return Problem("unauthenticated", f"{error.detail}", headers=headers)


@problem_of.register
def _database(error: InternalError) -> Problem:
    """A session that a failover left read-only ends with this one; any other is a fault of ours."""
    return _UNAVAILABLE if is_passing(conf.current().DATABASE, error) else Problem("internal_error")


def _invalid(errors: Sequence[tuple[str, str]], *, code: str = "invalid_request", fix: str = "") -> Problem:
    errors = [(path.lstrip("/"), message) for path, message in errors]
    path, message = errors[0]
    code = code if code in CATALOGUE else "invalid_request"
    return Problem(code, f"{path}: {message}" if path else message, fix, errors)


_UNAVAILABLE: Final = Problem("unavailable", headers={"Retry-After": "5"})
# For a code of an action that the catalogue does not have.
_FAMILIES: Final = (
    (exceptions.NotFound, "not_found"),
    (exceptions.Conflict, "conflict"),
    (exceptions.LimitReached, "webhook_limit_reached"),
    (exceptions.PermissionDenied, "permission_denied"),
)
_FIXED: Final[Mapping[type[Exception], Problem]] = {
    exceptions.ConfigurationError: Problem("misconfigured"),
    drf.MethodNotAllowed: Problem("method_not_allowed"),
    drf.UnsupportedMediaType: Problem("unsupported_media_type"),
    drf.PermissionDenied: Problem("permission_denied"),
    DjangoPermissionDenied: Problem("permission_denied"),
    drf.NotFound: Problem("not_found"),
    Http404: Problem("not_found"),
    OperationalError: _UNAVAILABLE,
    InterfaceError: _UNAVAILABLE,
    UnreadablePostError: _invalid([("", "The body ended early.")]),
    RequestDataTooBig: Problem("payload_too_large", "The body exceeds this site's limit."),
    SuspiciousOperation: Problem("invalid_request", "The request cannot be read."),
    BadRequest: Problem("invalid_request", "The request cannot be read."),
    MultiPartParserError: Problem("invalid_request", "The request cannot be read."),
}
for _kind, _problem in _FIXED.items():
    problem_of.register(_kind, lambda _, problem=_problem: problem)


def faults_of(detail: Any, path: tuple[str, ...] = ()) -> Iterator[tuple[str, str]]:
    """Yield path and message of every leaf of a serializer's errors."""
    if isinstance(detail, Mapping):
        for name, below in detail.items():
            step = () if name == api_settings.NON_FIELD_ERRORS_KEY else (shown(name),)
            yield from faults_of(below, path + step)
    elif isinstance(detail, list):
        for index, below in enumerate(detail):
            step = () if isinstance(below, str) else (str(index),)
            yield from faults_of(below, path + step)
    else:
        yield "/".join(path), str(detail)
