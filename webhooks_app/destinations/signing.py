"""A message's signatures and metadata headers, which HTTP endpoints, brokers and pull endpoints share."""

import time
from collections.abc import Callable

from ..conf import current
from ..core.extensions import ExtensionError
from ..core.http import headers as header_names
from ..core.signing import SigningError, UnsignedRequest, sign_request
from ..core.states import AttemptResult
from ..core.validation import InvalidValue
from ..exceptions import OutOfResources
from .base import BlockingCall, Message, Steps
from .config import EndpointConfig
from .extensions import fail, load_schemes
from .key_service import ServiceKey
from .lookups import CredentialError

# How long signing can wait for a free thread. A worker's lease on a delivery lasts for the request timeout
# plus a margin. This wait must stay well below that margin, or the lease could expire and another worker
# could send the delivery again.
MAX_THREAD_WAIT_SECONDS = 5.0

Headers = tuple[tuple[str, str], ...]
# The exceptions from resolving secrets, signing and building headers.
HEADER_ERRORS = (CredentialError, ExtensionError, SigningError, InvalidValue)
# These headers would have a different value for each event of a batch.
_SINGLE_EVENT_HEADERS = frozenset({header_names.DELIVERY_ID, header_names.ATTEMPT, header_names.EVENT_TYPE})


def uses_key_service(config: EndpointConfig) -> bool:
    """Return whether signing for this endpoint calls the key service."""
    return current().KEY_SERVICE is not None and any(
        isinstance(key.signing.key, ServiceKey) for key in config.keys
    )


def sign_in_thread[T](config: EndpointConfig, sign: Callable[[], T]) -> Steps[T]:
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


def get_header_failure(error: Exception) -> AttemptResult:
    """Return the result of an attempt that raised one of `HEADER_ERRORS`."""
    if isinstance(error, CredentialError | ExtensionError):
        return error.result
    if isinstance(error, SigningError):
        return AttemptResult(error="secret_unavailable", detail=error.code)
    return AttemptResult(error="invalid_url", detail="header")
