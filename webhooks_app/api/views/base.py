"""The viewset that all others are: who may call, what is read, what is returned.

The host's settings of DRF play no part in it.
"""

from collections.abc import Callable, Mapping, Sequence
from contextlib import ExitStack
from typing import Any, ClassVar

from django.db import connections
from django.http import HttpRequest, HttpResponseBase
from django.utils import translation
from django.views.decorators.debug import sensitive_variables
from rest_framework import exceptions as drf
from rest_framework.request import Request
from rest_framework.response import Response
from rest_framework.views import APIView
from rest_framework.viewsets import GenericViewSet

from ...actions.access.actor import Actor, require, require_django
from ...actions.access.quotas import Places
from ...ids import new_id
from .. import idempotency
from ..authentication import KeyAuthentication, ResolverAuthentication, StaffAuthentication
from ..exceptions import ApiError, exception_handler
from ..pagination import KeysetPagination
from ..parsers import StrictJSONParser, check_body
from ..renderers import AlwaysJson, ApiRenderer
from ..schema import Operation, Schema
from ..serializers.fields import Nothing, Strict
from ..throttling import CallerThrottle

BODY_LIMIT = 256 * 1024
# Parsed JSON takes up to 26 times the memory of its text, and its thread lets no other work meanwhile.
LARGE_BODY = 320 * 1024
MAX_LARGE_BODIES = 2
_large_bodies = Places("Too many large bodies are being read; smaller ones are accepted")


class BaseView(APIView):
    """A view whose every response has a Request-Id and whose every failure is a problem."""

    authentication_classes: ClassVar[Any] = ()
    permission_classes: ClassVar[Any] = ()
    throttle_classes: ClassVar[Any] = ()
    parser_classes = (StrictJSONParser,)
    renderer_classes = (ApiRenderer,)
    content_negotiation_class = AlwaysJson
    metadata_class = None
    versioning_class = None
    schema: Any = None
    http_method_names: ClassVar[list[str]] = ["get", "head", "post", "patch", "delete"]

    @classmethod
    def as_view(cls, *args: Any, **initkwargs: Any) -> Callable[..., HttpResponseBase]:
        """Return the view, kept out of ATOMIC_REQUESTS: actions hold their own, short transactions.

        Error reports leave out its variables, which may be secret headers.
        """
        view = sensitive_variables()(super().as_view(*args, **initkwargs))
        view.login_required = False  # The API authenticates its own callers.
        view._non_atomic_requests = set(connections)
        return view  # type: ignore[no-any-return]

    def dispatch(self, request: HttpRequest, *args: Any, **kwargs: Any) -> HttpResponseBase:
        """Respond in English: messages are for programs' authors and must not change with the visitor."""
        request.request_id = new_id("req")  # type: ignore[attr-defined]
        with translation.override("en"):
            response: HttpResponseBase = super().dispatch(request, *args, **kwargs)
        return response

    @property
    def default_response_headers(self) -> dict[str, str]:
        """Name the request in its response, and let nobody keep it."""
        request_id = self.request._request.request_id
        return {**super().default_response_headers, "Request-Id": request_id, "Cache-Control": "no-store"}

    def get_exception_handler(self) -> Any:
        """Return our own, whatever the host has set."""
        return exception_handler


