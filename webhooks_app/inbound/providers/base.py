"""The interface for providers, which are services that send webhooks to you, and shared helpers."""

import base64
import hmac
import json
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from datetime import datetime
from functools import cached_property
from hashlib import sha256
from typing import Any, Final, NamedTuple

from django.utils.datastructures import CaseInsensitiveMapping

from ...core.providers import MAX_SIGNATURE_AGE_SECONDS, RequestRejected, check_signature_age
from ..forms import has_form_body, parse_form

MEBIBYTE: Final = 1_048_576
NO_MATCH: Final = "the signature does not match"
# The maximum age of a signature from a provider that reuses the signature for its retries. It must exceed the
# providers' retry periods. It must be shorter than the app's retention period, because a request that an
# attacker resends is recognized as a duplicate only while the original event is stored.
MAX_REUSED_SIGNATURE_AGE_SECONDS: Final = 7 * 86_400


class CertificateUnavailable(Exception):
    """The provider's certificate cannot be downloaded now, so the request cannot be verified."""


class MissingHeader(RequestRejected, KeyError):
    """A provider's code has read a header that the request lacks."""

    def __str__(self) -> str:
        return f"the header {self.args[0]} is missing"


class _Headers(CaseInsensitiveMapping[str]):
    def __getitem__(self, key: str) -> str:
        try:
            return super().__getitem__(key)
        except KeyError:
            raise MissingHeader(key) from None


class InboundRequest:
    """A request with its raw body. Reading a header that it lacks raises MissingHeader.

    `url` is the public URL that the provider called. `urls` contains that URL, followed by the other
    spellings of it that the provider may have signed. `now` is the current Unix time.
    """

    def __init__(
        self,
        body: bytes,
        headers: Mapping[str, str],
        *,
        url: str,
        now: float,
        other_urls: Sequence[str] = (),
        method: str = "POST",
        tenant: str | None = None,
    ) -> None:
        self.body = body
        self.headers: Mapping[str, str] = _Headers(headers)
        self.url = url
        self.urls = (url, *other_urls)
        self.now = now
        self.method = method
        self.tenant = tenant
        self.content_type = self.headers.get("content-type", "")

    @cached_property
    def json_body(self) -> Any:
        """The body as JSON. Raises ValueError, or RecursionError for one that is nested too deeply."""
        return json.loads(self.body)

    def parse_form_or_json(self) -> Any:
        """Return the fields of a form, or the result of `parse_leniently()` for any other body."""
        if has_form_body(self.body, self.content_type):
            return parse_form(self.body, self.content_type)
        return parse_leniently(self.body)

    def check_age(self, timestamp: str) -> None:
        """Raise RequestRejected unless a Unix timestamp is within five minutes of the current time."""
        check_signature_age(int(timestamp), self.now, MAX_SIGNATURE_AGE_SECONDS)

    def check_age_of_reused_signature(self, timestamp: str) -> None:
        """Raise RequestRejected unless an ISO 8601 or Unix timestamp is within seven days of now."""
        signed_at = int(timestamp) if timestamp.isdecimal() else datetime.fromisoformat(timestamp).timestamp()
        check_signature_age(signed_at, self.now, MAX_REUSED_SIGNATURE_AGE_SECONDS)


class Handshake(NamedTuple):
    """The response to a request with which a provider tests the URL."""

    content: bytes
    content_type: str


