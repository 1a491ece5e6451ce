"""Base views that handle authentication, validation and responses.

These views do not depend on the project's DRF settings.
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

from ...actions.access.actor import Actor, require, require_django_permissions
from ...actions.access.quotas import RequestSlots
from ...runtime.ids import new_id
from .. import idempotency
from ..authentication import KeyAuthentication, ResolverAuthentication, StaffAuthentication
from ..exceptions import ApiError, exception_handler
from ..pagination import KeysetPagination
from ..parsers import StrictJSONParser, check_body
from ..renderers import AlwaysJson, ApiRenderer
from ..schema import Operation, Schema
from ..serializers.fields import Nothing, StrictSerializer
from ..throttling import CallerThrottle, get_request_weight

MAX_REQUEST_BYTES = 256 * 1024
# A process handles only a few bodies above this size at a time, because parsed JSON uses up to 26 times the
# memory of its text, and parsing blocks other threads.
LARGE_BODY_BYTES = 320 * 1024
MAX_CONCURRENT_LARGE_BODIES = 2
_large_body_slots = RequestSlots("Too many large bodies are being read; smaller ones are accepted")


class BaseView(APIView):
    """A view that adds a Request-Id to every response and returns errors as problem details."""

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
        """Return the view, exempt from ATOMIC_REQUESTS.

        The functions in `webhooks_app.actions`, which the views call, use their own short transactions. Local
        variables are hidden from error reports, because they can contain secret headers.
        """
        view = sensitive_variables()(super().as_view(*args, **initkwargs))
        view.login_required = False  # The API authenticates its own callers.
        view._non_atomic_requests = set(connections)
        return view  # type: ignore[no-any-return]

    def dispatch(self, request: HttpRequest, *args: Any, **kwargs: Any) -> HttpResponseBase:
        """Handle the request in English. API messages are for developers and must not vary by locale."""
        request.request_id = new_id("req")  # type: ignore[attr-defined]
        # The project's own texts, such as the descriptions of event types, use the reader's language.
        self.language = translation.get_language()
        with translation.override("en"):
            response: HttpResponseBase = super().dispatch(request, *args, **kwargs)
        return response

    @property
    def default_response_headers(self) -> dict[str, str]:
        """Add the request ID and disable caching."""
        request_id = self.request._request.request_id
        return {**super().default_response_headers, "Request-Id": request_id, "Cache-Control": "no-store"}

    def get_exception_handler(self) -> Any:
        """Return this app's handler instead of the project's EXCEPTION_HANDLER."""
        return exception_handler


class ApiViewSet(BaseView, GenericViewSet):
    """A viewset that enforces the `Operation` declared on each action."""

    authentication_classes = (ResolverAuthentication, KeyAuthentication, StaffAuthentication)
    throttle_classes = (CallerThrottle,)
    pagination_class = KeysetPagination
    filter_backends = ()
    lookup_field = "id"
    format_kwarg = None
    schema = Schema()
    _claim: idempotency.HeldKey | None = None

    def dispatch(self, request: HttpRequest, *args: Any, **kwargs: Any) -> HttpResponseBase:
        """Handle the request, then release the resources that it acquired."""
        with ExitStack() as self._exit_stack:
            try:
                return super().dispatch(request, *args, **kwargs)
            finally:
                # Free the parsed body now. DRF's request has a reference cycle, which would keep the body in
                # memory until garbage collection.
                self.request._data = self.request._full_data = None

    def initial(self, request: Request, *args: Any, **kwargs: Any) -> None:
        """Authenticate, throttle and authorize the request before reading its body.

        The order differs from DRF's, so that unauthenticated callers get a 401 instead of a 405, and
        forbidden requests count toward the rate limit.
        """
        self.perform_authentication(request)
        if request.auth is None:
            raise drf.NotAuthenticated
        if request.method not in self.allowed_methods:
            raise drf.MethodNotAllowed(request.method)
        self.check_throttles(request)
        self.check_permissions(request)
        if self.operation.request:
            self._check_body(request)
        self.query = self._validate_query()
        idempotency_key = (
            idempotency.get_idempotency_key(request._request) if request.method == "POST" else None
        )
        if idempotency_key is not None and self.operation.stores_response and not self.operation.is_read_only:
            self._claim = idempotency.claim(
                idempotency_key,
                request._request,
                self.actor,
                operation=self.operation,
                payload=self.get_parsed_body(),
            )
            self._exit_stack.enter_context(self._claim.track_writes())

    def check_permissions(self, request: Request) -> None:
        """Raise PermissionDenied unless the caller has the operation's permission.

        A staff session needs the operation's `staff_permissions` instead, which are Django model permissions.
        """
        if isinstance(request.successful_authenticator, StaffAuthentication):
            require_django_permissions(request.auth, self.operation.staff_permissions)
        else:
            require(request.auth, self.operation.permission)

    def handle_exception(self, exc: Exception) -> HttpResponseBase:
        """Return the error response, or the stored response of a request that was already processed."""
        if isinstance(exc, idempotency.AlreadyProcessed):
            return exc.response
        response: HttpResponseBase = super().handle_exception(exc)
        return response

    def finalize_response(self, request: Request, response: Response, *args: Any, **kwargs: Any) -> Response:
        """Store the response if the request holds an idempotency key."""
        response = super().finalize_response(request, response, *args, **kwargs)
        if self._claim is not None:
            self._claim.finish(response)
        return response

    @property
    def actor(self) -> Actor:
        """The caller, with its scope and permissions."""
        actor: Actor = self.request.auth
        return actor

    @property
    def operation(self) -> Operation:
        """The `Operation` of the current action."""
        operation: Operation = getattr(self, self.action).operation
        return operation

    @property
    def filters(self) -> dict[str, Any]:
        """The validated query parameters, keyed by ORM lookup, without `limit` and `cursor`."""
        return {name: value for name, value in self.query.items() if name not in ("limit", "cursor")}

    def get_body_limit(self) -> int:
        """Return the largest body accepted, in bytes."""
        return MAX_REQUEST_BYTES

    def get_media_types(self) -> frozenset[str]:
        """Return the accepted media types of the request body."""
        return frozenset({StrictJSONParser.media_type, *self.operation.media_types})

    def get_parsed_body(self) -> Any:
        """Return the parsed body, without validating it."""
        return self.request.data

    def reserve_parsing_capacity(self, body_bytes: int) -> None:
        """Reserve capacity to parse a large body. Raise TooManyRequests if none is available."""
        if body_bytes > LARGE_BODY_BYTES:
            self._exit_stack.enter_context(_large_body_slots.take(self.actor, MAX_CONCURRENT_LARGE_BODIES))

    def validated_data(self) -> dict[str, Any]:
        """Return the validated body. Raise ValidationError with all invalid fields."""
        data = self.get_parsed_body()
        if not isinstance(data, dict):
            raise drf.ValidationError("Must be a JSON object.")
        return self._validate_data(self.operation.request or Nothing, data)

    def validate_empty_body(self) -> None:
        """Raise ValidationError if the body has any fields. Call this in a POST that takes no input."""
        self.validated_data()

    def respond(self, value: Any = None, **context: Any) -> Response:
        """Return a successful response, rendering `value` with the operation's serializer."""
        if self.operation.response is None:
            return Response(status=self.operation.status)
        data = self.operation.response(value, context={"actor": self.actor, **context}).data
        return Response(data, status=self.operation.status)

    def respond_with_page(self, rows: Sequence[Any], **context: Any) -> Response:
        """Return a page of rows with the paginator's next cursor."""
        context["actor"] = self.actor
        serializer = self.operation.response(rows, many=True, context=context)  # type: ignore[misc]
        return self.get_paginated_response(serializer.data)

    def _check_body(self, request: Request) -> None:
        counted_weight = get_request_weight(request, self)
        check_body(request, self.get_body_limit(), self.get_media_types())
        # The length of a chunked body is known only after it has been read.
        if extra_weight := get_request_weight(request, self) - counted_weight:
            CallerThrottle().count(request, self, extra_weight)

    def _validate_query(self) -> dict[str, Any]:
        data = self.request.query_params
        repeated = {name: ["Must be given once."] for name in data if len(data.getlist(name)) > 1}
        if repeated:
            raise drf.ValidationError(repeated)
        return self._validate_data(self.operation.query or Nothing, data.dict())

    def _validate_data(
        self, serializer_class: type[StrictSerializer], data: Mapping[str, Any]
    ) -> dict[str, Any]:
        serializer = serializer_class(data=data, partial=self.request.method == "PATCH")
        try:
            serializer.is_valid(raise_exception=True)
            values: dict[str, Any] = serializer.validated_data
            return values
        finally:
            # Break the reference cycle between the serializer and its fields to free the data now.
            serializer.__dict__.clear()


class RouteNotFound(BaseView):
    """The fallback view for unknown paths under /v1/."""

    def initial(self, request: Request, *args: Any, **kwargs: Any) -> None:
        """Raise `route_not_found` for every method and caller."""
        super().initial(request, *args, **kwargs)
        raise ApiError("route_not_found")
