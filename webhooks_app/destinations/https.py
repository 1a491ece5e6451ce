"""The `https` destination, which sends one signed request per event and returns failures as results.

`exchange()` is a generator that yields its requests instead of sending them. See `Steps` in `base`.
"""

import hashlib
import time
from collections.abc import Callable
from dataclasses import replace
from typing import TypeVar
from urllib.parse import urlsplit

from ..conf import current
from ..core.chat.responses import MIN_RESPONSE_BYTES, interpret_response
from ..core.extensions import ExtensionError
from ..core.http import headers as header_names
from ..core.http.request_summary import format_summary
from ..core.signing import SigningError, UnsignedRequest, sign_request
from ..core.states import AttemptResult
from ..core.validation import InvalidValue
from ..exceptions import OutOfResources
from ..net.request import USER_AGENT, Request
from ..net.transport import Transport, build_transport
from ..runtime.process import PerProcess
from . import oauth
from .base import BlockingCall, Message, SentRequest, Steps, run_steps
from .config import EndpointConfig
from .extensions import fail, load_schemes
from .key_service import ServiceKey
from .lookups import CredentialError
from .network import get_net_options
from .references import resolve_config

T = TypeVar("T")
# How long signing can wait for a free thread. A worker's lease on a delivery lasts for the request timeout
# plus a margin. This wait must stay well below that margin, or the lease could expire and another worker
# could send the delivery again.
MAX_THREAD_WAIT_SECONDS = 5.0

Headers = tuple[tuple[str, str], ...]
# The exceptions from resolving secrets, signing and building headers.
HEADER_ERRORS = (CredentialError, ExtensionError, SigningError, InvalidValue)
# The errors that can result from a rejected client certificate.
_CERTIFICATE_REJECTION_ERRORS = frozenset({"tls", "reset", "status_4xx"})
# These headers would have a different value for each event of a batch.
_SINGLE_EVENT_HEADERS = frozenset({header_names.DELIVERY_ID, header_names.ATTEMPT, header_names.EVENT_TYPE})
_TEST_HEADER = (header_names.TEST, "true")


def send(config: EndpointConfig, message: Message) -> SentRequest:
    """Sign and send one message, and wait for the response. See `exchange()`."""
    return run_steps(exchange(config, message), transport().post)


def exchange(config: EndpointConfig, message: Message) -> Steps[SentRequest]:
    """Sign a message, yield its request, and return the result.

    If `config.error_code` is set, that error is returned without a request. `result.error` is empty after a
    2xx response, unless a chat service reports an error in it.
    """
    if config.error_code:
        return SentRequest(AttemptResult(error=config.error_code))
    try:
        if config.secret_scope is not None:
            config = yield from resolve_config(config, message.timestamp)
        if uses_key_service(config):
            signatures = yield from sign_in_thread(config, lambda: sign_message(config, message))
        else:
            signatures = sign_message(config, message)
        headers = build_request_headers(config, message, signatures)
    except HEADER_ERRORS as error:
        return SentRequest(get_header_failure(error))
    digest = hashlib.sha256(message.content.body).digest()
    result = yield from _send_request(config, config.method, headers, message.content.body)
    if config.chat is not None:
        result = _truncate_body(interpret_response(config.chat, result), config.policy.reply_bytes)
    if message.timestamp >= config.certificate_expires_at and result.error in _CERTIFICATE_REJECTION_ERRORS:
        result = replace(result, detail="client_certificate_expired")
    names = [name for name, _ in config.headers]
    if message.is_test:
        names.append(header_names.TEST)
    summary = format_summary(message.timestamp, config.method, names, message.traceparent)
    return SentRequest(result, serialize_signatures(signatures), digest, summary)


def get_header_failure(error: Exception) -> AttemptResult:
    """Return the result of an attempt that raised one of `HEADER_ERRORS`."""
    if isinstance(error, CredentialError | ExtensionError):
        return error.result
    if isinstance(error, SigningError):
        return AttemptResult(error="secret_unavailable", detail=error.code)
    return AttemptResult(error="invalid_url", detail="header")


def _truncate_body(result: AttemptResult, max_bytes: int) -> AttemptResult:
    if len(result.body) <= max_bytes:
        return result
    return replace(result, body=result.body[:max_bytes], body_complete=False)


def uses_key_service(config: EndpointConfig) -> bool:
    """Return whether signing for this endpoint calls the key service."""
    return current().KEY_SERVICE is not None and any(
        isinstance(key.signing.key, ServiceKey) for key in config.keys
    )


def sign_in_thread(config: EndpointConfig, sign: Callable[[], T]) -> Steps[T]:
    """Call `sign` outside the worker's loop, where a slow key service would delay every endpoint.

    Raises OutOfResources if no thread becomes free in time. The delivery is then released without an attempt.
    """
    deadline = time.monotonic() + MAX_THREAD_WAIT_SECONDS

    def work() -> T:
        if time.monotonic() > deadline:
            raise OutOfResources
        return sign()

    # The calls with the same `BlockingCall.owner` can use only a share of the threads. All key service calls
    # have the owner "key-service", so that an unresponsive key service cannot occupy the threads that
    # deliveries to brokers need.
    result: T = yield BlockingCall("key-service", work)
    return result


