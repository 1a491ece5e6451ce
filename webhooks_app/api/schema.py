"""`Operation` describes an action: its view obeys it, and the OpenAPI document, made here, shows it."""

from collections.abc import Callable, Mapping
from contextvars import ContextVar
from dataclasses import KW_ONLY, dataclass, field, replace
from inspect import getdoc
from typing import Any, Final, TypeVar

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
from ..event_types.spectacular import isolated_settings
from .errors import CATALOGUE
from .exceptions import MEDIA_TYPE
from .parsers import MEDIA_TYPE as JSON
from .serializers.fields import Nothing, OrFalse, Strict

Action = TypeVar("Action", bound=Callable[..., Any])

IDEMPOTENCY_KEY: Final = "Idempotency-Key"
REPLAYED: Final = "Idempotency-Replayed"
MAX_KEY: Final = 255
# Printable ASCII, no blank at its ends.
KEY_PATTERN: Final = "[!-~](?:[ -~]{0,253}[!-~])?"

# What a staff session needs where the admin asks for nothing else.
_STAFF: Final = {
    EVENTS_WRITE: ("add_event",),
    WEBHOOKS_READ: ("view_endpoint",),
    **dict.fromkeys((WEBHOOKS_REPLAY, WEBHOOKS_SECRETS, WEBHOOKS_MANAGE), ("change_endpoint",)),
}
_VERBS: Final = {"create": "post", "partial_update": "patch", "destroy": "delete"}
_ERRORS: Final = (
    "invalid_request",
    "unauthenticated",
    "permission_denied",
    "rate_limited",
    "internal_error",
    "misconfigured",
    "unavailable",
)
_ERRORS_OF_BODIES: Final = ("length_required", "payload_too_large", "unsupported_media_type")
_ERRORS_OF_KEYS: Final = ("invalid_idempotency_key", "idempotency_conflict", "request_in_progress")


@dataclass(frozen=True)
class Operation:
    """drf-spectacular's `extend_schema` for an action, whose view obeys what it says.

    The first line of the action's docstring is the summary, the rest the description.

    ``id``           OpenAPI's operationId
    ``permission``   what the caller must hold; by default to read webhooks for GET, else to manage them
    ``staff``        Django's model permissions that a staff session must hold instead, all of them: those
                     that the admin asks for; by default what `permission` stands for
    ``request``      serializer of the request's JSON object; a POST without one takes an empty object
    ``media_types``  media type -> serializer of other bodies that the action accepts
    ``query``        serializer of the query parameters of a list; None = the action is none
    ``response``     serializer of a successful response, of a list of each result; None = no content
    ``also``         serializer of what some requests get instead
    ``status``       HTTP status of a success
    ``errors``       codes of the catalogue beyond those that every operation may return
    ``etag``         the response has an ETag, and the request may set a condition with it
    ``costly``       has a rate limit of its own besides the caller's
    ``shown_once``   members of the response that a repeated request does not get again
    """

    id: str
    _: KW_ONLY
    permission: str = ""
    request: type[Strict] | None = None
    media_types: Mapping[str, type[serializers.BaseSerializer]] = field(default_factory=dict)
    query: type[Strict] | None = None
    response: type[serializers.Serializer] | None = None
    also: type[serializers.Serializer] | None = None
    status: int = 200
    errors: tuple[str, ...] = ()
    etag: bool = False
    costly: bool = False
    shown_once: frozenset[str] = frozenset()
    staff: tuple[str, ...] = ()

    def __call__(self, action: Action) -> Action:
        """Describe an action; stands above `@action`, which says its method."""
        verb = next(iter(getattr(action, "mapping", ())), _VERBS.get(action.__name__, "get"))
        permission = self.permission or (WEBHOOKS_READ if verb == "get" else WEBHOOKS_MANAGE)
        request = self.request or (Nothing if verb == "post" else None)
        staff = self.staff or _STAFF[permission]
        operation = replace(self, permission=permission, staff=staff, request=request)
        action.operation = operation  # type: ignore[attr-defined]
        # What is extended is ours, not the host's DEFAULT_SCHEMA_CLASS.
        action.kwargs = {**getattr(action, "kwargs", {}), "schema": Schema}  # type: ignore[attr-defined]
        extend: Callable[[Action], Action] = operation._extend_schema(verb, getdoc(action) or self.id)
        return extend(action)

    @property
    def only_reads(self) -> bool:
        """Whether it changes nothing, whatever its method: then it may be repeated without a key."""
        return self.permission == WEBHOOKS_READ

    def _extend_schema(self, verb: str, text: str) -> Any:
        summary, _, description = text.partition("\n")
        staff = ", ".join(f"`{name}`" for name in self.staff)
        needs = (
            f"Requires the permission `{self.permission}`. Staff sessions require {staff} in Django instead."
        )
        return extend_schema(
            operation_id=self.id,
            summary=summary.rstrip("."),
            description=" ".join([*description.split(), needs]),
            request={JSON: self.request, **self.media_types} if self.request else None,
            parameters=[*([self.query] if self.query else []), *self._headers(verb)],
            responses=self._responses(verb),
        )

    def _headers(self, verb: str) -> list[OpenApiParameter]:
        headers = [*_ALWAYS]
        if verb == "post":
            headers += _IDEMPOTENCY
        if self.permission == EVENTS_WRITE:
            headers += _STORAGE
        if self.etag and verb == "get":
            headers.append(_header("If-None-Match", str, "ETags: returns 304 without a body if one matches."))
        if self.etag and verb in ("patch", "delete"):
            text = "ETags: returns 412 and changes nothing unless one matches. `*` matches any webhook."
            headers.append(_header("If-Match", str, text))
        if self.etag and verb != "delete":
            headers.append(_header("ETag", str, "Changes with every change.", response=[self.status]))
        return headers

    def _responses(self, verb: str) -> dict[Any, OpenApiResponse]:
        success: Any = self.response(many=True) if self.response and self.query else self.response
        if self.response and self.also:
            name = f"{self.response.__name__}Or{self.also.__name__}"
            success = PolymorphicProxySerializer(name, [self.response, self.also], None)
        responses: dict[Any, Any] = {self.status: OpenApiResponse(success, description="Success.")}
        if self.etag and verb == "get":
            responses[304] = OpenApiResponse(description="Not modified.")
        return responses | _error_responses(
            *_ERRORS,
            *self.errors,
            *(("cursor_expired",) if self.query else ()),
            *(_ERRORS_OF_BODIES if self.request else ()),
            *(_ERRORS_OF_KEYS if verb == "post" else ()),
            *(() if self.only_reads else ("storage_quota_exceeded",)),
        )


