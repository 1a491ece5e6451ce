"""The names of the request headers, and the rules for an endpoint's custom headers (RFC 9110, section 5)."""

import re
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Final

from ..text.texts import translatable
from ..validation import InvalidValue

ID: Final = "webhook-id"
TIMESTAMP: Final = "webhook-timestamp"
SIGNATURE: Final = "webhook-signature"
DELIVERY_ID: Final = "webhook-delivery-id"
ENDPOINT_ID: Final = "webhook-endpoint-id"
ATTEMPT: Final = "webhook-attempt"
EVENT_TYPE: Final = "webhook-event-type"
REPLAY_OF: Final = "webhook-replay-of"
BACKFILL: Final = "webhook-backfill"
TEST: Final = "webhook-test"
# Standard Webhooks, "Webhook endpoint verification". The second is a response header.
CHALLENGE: Final = "webhook-challenge"
CHALLENGE_RESPONSE: Final = "webhook-challenge-response"
# CloudEvents, "HTTP 1.1 Web Hooks for Event Delivery", section 4.1.2.
ORIGIN: Final = "WebHook-Request-Origin"

MAX_HEADERS: Final = 20
MAX_NAME_LENGTH: Final = 64
MAX_VALUE_LENGTH: Final = 4096

# These headers control the framing, the connection or the identity of the request.
TRANSPORT_HEADERS: Final = frozenset(
    {
        "accept-encoding",
        "connection",
        "content-length",
        "cookie",
        "expect",
        "host",
        "keep-alive",
        "proxy-authorization",
        "proxy-connection",
        "te",
        "trailer",
        "transfer-encoding",
        "upgrade",
    }
)
TRACEPARENT: Final = "traceparent"
# A custom header must not contradict the transport, the body's format, the signature or the trace. These
# names are rejected even if the endpoint already has such a header.
_ALWAYS_RESERVED: Final = TRANSPORT_HEADERS | {"user-agent"}
# These names are rejected for new headers. A stored endpoint can have the tracing headers.
_RESERVED: Final = _ALWAYS_RESERVED | {TRACEPARENT, "tracestate", "baggage"}
_RESERVED_PREFIXES: Final = ("ce-", "content-", "proxy-", "webhook-")
_FRAMING_HEADERS: Final = frozenset({"content-length", "transfer-encoding"})
# CGI and WSGI servers convert header names to variable names and can treat all punctuation as equal.
_PUNCTUATION_TO_HYPHEN: Final = str.maketrans(dict.fromkeys("!#$%&'*+.^_`|~", "-"))
# A header whose name contains one of these words usually holds a credential.
_CREDENTIAL_WORDS: Final = (
    "auth",
    "bearer",
    "credential",
    "jwt",
    "key",
    "passw",
    "pwd",
    "secret",
    "session",
    "token",
)
NAME: Final = re.compile(rf"[!#$%&'*+.^_`|~0-9A-Za-z-]{{1,{MAX_NAME_LENGTH}}}")
VALUE: Final = re.compile(rf"[!-~](?:[ -~]{{0,{MAX_VALUE_LENGTH - 2}}}[!-~])?")
_FIELDS: Final = frozenset({"name", "value", "secret"})


@dataclass(frozen=True, slots=True)
class CustomHeader:
    """A validated custom header. Secret values are encrypted at rest and never displayed."""

    name: str
    value: str = field(repr=False)
    secret: bool = False


def is_secret(name: str, explicit: object = None) -> bool:
    """Return whether a header's value must be stored encrypted and never shown.

    `explicit` is the `secret` flag that the user gave. If the flag is None, the value is secret if the name
    contains a word such as "token". `Authorization` is secret regardless of the flag.
    """
    normalized = _normalize_name(name)
    if normalized == "authorization" or explicit is None:
        return any(word in normalized for word in _CREDENTIAL_WORDS)
    return bool(explicit)