def sign_message(config: EndpointConfig, message: Message) -> Headers:
    """Return the signature headers for a message. Raises SigningError or ExtensionError."""
    settings = current()
    unsigned = UnsignedRequest(
        id=message.event_id,
        timestamp=message.timestamp,
        body=message.content.body,
        method=config.method,
        url=config.secret_url or config.url,
        content_type=message.content.media_type,
        hash_header=settings.SHA256_HEADER,
        endpoint=config.info,
        event_type=message.event_type,
    )
    keys, schemes = config.signing_keys(message.timestamp), load_schemes(settings.SIGNATURE_SCHEMES).items
    try:
        return sign_request(unsigned, keys, schemes)
    except SigningError:
        if missing_schemes := {name for key in keys for name in key.schemes} - schemes.keys():
            fail(
                "signature_scheme",
                f'The scheme "{min(missing_schemes)}" is not available. Check WEBHOOKS["SIGNATURE_SCHEMES"].',
            )
        raise


def _send_request(config: EndpointConfig, method: str, headers: Headers, body: bytes) -> Steps[AttemptResult]:
    """Yield a request to the endpoint's URL, with an OAuth token if the endpoint needs one."""
    request = Request(
        url=config.secret_url or config.url,
        method=method,
        headers=headers,
        body=body,
        connect_timeout=config.policy.connect_timeout,
        total_timeout=config.policy.total_timeout,
        reply_bytes=max(config.policy.reply_bytes, MIN_RESPONSE_BYTES if config.chat else 0),
        secrets=config.secret_values,
        owner=config.owner,
        certificates=config.certificates,
    )
    if config.oauth is not None:
        return (yield from oauth.send_with_token(request, config.oauth))
    result: AttemptResult = yield request
    return result


def get_origin() -> str:
    """Return the host of SITE_URL, which identifies this sender in the CloudEvents validation handshake."""
    return (urlsplit(current().SITE_URL or "").hostname or "").lower()


def send_handshake(config: EndpointConfig) -> AttemptResult:
    """Send the OPTIONS request of the CloudEvents validation handshake, which is part of a test."""
    try:
        config = run_steps(resolve_config(config, time.time()), transport().post)
    except CredentialError as error:
        return error.result
    headers = (
        ("User-Agent", current().user_agent or USER_AGENT),
        (header_names.ORIGIN, get_origin()),
        _TEST_HEADER,
        *config.headers,
    )
    return run_steps(_send_request(config, "OPTIONS", headers, b""), transport().post)


# Only this many characters of a `sha256=` signature are stored. That signature covers no timestamp, so anyone
# who could read all of it could replay the request.
STORED_SIGNATURE_LENGTH = 23
# These headers are stored in full, because they belong to built-in schemes that sign a timestamp.
_STORED_HEADERS = frozenset(
    {
        *("content-digest", "signature", "signature-input", "svix-id", "svix-signature", "svix-timestamp"),
        *("django-webhook-request-timestamp", "django-webhook-signature-v1", "django-webhook-uuid"),
    }
)


def serialize_signatures(signatures: Headers) -> str:
    """Format a request's signatures for storage with its attempt.

    A signature that covers neither the ID nor the timestamp is truncated, because anyone who reads it could
    replay the event. The values of a custom scheme are omitted, because they can contain the secret itself.
    """
    return "\n".join(
        value if name == header_names.SIGNATURE else f"{name}: {_redact_signature(name, value)}"
        for name, value in signatures
    )


def _redact_signature(name: str, value: str) -> str:
    if value.startswith("sha256="):
        return f"{value[:STORED_SIGNATURE_LENGTH]}…"
    # Custom schemes often use the header name `Signature` too. The value identifies the built-in RFC 9421
    # schemes, whose signature labels start with "webhook".
    is_custom = name.lower() == "signature" and not value.startswith("webhook")
    return value if name.lower() in _STORED_HEADERS and not is_custom else "…"


def format_signature_headers(stored: str) -> list[str]:
    """Convert an attempt's stored signatures to header lines."""
    return [line if ": " in line else f"{header_names.SIGNATURE}: {line}" for line in stored.splitlines()]


def build_request_headers(config: EndpointConfig, message: Message, signatures: Headers) -> Headers:
    """Return all headers for a request, with the custom headers last.

    A custom header never replaces a built-in one. Raises InvalidValue if a stored header is invalid.
    """
    headers = (
        ("Content-Type", message.content.media_type),
        ("User-Agent", current().user_agent or USER_AGENT),
        *build_webhook_headers(config, message, signatures),
        *(((header_names.ORIGIN, get_origin()),) if current().URL_PROOF == "handshake" else ()),
        *message.content.headers,
    )
    if message.is_test:  # A project's own format or scheme may have a header with this name.
        headers = (*(header for header in headers if header[0].lower() != header_names.TEST), _TEST_HEADER)
    if not config.headers:
        return headers
    return (
        *headers,
        *header_names.select_sendable_headers(config.headers, {name.lower() for name, _ in headers}),
    )


def build_webhook_headers(config: EndpointConfig, message: Message, signatures: Headers) -> Headers:
    """Return the metadata and signature headers, which are the same for HTTP endpoints and brokers."""
    headers = (
        (header_names.ID, message.event_id),
        (header_names.TIMESTAMP, str(message.timestamp)),
        *signatures,
        (header_names.DELIVERY_ID, message.attempt_id),
        (header_names.ENDPOINT_ID, config.public_id),
        (header_names.ATTEMPT, str(message.number)),
        (header_names.EVENT_TYPE, message.event_type),
        *(((header_names.TRACEPARENT, message.traceparent),) if message.traceparent else ()),
    )
    if message.is_array:
        return tuple(header for header in headers if header[0] not in _SINGLE_EVENT_HEADERS)
    return headers


_transport = PerProcess(lambda: build_transport(get_net_options()))


def transport() -> Transport:
    """Return the process's transport."""
    return _transport.get()


def reset() -> None:
    """Discard the transport after a change of settings."""
    _transport.present = None