def _error_responses(*codes: str) -> dict[Any, OpenApiResponse]:
    by_status: dict[int, list[str]] = {}
    for code in codes:
        by_status.setdefault(CATALOGUE[code].status, []).append(f"`{code}`")
    return {
        (status, MEDIA_TYPE): OpenApiResponse(Problem, description=", ".join(names))
        for status, names in by_status.items()
    }


def receiver_operation(
    operation_id: str,
    *,
    response: type[serializers.Serializer],
    errors: tuple[str, ...],
    request: type[Strict] | None = None,
    media_type: str = JSON,
) -> Callable[[Action], Action]:
    """Document a view method that receivers call without an API key. Its view must set `schema`."""
    codes = (*errors, "internal_error", "misconfigured", "unavailable")
    responses: dict[Any, Any] = {(200, media_type): OpenApiResponse(response, description="Success.")}
    if request:
        codes += ("invalid_request", *_ERRORS_OF_BODIES)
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
            parameters=[_REQUEST_ID],
            responses=responses | _error_responses(*codes),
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
    fix = serializers.CharField(help_text="What you can do.")
    request_id = serializers.CharField()
    errors = ProblemError(many=True)
    details = serializers.DictField(help_text="Machine-readable details, such as the `required` permissions.")


def _header(
    name: str, kind: Any, description: str, *, response: bool | list[int] = False
) -> OpenApiParameter:
    return OpenApiParameter(name, kind, OpenApiParameter.HEADER, description=description, response=response)


_REQUEST_ID: Final = _header(
    "Request-Id", str, "The request's id; include it when you contact the operator.", response=True
)
_ALWAYS: Final = (
    _REQUEST_ID,
    _header("RateLimit-Limit", int, "Requests per minute that the nearest rate limit allows.", response=True),
    _header("RateLimit-Remaining", int, "Requests left in this minute.", response=True),
    _header("RateLimit-Reset", int, "Seconds until the next minute begins.", response=True),
)
_IDEMPOTENCY: Final = (
    _header(
        IDEMPOTENCY_KEY,
        {"type": "string", "minLength": 1, "maxLength": MAX_KEY, "pattern": f"^{KEY_PATTERN}$"},
        "A unique key, such as a UUID. For 30 days, repeating the request with it is safe: it acts once.",
    ),
    _header(REPLAYED, str, "`true` in the response to a repeated request.", response=True),
)
_STORAGE: Final = (
    _header("Storage-Limit", int, "Bytes that you can write within the retention period.", response=[202]),
    _header("Storage-Remaining", int, "Bytes left; they are restored gradually.", response=[202]),
)
# Whose pages have another name.
_PAGES: Final = {"HealthFacts": "WebhookHealth", "AuditEntry": "Audit", "MissedEvent": "Missed"}


_is_own_document: ContextVar[bool] = ContextVar("is_own_document", default=False)


def _component_name(name: str) -> str:
    """Add a prefix in a project's own schema, where a name such as `Event` could collide."""
    return name if _is_own_document.get() or name.startswith("WebhooksApp") else f"WebhooksApp{name}"


