"""The `https` destination: one signed request per event. Never raises; every fault is a result."""

import hashlib
import os
import threading
import time
from collections.abc import Callable
from dataclasses import replace
from typing import TypeVar
from urllib.parse import urlsplit

from ..conf import current
from ..core import headers as names
from ..core.faults import Fault
from ..core.signing import SigningError, Unsigned, sign_request
from ..core.states import AttemptResult
from ..exceptions import OutOfResources
from ..net.request import USER_AGENT, Request
from ..net.transport import Transport, build_transport
from . import oauth
from .base import Message, Sent, Steps, Waiting, carry_out
from .config import EndpointConfig
from .key_service import ServiceKey
from .network import net_options

T = TypeVar("T")
# Seconds. This is well below the margin that a lease has beyond the request timeout.
MAX_THREAD_WAIT = 5.0

Headers = tuple[tuple[str, str], ...]
# How receivers refuse a client certificate.
_REFUSALS = frozenset({"tls", "reset", "status_4xx"})


def send(config: EndpointConfig, message: Message) -> Sent:
    """Sign and send one message, and wait for the answer; see `exchange`."""
    return carry_out(exchange(config, message), transport().post)


def exchange(config: EndpointConfig, message: Message) -> Steps[Sent]:
    """Sign one message, give out its request, and take in what came back.

    Args:
        config: the endpoint; a `fault` in it is returned without a request.
        message: the event and the marks of this attempt.

    Returns:
        Sent; `result.error` is an error code, and empty after a 2xx.
    """
    if config.fault:
        return Sent(AttemptResult(error=config.fault))
    try:
        if uses_key_service(config):
            signed = yield from sign_in_thread(config, lambda: signatures(config, message))
        else:
            signed = signatures(config, message)
        headers = request_headers(config, message, signed)
    except SigningError as error:
        return Sent(AttemptResult(error="secret_unavailable", detail=error.code))
    except Fault:
        return Sent(AttemptResult(error="invalid_url", detail="header"))
    digest = hashlib.sha256(message.content.body).digest()
    result = yield from _ask(config, config.method, headers, message.content.body)
    if message.timestamp >= config.certified_until and result.error in _REFUSALS:
        result = replace(result, detail="client_certificate_expired")
    return Sent(result, evidence(signed), digest)


def uses_key_service(config: EndpointConfig) -> bool:
    """Return whether signing for this endpoint calls the key service."""
    return current().KEY_SERVICE is not None and any(
        isinstance(key.signing.key, ServiceKey) for key in config.keys
    )


def sign_in_thread(config: EndpointConfig, sign: Callable[[], T]) -> Steps[T]:
    """Call `sign` outside the worker's loop, where a slow key service would delay every endpoint.

    Raises OutOfResources if no thread becomes free in time. The delivery is then released without an attempt.
    """
    deadline = time.monotonic() + MAX_THREAD_WAIT

    def work() -> T:
        if time.monotonic() > deadline:
            raise OutOfResources
        return sign()

    # All calls share one owner, so that a stalled service leaves most threads to the brokers.
    result: T = yield Waiting("key-service", work)
    return result


def signatures(config: EndpointConfig, message: Message) -> Headers:
    """Return the headers that sign a message. Raises SigningError."""
    unsigned = Unsigned(
        id=message.event_id,
        timestamp=message.timestamp,
        body=message.content.body,
        method=config.method,
        url=config.url,
        content_type=message.content.media_type,
        hash_header=current().SHA256_HEADER,
    )
    return sign_request(unsigned, config.signing_keys(message.timestamp))


def _ask(config: EndpointConfig, method: str, headers: Headers, body: bytes) -> Steps[AttemptResult]:
    """Give out a request to the endpoint's URL."""
    request = Request(
        url=config.url,
        method=method,
        headers=headers,
        body=body,
        connect_timeout=config.policy.connect_timeout,
        total_timeout=config.policy.total_timeout,
        reply_bytes=config.policy.reply_bytes,
        secrets=config.sealed,
        owner=config.owner,
        certificates=config.certificates,
    )
    if config.oauth is not None:
        return (yield from oauth.exchange(request, config.oauth))
    result: AttemptResult = yield request
    return result


def origin() -> str:
    """Return the name by which receivers know us in the handshake of CloudEvents: the host of SITE_URL."""
    return (urlsplit(current().SITE_URL or "").hostname or "").lower()


def ask_options(config: EndpointConfig) -> AttemptResult:
    """Ask a receiver by OPTIONS whether it wants our events."""
    headers = (("User-Agent", USER_AGENT), (names.ORIGIN, origin()), *config.headers)
    return carry_out(_ask(config, "OPTIONS", headers, b""), transport().post)


# Of a signature that anybody could use again.
KEPT = 23


def evidence(signatures: Headers) -> str:
    """Return the signatures of a request as its attempt keeps them.

    One that covers neither id nor time is cut: whoever could read it could send the event again in our name.
    """
    return "\n".join(
        value if name == names.SIGNATURE else f"{name}: {_shown(value)}" for name, value in signatures
    )


def _shown(signature: str) -> str:
    return f"{signature[:KEPT]}…" if signature.startswith("sha256=") else signature


def signature_headers(kept: str) -> list[str]:
    """Return what an attempt keeps of the signatures as header lines."""
    return [line if ": " in line else f"{names.SIGNATURE}: {line}" for line in kept.splitlines()]


def request_headers(config: EndpointConfig, message: Message, signatures: Headers) -> Headers:
    """Return all headers of one request, custom ones last.

    A custom header never replaces one of ours. Raises Fault if a stored header is invalid.
    """
    headers = (
        ("Content-Type", message.content.media_type),
        ("User-Agent", USER_AGENT),
        *marks(config, message, signatures),
        *(((names.ORIGIN, origin()),) if current().URL_PROOF == "handshake" else ()),
        *message.content.headers,
    )
    if not config.headers:
        return headers
    return (*headers, *names.sendable(config.headers, {name.lower() for name, _ in headers}))


def marks(config: EndpointConfig, message: Message, signatures: Headers) -> Headers:
    """Return what a webhook says of itself, to HTTP servers and to brokers alike."""
    return (
        (names.ID, message.event_id),
        (names.TIMESTAMP, str(message.timestamp)),
        *signatures,
        (names.DELIVERY_ID, message.attempt_id),
        (names.ENDPOINT_ID, config.public_id),
        (names.ATTEMPT, str(message.number)),
        (names.EVENT_TYPE, message.event_type),
        *(((names.TRACEPARENT, message.traceparent),) if message.traceparent else ()),
    )


_transport: Transport | None = None
_making = threading.Lock()


def transport() -> Transport:
    """Return the process's transport."""
    global _transport
    if _transport is None:
        with _making:
            if _transport is None:
                _transport = build_transport(net_options())
    return _transport


def reset() -> None:
    """Forget the transport; its settings changed."""
    global _transport
    _transport = None


def _after_fork() -> None:
    """Another thread may have held the lock. The transport stays: it notices a fork itself."""
    global _making
    _making = threading.Lock()


os.register_at_fork(after_in_child=_after_fork)