def check_custom_headers(headers: object, stored: Collection[str] = ()) -> tuple[CustomHeader, ...]:
    """Validate a list of `{"name", "value", "secret"}` objects, in which `secret` is optional.

    There can be at most 20 headers. A name is an RFC 9110 token of up to 64 characters. It must not be
    reserved or duplicated, even if `_` is read as `-`. A value has 1 to 4096 visible ASCII characters and can
    contain inner spaces. An invalid header raises `InvalidValue` with a path such as `headers/2/name`.

    `stored` holds the header names that the endpoint already has. Those names are checked against fewer
    reserved names, because the receiver may depend on them. For example, an endpoint can keep an
    existing `traceparent` header, but cannot add one.
    """
    if not isinstance(headers, Sequence) or isinstance(headers, str | bytes):
        raise InvalidValue("headers", 'must be a list such as [{"name": "X-Team", "value": "blue"}]')
    if len(headers) > MAX_HEADERS:
        raise InvalidValue("headers", f"must not have more than {MAX_HEADERS} headers")
    checked = tuple(_parse_header(item, f"headers/{index}", stored) for index, item in enumerate(headers))
    _check_unique([header.name for header in checked], stored)
    return checked


def select_sendable_headers(
    headers: Sequence[tuple[str, str]], taken: Collection[str]
) -> tuple[tuple[str, str], ...]:
    """Return the stored custom headers to add to a request.

    `taken` holds the lowercase names of the headers that the request already has. Custom headers with those
    names are omitted.

    A stored name is sent even if it is reserved for new headers. The exceptions are spellings
    such as `Transfer_Encoding`, which could make a proxy and a server disagree about where the request ends.

    Raises `InvalidValue` for a header that is never accepted, which means that the row was edited manually.
    """
    for index, (name, value) in enumerate(headers):
        check_header(name, value, path=f"headers/{index}", is_stored=True)
    return tuple(
        (name, value)
        for name, value in headers
        if name.lower() not in taken and _normalize_name(name) not in _FRAMING_HEADERS
    )


def check_header(name: object, value: object, *, path: str, is_stored: bool = False) -> None:
    """Raise `InvalidValue` unless a custom header of this name and value may be sent."""
    error = _find_name_error(name, is_stored)
    if error:
        raise InvalidValue(f"{path}/name", error)
    if not isinstance(value, str):
        raise InvalidValue(f"{path}/value", "must be a string")
    if not VALUE.fullmatch(value):
        message = translatable("must be 1 to {limit} visible ASCII characters", limit=MAX_VALUE_LENGTH)
        raise InvalidValue(f"{path}/value", message)


def _parse_header(item: object, path: str, stored: Collection[str]) -> CustomHeader:
    if not isinstance(item, Mapping) or not {"name"} <= item.keys() <= _FIELDS:
        raise InvalidValue(path, 'must be an object with "name", "value" and optionally "secret"')
    if "value" not in item:
        raise InvalidValue(f"{path}/value", "is required, because no secret header with this name is saved")
    is_stored = isinstance(item["name"], str) and item["name"] in stored
    check_header(item["name"], item["value"], path=path, is_stored=is_stored)
    if not isinstance(item.get("secret", False), bool):
        raise InvalidValue(f"{path}/secret", "must be true or false")
    return CustomHeader(item["name"], item["value"], is_secret(item["name"], item.get("secret")))


def _find_name_error(name: object, is_stored: bool) -> str | None:
    if not isinstance(name, str):
        return "must be a string"
    if not NAME.fullmatch(name):
        return translatable(
            "must be 1 to {limit} characters of letters, digits and {symbols}",
            limit=MAX_NAME_LENGTH,
            symbols="!#$%&'*+-.^_`|~",
        )
    compared_name, reserved_names = (
        (name.lower(), _ALWAYS_RESERVED) if is_stored else (_normalize_name(name), _RESERVED)
    )
    is_reserved = compared_name in reserved_names or compared_name.startswith(_RESERVED_PREFIXES)
    return (
        translatable("{name} is a reserved header name; choose another name", name=name)
        if is_reserved
        else None
    )


def _normalize_name(name: str) -> str:
    """Normalize case and punctuation, as lenient receivers do when they compare names."""
    return name.lower().translate(_PUNCTUATION_TO_HYPHEN)


def _check_unique(names: Sequence[str], stored: Collection[str]) -> None:
    for index, name in enumerate(names):
        for earlier_name in names[:index]:
            if earlier_name.lower() == name.lower():
                raise InvalidValue(f"headers/{index}/name", translatable("is a duplicate"))
            if _normalize_name(earlier_name) == _normalize_name(name) and not (
                name in stored and earlier_name in stored
            ):
                raise InvalidValue(
                    f"headers/{index}/name",
                    translatable(
                        "is treated as a duplicate of {other} by many receivers", other=earlier_name
                    ),
                )
