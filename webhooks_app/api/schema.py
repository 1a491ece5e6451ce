"""Declare API operations and generate the OpenAPI document from them."""

from collections.abc import Callable, Mapping
from contextvars import ContextVar
from dataclasses import KW_ONLY, dataclass, field, replace
from inspect import getdoc
from typing import Any, Final

from django.conf import settings
from django.utils import translation
from drf_spectacular.generators import SchemaGenerator
from drf_spectacular.openapi import AutoSchema
from drf_spectacular.plumbing import ResolvedComponent
from drf_spectacular.settings import spectacular_settings
from drf_spectacular.utils import OpenApiParameter, OpenApiResponse, PolymorphicProxySerializer, extend_schema
from rest_framework import serializers

from .. import __version__
from ..actions.access.actor import (
    EVENTS_WRITE,
    WEBHOOKS_MANAGE,
    WEBHOOKS_READ,
    WEBHOOKS_REPLAY,
    WEBHOOKS_SECRETS,
)
from ..core.text.export_formats import MEDIA_TYPES
from ..event_types.spectacular import isolated_settings
from .errors import ERROR_CATALOG
from .exceptions import MEDIA_TYPE
from .parsers import MEDIA_TYPE as JSON
from .serializers.fields import Nothing, ObjectOrFalse, StrictSerializer

IDEMPOTENCY_KEY_HEADER: Final = "Idempotency-Key"
REPLAYED_HEADER: Final = "Idempotency-Replayed"
MAX_IDEMPOTENCY_KEY_LENGTH: Final = 255
# Printable ASCII without leading or trailing spaces.
IDEMPOTENCY_KEY_PATTERN: Final = "[!-~](?:[ -~]{0,253}[!-~])?"
# Starts the last sentence of an operation's description.
STAFF_NOTE: Final = "Staff sessions require"

# The Django permissions that a staff session needs by default, for each API permission.
_STAFF_PERMISSIONS: Final = {
    EVENTS_WRITE: ("add_event",),
    WEBHOOKS_READ: ("view_endpoint",),
    **dict.fromkeys((WEBHOOKS_REPLAY, WEBHOOKS_SECRETS, WEBHOOKS_MANAGE), ("change_endpoint",)),
}
_HTTP_METHODS_BY_ACTION: Final = {"create": "post", "partial_update": "patch", "destroy": "delete"}
_COMMON_ERRORS: Final = (
    "invalid_request",
    "unauthenticated",
    "permission_denied",
    "rate_limited",
    "internal_error",
    "misconfigured",
    "unavailable",
)
_BODY_ERRORS: Final = ("length_required", "payload_too_large", "unsupported_media_type")
_IDEMPOTENCY_ERRORS: Final = ("invalid_idempotency_key", "idempotency_conflict", "request_in_progress")