class ApiViewSet(BaseView, GenericViewSet):
    """A viewset whose every action is described by an `Operation`, which it obeys."""

    authentication_classes = (ResolverAuthentication, KeyAuthentication, StaffAuthentication)
    throttle_classes = (CallerThrottle,)
    pagination_class = KeysetPagination
    filter_backends = ()
    lookup_field = "id"
    format_kwarg = None
    schema = Schema()
    _claim: idempotency.Claim | None = None

    def dispatch(self, request: HttpRequest, *args: Any, **kwargs: Any) -> HttpResponseBase:
        """Respond, and let go of what was taken for it."""
        with ExitStack() as self._held:
            try:
                return super().dispatch(request, *args, **kwargs)
            finally:
                # DRF's request refers to itself: its body would stay until Python's collector comes by.
                self.request._data = self.request._full_data = None

    def initial(self, request: Request, *args: Any, **kwargs: Any) -> None:
        """Refuse what the caller may not do before anything is read.

        DRF's order is another: here strangers learn no methods, and requests without permission count too.
        """
        self.perform_authentication(request)
        if request.auth is None:
            raise drf.NotAuthenticated
        if request.method not in self.allowed_methods:
            raise drf.MethodNotAllowed(request.method)
        self.check_throttles(request)
        self.check_permissions(request)
        if self.operation.request:
            check_body(request, self.body_limit(), self.media_types())
        self.query = self._validated_query()
        key = idempotency.key_of(request._request) if request.method == "POST" else None
        if key is not None and not self.operation.only_reads:
            self._claim = idempotency.claim(
                key, request._request, self.actor, operation=self.operation, payload=self.payload()
            )
            self._held.enter_context(self._claim.watching())

    def check_permissions(self, request: Request) -> None:
        """Raise PermissionDenied unless the caller has the operation's permission.

        A staff session needs the Django permissions of the admin instead.
        """
        if isinstance(request.successful_authenticator, StaffAuthentication):
            require_django(request.auth, self.operation.staff)
        else:
            require(request.auth, self.operation.permission)

    def handle_exception(self, exc: Exception) -> HttpResponseBase:
        """Return the response to a failure, or the one that the same request got before."""
        if isinstance(exc, idempotency.Repeated):
            return exc.response
        response: HttpResponseBase = super().handle_exception(exc)
        return response

    def finalize_response(self, request: Request, response: Response, *args: Any, **kwargs: Any) -> Response:
        """Keep the response for those who repeat the request."""
        response = super().finalize_response(request, response, *args, **kwargs)
        if self._claim is not None:
            self._claim.settle(response)
        return response

    @property
    def actor(self) -> Actor:
        """The caller."""
        actor: Actor = self.request.auth
        return actor

    @property
    def operation(self) -> Operation:
        """The description of the action."""
        operation: Operation = getattr(self, self.action).operation
        return operation

    @property
    def filters(self) -> dict[str, Any]:
        """The query parameters but for those of the page, by the names of their columns."""
        return {name: value for name, value in self.query.items() if name not in ("limit", "cursor")}

    def body_limit(self) -> int:
        """Return the largest body accepted, in bytes."""
        return BODY_LIMIT

    def media_types(self) -> frozenset[str]:
        """Return what the body may be."""
        return frozenset({StrictJSONParser.media_type, *self.operation.media_types})

    def payload(self) -> Any:
        """Return the body as parsed, unchecked."""
        return self.request.data

    def admit(self, size: int) -> None:
        """Let a body be parsed and held. Raises TooManyRequests for one large body too many."""
        if size > LARGE_BODY:
            self._held.enter_context(_large_bodies.take(self.actor, MAX_LARGE_BODIES))

    def validated_data(self) -> dict[str, Any]:
        """Return the body's values. Raises ValidationError naming every wrong one."""
        given = self.payload()
        if not isinstance(given, dict):
            raise drf.ValidationError("Must be a JSON object.")
        return self._validated(self.operation.request or Nothing, given)

    def respond(self, value: Any = None, **context: Any) -> Response:
        """Return the success with `value` in the operation's form."""
        if self.operation.response is None:
            return Response(status=self.operation.status)
        data = self.operation.response(value, context=context).data
        return Response(data, status=self.operation.status)

    def respond_with_page(self, rows: Sequence[Any], **context: Any) -> Response:
        """Return the rows that the paginator has found, with its cursor."""
        shown = self.operation.response(rows, many=True, context=context)  # type: ignore[misc]
        return self.get_paginated_response(shown.data)

    def _validated_query(self) -> dict[str, Any]:
        given = self.request.query_params
        repeated = {name: ["Must be given once."] for name in given if len(given.getlist(name)) > 1}
        if repeated:
            raise drf.ValidationError(repeated)
        return self._validated(self.operation.query or Nothing, given.dict())

    def _validated(self, shape: type[Strict], given: Mapping[str, Any]) -> dict[str, Any]:
        serializer = shape(data=given, partial=self.request.method == "PATCH")
        try:
            serializer.is_valid(raise_exception=True)
            values: dict[str, Any] = serializer.validated_data
            return values
        finally:
            # It and its fields refer to each other, so this would stay like the request's body.
            serializer.__dict__.clear()


class RouteNotFound(BaseView):
    """Everything under /v1/ that is no path."""

    def initial(self, request: Request, *args: Any, **kwargs: Any) -> None:
        """Refuse, whatever the method and whoever calls."""
        super().initial(request, *args, **kwargs)
        raise ApiError("route_not_found")