class Schema(AutoSchema):
    """What drf-spectacular does not do by itself."""

    def get_auth(self) -> list[dict[str, list[str]]]:
        """Return the ways in; a host's own resolver is the host's to describe."""
        if not self.view.authentication_classes:
            return []
        cookie, staff = settings.SESSION_COOKIE_NAME, "A Django admin session; writing requires X-CSRFToken."
        ways = {
            "apiKey": {"type": "http", "scheme": "bearer", "description": "An API key."},
            "staffSession": {"type": "apiKey", "in": "cookie", "name": cookie, "description": staff},
        }
        ways = {_component_name(name): definition for name, definition in ways.items()}
        for name, definition in ways.items():
            kind = ResolvedComponent.SECURITY_SCHEMA
            component = ResolvedComponent(name, kind, definition, object=name)  # type: ignore[no-untyped-call]
            self.registry.register_on_missing(component)
        return [{name: []} for name in ways]

    def _get_serializer_name(self, serializer: Any, direction: Any, bypass_extensions: bool = False) -> str:
        return _component_name(super()._get_serializer_name(serializer, direction, bypass_extensions))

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
        """Return whether it is a page: an action called `list` need not return one."""
        return isinstance(serializer, serializers.ListSerializer)

    def get_paginated_name(self, serializer_name: str) -> str:
        """Return the name of a page's component."""
        return f"{_PAGES.get(serializer_name, serializer_name)}Page"

    def _map_serializer_field(self, field: Any, direction: Any, bypass_extensions: bool = False) -> Any:
        """Show patterns, and hide enumerations: a host's document would warn of names that clash."""
        if isinstance(field, OrFalse):
            shape = self._map_serializer(field.shape, direction)  # type: ignore[no-untyped-call]
            meta = self._get_serializer_field_meta(field, direction)  # type: ignore[no-untyped-call]
            return {"oneOf": [shape, {"type": "boolean", "enum": [False]}], **meta}
        found = super()._map_serializer_field(field, direction, bypass_extensions)  # type: ignore[no-untyped-call]
        if getattr(field, "pattern", ""):
            found["pattern"] = f"^{field.pattern}$"
        if isinstance(found, dict) and found.pop("x-spec-enum-id", None):
            inner = {name: found.pop(name) for name in ("enum", "type") if name in found}
            return {"allOf": [inner], **found}
        return found

    def _map_basic_serializer(self, serializer: Any, direction: Any) -> Any:
        """Say what is true of a body as a whole, such as that unknown members are refused."""
        found = super()._map_basic_serializer(serializer, direction)  # type: ignore[no-untyped-call]
        if isinstance(serializer, Strict) and direction == "request":
            # A host's own document may be of OpenAPI 3.0, which does not know all keywords.
            is_older = str(spectacular_settings.OAS_VERSION).startswith("3.0")
            if not (is_older and "patternProperties" in serializer.keywords):
                found.update(serializer.keywords)
        return found


_TAGS: Final = {
    "Events": "Create events, and look up those that were created.",
    "Webhooks": "Manage the URLs that events are sent to, for a tenant, a partner or the platform.",
    "Deliveries": "See what was sent to a webhook and every request that was made, and send it again.",
    "Portal": "Let your customers into the portal from your own pages.",
    "Subscriptions": "Read events from topics of a message broker.",
    "Jobs": "Follow and cancel work in the background, such as a recovery.",
    "Statistics": "See how many attempts succeeded, and how fast.",
    "Audit": "See who changed what.",
    "Receivers": "Fetch the keys that verify signatures, and confirm deliveries with receipts.",
}
_SETTINGS: Final = {
    "OAS_VERSION": "3.1.0",
    "TITLE": "Webhooks",
    "VERSION": __version__,
    "DESCRIPTION": "Manage webhooks, send events and track their deliveries. Lists return the newest results "
    "first. Responses may get new fields and enum values at any time; clients must ignore unknown ones.",
    "TAGS": [{"name": name, "description": text} for name, text in _TAGS.items()],
    "SCHEMA_PATH_PREFIX": "/v1",
    "POSTPROCESSING_HOOKS": [
        "webhooks_app.api.schema.with_plain_enums",
        "webhooks_app.api.examples.with_examples",
    ],
    "ENUM_GENERATE_CHOICE_DESCRIPTION": False,
    "ENFORCE_NON_BLANK_FIELDS": True,
    "ENABLE_DJANGO_DEPLOY_CHECK": False,
}
_made: list[dict[str, Any]] = []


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
    if not _made:
        # This holds a lock, so concurrent first requests wait for one result.
        with isolated_settings(_SETTINGS):
            if not _made:
                _made.append(Generator().get_schema())
    return _made[0]


def with_plain_enums(result: Any, **_: Any) -> Any:
    """Undo what hides the enumerations from a host's own document."""
    if isinstance(result, dict):
        plain = {name: with_plain_enums(each) for name, each in result.items()}
        inner = plain.get("allOf", [{}])[0]
        if "enum" in inner:
            del plain["allOf"]
            return {**inner, **plain}
        return plain
    return [with_plain_enums(each) for each in result] if isinstance(result, list) else result