@dataclass(frozen=True)
class Operation:
    """A decorator that declares a viewset action's contract.

    `ApiViewSet` enforces the contract, and drf-spectacular documents it. The first line of the action's
    docstring becomes the summary, and the rest becomes the description.

    Attributes:
        id: The OpenAPI operationId.
        permission: The required permission. Defaults to `webhooks:read` for GET and to `webhooks:manage`
            otherwise.
        staff_permissions: The Django model permissions that a staff session needs instead of `permission`.
            All of them are required. They are the permissions that the admin requires for the same task. The
            default is derived from `permission`.
        request: The serializer of the JSON body. A POST without one accepts an empty object.
        media_types: The serializers of other accepted bodies, by media type.
        query: The serializer of a list's query parameters. None if the action is not a list.
        response: The serializer of a successful response, or of each list item. None for no content.
        alternate_response: The serializer of a second possible successful response.
        is_export: Whether a successful response is a CSV or JSON Lines file.
        status: The HTTP status of a successful response.
        may_create: Whether the status is 201 instead if the action has created its object.
        errors: Error codes in addition to those that every operation can return.
        has_etag: Whether the action returns an ETag and supports conditional requests.
        is_expensive: Whether the action has its own rate limit in addition to the caller's.
        stores_response: Whether a POST stores its response for requests with the same Idempotency-Key.
        shown_once: Secret response fields. A request that is repeated with the same Idempotency-Key does not
            return them again.
    """

    id: str
    _: KW_ONLY
    permission: str = ""
    request: type[StrictSerializer] | None = None
    media_types: Mapping[str, type[serializers.BaseSerializer]] = field(default_factory=dict)
    query: type[StrictSerializer] | None = None
    response: type[serializers.Serializer] | None = None
    alternate_response: type[serializers.Serializer] | None = None
    status: int = 200
    may_create: bool = False
    errors: tuple[str, ...] = ()
    has_etag: bool = False
    is_export: bool = False
    is_expensive: bool = False
    stores_response: bool = True
    shown_once: frozenset[str] = frozenset()
    staff_permissions: tuple[str, ...] = ()

    def __call__[Action: Callable[..., Any]](self, action: Action) -> Action:
        """Decorate an action. Place this above `@action`, which sets the HTTP method."""
        # `@action` stores the HTTP method in `mapping`. The name of a standard action implies its method.
        http_method = next(
            iter(getattr(action, "mapping", ())), _HTTP_METHODS_BY_ACTION.get(action.__name__, "get")
        )
        permission = self.permission or (WEBHOOKS_READ if http_method == "get" else WEBHOOKS_MANAGE)
        request = self.request or (Nothing if http_method == "post" else None)
        staff_permissions = self.staff_permissions or _STAFF_PERMISSIONS[permission]
        operation = replace(self, permission=permission, staff_permissions=staff_permissions, request=request)
        action.operation = operation  # type: ignore[attr-defined]
        # Make `extend_schema` subclass this app's Schema instead of the project's DEFAULT_SCHEMA_CLASS.
        action.kwargs = {**getattr(action, "kwargs", {}), "schema": Schema}  # type: ignore[attr-defined]
        extend: Callable[[Action], Action] = operation._extend_schema(http_method, getdoc(action) or self.id)
        return extend(action)

    @property
    def is_read_only(self) -> bool:
        """Whether the action changes nothing, even as a POST, and so needs no idempotency record."""
        return self.permission == WEBHOOKS_READ

    def _extend_schema(self, http_method: str, docstring: str) -> Any:
        summary, _, description = docstring.partition("\n")
        staff_names = ", ".join(f"`{name}`" for name in self.staff_permissions)
        requirements = (
            f"Requires the permission `{self.permission}`. {STAFF_NOTE} {staff_names} in Django instead."
        )
        return extend_schema(
            operation_id=self.id,
            summary=summary.rstrip("."),
            description=" ".join([*description.split(), requirements]),
            request={JSON: self.request, **self.media_types} if self.request else None,
            parameters=[*([self.query] if self.query else []), *self._build_headers(http_method)],
            responses=self._build_responses(http_method),
        )

    def _build_headers(self, http_method: str) -> list[OpenApiParameter]:
        headers = [*_COMMON_HEADERS]
        if http_method == "post":
            headers += _IDEMPOTENCY_HEADERS
        if self.permission == EVENTS_WRITE:
            headers += _STORAGE_HEADERS
        if self.has_etag and http_method == "get":
            headers.append(
                _build_header(
                    "If-None-Match", str, "Returns 304 without a body if one of these ETags matches."
                )
            )
        if self.has_etag and http_method in ("patch", "delete"):
            text = "If none of these ETags matches, returns 412 and changes nothing. `*` matches any webhook."
            headers.append(_build_header("If-Match", str, text))
        if self.has_etag and http_method != "delete":
            statuses = [self.status, 201] if self.may_create else [self.status]
            headers.append(
                _build_header(
                    "ETag", str, "Identifies the current version of the webhook.", response=statuses
                )
            )
        return headers

    def _build_responses(self, http_method: str) -> dict[Any, OpenApiResponse]:
        success: Any = self.response(many=True) if self.response and self.query else self.response
        if self.response and self.alternate_response:
            name = f"{self.response.__name__}Or{self.alternate_response.__name__}"
            success = PolymorphicProxySerializer(name, [self.response, self.alternate_response], None)
        responses: dict[Any, Any] = {self.status: OpenApiResponse(success, description="Success.")}
        if self.may_create:
            responses[201] = OpenApiResponse(success, description="Created.")
        if self.is_export:
            file = OpenApiResponse({"type": "string"}, description="The file.")
            responses = {(self.status, media_type): file for media_type in MEDIA_TYPES.values()}
        if self.has_etag and http_method == "get":
            responses[304] = OpenApiResponse(description="Not modified.")
        return responses | _build_error_responses(
            *_COMMON_ERRORS,
            *self.errors,
            *(("cursor_expired",) if self.query and not self.is_export else ()),
            *(_BODY_ERRORS if self.request else ()),
            *(_IDEMPOTENCY_ERRORS if http_method == "post" else ()),
            *(() if self.is_read_only else ("storage_quota_exceeded",)),
        )


