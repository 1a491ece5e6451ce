"""The public interface through which a project adds a provider of inbound webhooks."""

import json
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, Final

# The maximum age of a signature from a provider that signs each attempt separately.
MAX_SIGNATURE_AGE_SECONDS: Final = 300
# The error of a request whose events a project's provider class could not list.
PROVIDER_CLASS_ERROR: Final = "provider_class_error"
# The start of the type of a test event that has arrived at a live account.
TEST_PREFIX: Final = "test-mode:"


class RequestRejected(Exception):
    """A request failed verification. The message is logged, so it must contain nothing from the request."""


def check_signature_age(signed_at: float, now: float, max_age_seconds: int) -> None:
    """Raise RequestRejected unless a Unix time is within `max_age_seconds` of `now`."""
    if signed_at < now - max_age_seconds:
        raise RequestRejected(f"the timestamp is more than {max_age_seconds:,} seconds old")
    if abs(signed_at - now * 1_000) < now * 100:
        raise RequestRejected("the timestamp seems to be in milliseconds instead of seconds")
    if signed_at > now + max_age_seconds:
        raise RequestRejected(f"the timestamp is more than {max_age_seconds:,} seconds in the future")


@dataclass(frozen=True, slots=True, kw_only=True)
class ProviderRequest:
    """A request to a provider's URL.

    Attributes:
        body: The bytes as sent.
        headers: The headers. Names are case-insensitive.
        query: The parameters of the query string.
        urls: The spellings of the called URL that the provider may have signed.
        tenant: The tenant in the URL, if any.
        now: The Unix time at which the request arrived.
    """

    method: str
    body: bytes = field(repr=False)
    headers: Mapping[str, str] = field(repr=False)
    query: Mapping[str, str] = field(repr=False)
    urls: Sequence[str] = field(repr=False)
    tenant: str | None
    now: float

    def json(self) -> Any:
        """Parse the body as JSON."""
        return json.loads(self.body)

    def check_timestamp(
        self, timestamp: str | int, *, max_age_seconds: int = MAX_SIGNATURE_AGE_SECONDS
    ) -> None:
        """Reject the request unless a Unix timestamp, in seconds, is close to the current time."""
        check_signature_age(int(timestamp), self.now, max_age_seconds)


@dataclass(frozen=True, slots=True)
class ParsedEvent:
    """One event of a request.

    Attributes:
        id: The ID by which duplicates are recognized. Without one, the type and the body identify the event.
        body: The body that handlers get. By default, it is the request's body.
    """

    id: str | int | None
    type: str
    body: bytes | None = field(default=None, repr=False)


class InboundProvider:
    """The base class of a provider that `scheme` names in INBOUND_SECRETS. Methods must be thread-safe."""

    # The headers that are stored for handlers, in addition to the content type. None may contain a secret.
    stored_headers: Sequence[str] = ()

    def verify(self, request: ProviderRequest, secret: str) -> bool:
        """Return True if the request is authentic. Any other result, or an exception, rejects it."""
        raise NotImplementedError

    def events(self, request: ProviderRequest) -> Iterable[ParsedEvent]:
        """Return the events of a verified POST request."""
        raise NotImplementedError

    def handshake(self, request: ProviderRequest, secret: str) -> str | dict[str, Any] | None:
        """Return the text or JSON response to a verified handshake, or None for any other request.

        A provider that overrides this method also receives GET requests.
        """
        return None