@dataclass(frozen=True, slots=True)
class ProviderEvent:
    """One event of a request."""

    # The provider's event ID. If it is empty, the event is stored under the digest of its body.
    id: str
    type: str
    body: bytes
    # A hash that distinguishes different events with the same ID. An event counts as a retry only if it also
    # has the same fingerprint.
    fingerprint: str = ""
    # Describes what is wrong with the event, such as a missing ID. It is stored in `InboundEvent.error`.
    problem: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class Provider:
    """How a provider signs its requests and where it puts the ID and type of each event."""

    # Returns whether the request was signed with the secret. Any exception rejects the request, and
    # RequestRejected also gives the reason.
    verify: Callable[[str, InboundRequest], bool]
    # The reason that is logged if `verify` returns False.
    mismatch_reason: str = NO_MATCH
    # Returns whether a request only tests the connection. It gets an empty response without being verified.
    is_probe: Callable[[InboundRequest], bool] = lambda request: False
    # Given the account's secrets, returns the headers of that response.
    probe_headers: Callable[[Sequence[str], InboundRequest], dict[str, str]] = lambda secrets, request: {}
    # Given the secret that verified a request, returns the response if the request is a handshake, which is
    # not stored.
    handshake: Callable[[str, InboundRequest], Handshake | None] | None = None
    # Whether a handshake can be a GET request.
    accepts_get: bool = False
    # Returns the events of a verified request. If it raises, the whole request is stored as one event.
    events: Callable[[InboundRequest], list[ProviderEvent]]
    # Returns whether a request contains a test event, if the provider sends those to live accounts too.
    is_test: Callable[[InboundRequest], bool] | None = None
    # Whether the event's ID is what keeps a signature from being reused. A test event then keeps its ID.
    id_is_nonce: bool = False
    # Raises ValueError for a string that is not a valid secret. The default accepts every string.
    check_secret: Callable[[str], object] = str
    # The headers that are stored in addition to the content type. None of them may contain a secret.
    headers: tuple[str, ...] = ()
    # The stored headers that contain the event ID.
    id_headers: tuple[str, ...] = ()
    # Whether `verify` needs the URL. Otherwise, `InboundRequest.url` has only the path and the query string.
    signs_url: bool = False
    # Whether the signature covers the query string, which is then passed to handlers.
    signs_query: bool = False
    # Returns the response body. A non-empty body is sent with the Content-Type `response_type`.
    respond: Callable[[InboundRequest], str] = lambda request: ""
    response_type: str = "text/plain"
    # The default size limit of a request.
    max_body_bytes: int = 5 * MEBIBYTE


def parse_leniently(body: bytes) -> Any:
    """Parse JSON to find an ID and a type, even if other values are invalid. Return None on failure."""
    try:
        return json.loads(body.decode(json.detect_encoding(body), "surrogateescape"), strict=False)
    except ValueError, RecursionError:
        return None


def get_string(data: Any, *path: str) -> str:
    """Return the value at a path of field names as a string, or "" if it is missing."""
    for name in path:
        data = data.get(name) if isinstance(data, dict) else None
    return str(data) if data else ""


def make_event(event_id: str, event_type: str, body: bytes, fingerprint: str = "") -> ProviderEvent:
    """Return an event. If its ID or type is missing, its `problem` field says so."""
    missing = " and no ".join(name for name, value in (("ID", event_id), ("type", event_type)) if not value)
    return ProviderEvent(event_id, event_type, body, fingerprint, missing and f"The event has no {missing}.")


def compute_fingerprint(values: object) -> str:
    """Return the fingerprint of values that can be serialized as JSON."""
    return sha256(json.dumps(values).encode()).hexdigest()[:32]


def constant_time_equal(expected: str, received: str) -> bool:
    """Compare two signatures in constant time."""
    return hmac.compare_digest(expected.encode(), received.encode())


def hmac_hex(key: bytes, content: bytes) -> str:
    """Return the HMAC-SHA256 as hex."""
    return hmac.digest(key, content, "sha256").hex()


def hmac_base64(key: bytes, content: bytes, algorithm: str = "sha256") -> str:
    """Return the HMAC as base64."""
    return base64.b64encode(hmac.digest(key, content, algorithm)).decode()


def compute_digest_id(body: bytes) -> str:
    """Return a content-based ID for an event that has no ID of its own."""
    return f"sha256:{sha256(body).hexdigest()}"