def _build_error_responses(*codes: str) -> dict[Any, OpenApiResponse]:
    by_status: dict[int, list[str]] = {}
    for code in codes:
        by_status.setdefault(ERROR_CATALOG[code].status, []).append(f"`{code}`")
    return {
        (status, MEDIA_TYPE): OpenApiResponse(Problem, description=", ".join(names))
        for status, names in by_status.items()
    }


def receiver_operation[Action: Callable[..., Any]](
    operation_id: str,
    *,
    response: type[serializers.Serializer],
    errors: tuple[str, ...],
    request: type[StrictSerializer] | None = None,
    media_type: str = JSON,
) -> Callable[[Action], Action]:
    """Document a view method that receivers call without an API key. The view must set `schema`."""
    codes = (*errors, "internal_error", "misconfigured", "unavailable")
    responses: dict[Any, Any] = {(200, media_type): OpenApiResponse(response, description="Success.")}
    if request:
        codes += ("invalid_request", *_BODY_ERRORS)
    else:
        responses[304] = OpenApiResponse(description="Not modified.")

    def decorate(method: Action) -> Action:
        summary, _, description = (getdoc(method) or operation_id).partition("\n")
        method.kwargs = {"schema": Schema}  # type: ignore[attr-defined]
        extend: Callable[[Action], Action] = extend_schema(
            operation_id=operation_id,
            tags=["Receivers"],
            summary=summary.rstrip("."),
            description=" ".join([*description.split(), "Requires no API key."]),
            request={JSON: request} if request else None,
            parameters=[_REQUEST_ID_HEADER],
            responses=responses | _build_error_responses(*codes),
        )
        return extend(method)

    return decorate


class ProblemError(serializers.Serializer):
    """An invalid field."""

    path = serializers.CharField(
        allow_blank=True, help_text="The field, such as `headers/0/name`; empty for the request as a whole."
    )
    message = serializers.CharField()


class Problem(serializers.Serializer):
    """Why a request failed."""

    type = serializers.CharField(help_text="A link to the documentation of `code`.")
    title = serializers.CharField()
    status = serializers.IntegerField()
    detail = serializers.CharField()
    code = serializers.CharField(help_text="The machine-readable error code.")
    retryable = serializers.BooleanField(help_text="Whether the same request may succeed later.")
    fix = serializers.CharField(help_text="How to resolve the error.")
    request_id = serializers.CharField()
    errors = ProblemError(many=True)
    details = serializers.DictField(help_text="Machine-readable details, such as the `required` permissions.")


def _build_header(
    name: str, kind: Any, description: str, *, response: bool | list[int] = False
) -> OpenApiParameter:
    return OpenApiParameter(name, kind, OpenApiParameter.HEADER, description=description, response=response)


_REQUEST_ID_HEADER: Final = _build_header(
    "Request-Id", str, "The request ID. Include it when you contact the operator.", response=True
)
_COMMON_HEADERS: Final = (
    _REQUEST_ID_HEADER,
    _build_header(
        "RateLimit-Limit",
        int,
        "The number of requests allowed per minute. If several limits apply, this is the limit that is "
        "closest to being reached.",
        response=True,
    ),
    _build_header("RateLimit-Remaining", int, "Requests left in this minute.", response=True),
    _build_header("RateLimit-Reset", int, "Seconds until the next minute begins.", response=True),
)
_IDEMPOTENCY_HEADERS: Final = (
    _build_header(
        IDEMPOTENCY_KEY_HEADER,
        {
            "type": "string",
            "minLength": 1,
            "maxLength": MAX_IDEMPOTENCY_KEY_LENGTH,
            "pattern": f"^{IDEMPOTENCY_KEY_PATTERN}$",
        },
        "A unique key, such as a UUID. Retries with the same key within 30 days take effect only once.",
    ),
    _build_header(
        REPLAYED_HEADER,
        str,
        "`true` if this is the stored response to an earlier request with the same key.",
        response=True,
    ),
)
_STORAGE_HEADERS: Final = (
    _build_header(
        "Storage-Limit",
        int,
        "Your storage quota: the number of bytes that you can write within the retention period.",
        response=[202],
    ),
    _build_header(
        "Storage-Remaining", int, "Bytes left in the quota, which refills gradually.", response=[202]
    ),
)
# The schema component for a page of results is named after its serializer, such as `EventPage`. These
# serializers use a different name before `Page`.
_PAGE_NAMES: Final = {"HealthFacts": "WebhookHealth", "AuditEntry": "Audit", "MissedEvent": "Missed"}


# True while this app generates its own OpenAPI document, and False while the project generates its schema.
_is_own_document: ContextVar[bool] = ContextVar("is_own_document", default=False)


def _get_component_name(name: str) -> str:
    """Return a component's name, prefixed in the project's schema, where `Event` could already be taken."""
    return name if _is_own_document.get() or name.startswith("WebhooksApp") else f"WebhooksApp{name}"


class Schema(AutoSchema):
    """Extends drf-spectacular's AutoSchema for this API's authentication, fields and pagination."""

    def get_auth(self) -> list[dict[str, list[str]]]:
        """Return the security schemes. A project's ACTOR_RESOLVER is not described."""
        if not self.view.authentication_classes:
            return []
        cookie_name, session_description = (
            settings.SESSION_COOKIE_NAME,
            "A Django admin session. Requests other than GET also require the X-CSRFToken header.",
        )
        schemes = {
            "apiKey": {"type": "http", "scheme": "bearer", "description": "An API key."},
            "staffSession": {
                "type": "apiKey",
                "in": "cookie",
                "name": cookie_name,
                "description": session_description,
            },
        }
        schemes = {_get_component_name(name): definition for name, definition in schemes.items()}
        for name, definition in schemes.items():
            kind = ResolvedComponent.SECURITY_SCHEMA
            component = ResolvedComponent(name, kind, definition, object=name)  # type: ignore[no-untyped-call]
            self.registry.register_on_missing(component)
        return [{name: []} for name in schemes]

    def _get_serializer_name(self, serializer: Any, direction: Any, bypass_extensions: bool = False) -> str:
        return _get_component_name(super()._get_serializer_name(serializer, direction, bypass_extensions))

    def _get_request_body(self, direction: Any = "request") -> Any:
        """Wrap an array body in `allOf`, which does not change its meaning.

        If one of an operation's media types is a bare array, openapi-python-client generates a
        function that fails for every body.
        """
        body = super()._get_request_body(direction)  # type: ignore[no-untyped-call]
        for media in body["content"].values() if body else ():
            if media["schema"].get("type") == "array":
                media["schema"] = {"allOf": [media["schema"]]}
        return body

    def _is_list_view(self, serializer: Any = None) -> bool:
        """Return whether the response is paginated. Not every action named `list` is."""
        return isinstance(serializer, serializers.ListSerializer)

    def get_paginated_name(self, serializer_name: str) -> str:
        """Return the name of a page's component."""
        return f"{_PAGE_NAMES.get(serializer_name, serializer_name)}Page"

    def _map_serializer_field(self, field: Any, direction: Any, bypass_extensions: bool = False) -> Any:
        """Add patterns, and wrap enums in `allOf` to avoid name clash warnings in a project's schema."""
        if isinstance(field, ObjectOrFalse):
            object_schema = self._map_serializer(field.object_serializer, direction)  # type: ignore[no-untyped-call]
            meta = self._get_serializer_field_meta(field, direction)  # type: ignore[no-untyped-call]
            return {"oneOf": [object_schema, {"type": "boolean", "enum": [False]}], **meta}
        schema = super()._map_serializer_field(field, direction, bypass_extensions)  # type: ignore[no-untyped-call]
        if getattr(field, "pattern", ""):
            schema["pattern"] = f"^{field.pattern}$"
        if isinstance(schema, dict) and schema.pop("x-spec-enum-id", None):
            inner = {name: schema.pop(name) for name in ("enum", "type") if name in schema}
            return {"allOf": [inner], **schema}
        return schema

    def _map_basic_serializer(self, serializer: Any, direction: Any) -> Any:
        """Add object-level keywords, such as `additionalProperties: false`."""
        schema = super()._map_basic_serializer(serializer, direction)  # type: ignore[no-untyped-call]
        if isinstance(serializer, StrictSerializer) and direction == "request":
            # A project's schema may use OpenAPI 3.0, which does not support `patternProperties`.
            is_openapi_3_0 = str(spectacular_settings.OAS_VERSION).startswith("3.0")
            if not (is_openapi_3_0 and "patternProperties" in serializer.schema_keywords):
                schema.update(serializer.schema_keywords)
        return schema


_TAGS: Final = {
    "Events": "Work with events and their types.",
    "Webhooks": "Manage the URLs that events are sent to, for a tenant, a partner or the platform.",
    "Deliveries": "Inspect deliveries and their attempts, and retry or cancel them.",
    "Portal": "Give your customers access to the portal from your application.",
    "Subscriptions": "Read events from topics of a message broker.",
    "Jobs": "Monitor and cancel background jobs, such as those that send missed events.",
    "Statistics": "Get attempt counts and response times.",
    "Audit": "See who changed what.",
    "Receivers": "Fetch the keys that verify signatures, and confirm deliveries with receipts.",
}
_SETTINGS: Final = {
    "OAS_VERSION": "3.1.0",
    "TITLE": "Webhooks",
    # A generated client takes this version, and npm requires a semantic one.
    "VERSION": __version__.replace(".dev", "-dev"),
    "DESCRIPTION": "Manage webhooks, and track events and their deliveries. Lists return the newest results "
    "first. Responses may get new fields and enum values at any time; clients must ignore unknown ones.",
    "TAGS": [{"name": name, "description": text} for name, text in _TAGS.items()],
    "SCHEMA_PATH_PREFIX": "/v1",
    "POSTPROCESSING_HOOKS": [
        "webhooks_app.api.schema.unwrap_enums",
        "webhooks_app.api.examples.add_examples",
    ],
    "ENUM_GENERATE_CHOICE_DESCRIPTION": False,
    "ENFORCE_NON_BLANK_FIELDS": True,
    "ENABLE_DJANGO_DEPLOY_CHECK": False,
}
_document_cache: list[dict[str, Any]] = []


class Generator(SchemaGenerator):
    """Generates the API's document, independently of the project's URLconf and SPECTACULAR_SETTINGS."""

    def __init__(self, **options: Any) -> None:
        super().__init__(**{**options, "urlconf": "webhooks_app.api.urls"})  # type: ignore[no-untyped-call]

    def get_schema(self, request: Any = None, public: bool = False) -> Any:
        """Return the OpenAPI 3.1 document, which is the same for every caller."""
        token = _is_own_document.set(True)
        try:
            with isolated_settings(_SETTINGS), translation.override("en"):
                return super().get_schema(request=None, public=True)  # type: ignore[no-untyped-call]
        finally:
            _is_own_document.reset(token)


def document() -> Mapping[str, Any]:
    """Return the OpenAPI document. Each process generates it once."""
    if not _document_cache:
        # `isolated_settings()` holds a lock, so concurrent first requests generate the document only once.
        with isolated_settings(_SETTINGS):
            if not _document_cache:
                _document_cache.append(Generator().get_schema())
    return _document_cache[0]


def unwrap_enums(result: Any, **_: Any) -> Any:
    """Remove the `allOf` wrappers that `Schema` puts around enums (a postprocessing hook)."""
    if isinstance(result, dict):
        unwrapped = {name: unwrap_enums(value) for name, value in result.items()}
        inner = unwrapped.get("allOf", [{}])[0]
        if "enum" in inner:
            del unwrapped["allOf"]
            return {**inner, **unwrapped}
        return unwrapped
    return [unwrap_enums(value) for value in result] if isinstance(result, list) else result
