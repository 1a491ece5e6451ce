"""Trace the work of a worker: fan-outs, attempts and failed deliveries. See `spans`."""

from collections.abc import Collection, Mapping, Sequence
from dataclasses import replace
from datetime import datetime
from functools import lru_cache
from typing import TYPE_CHECKING, Any
from urllib.parse import urlsplit

from django.db.models import OuterRef, Subquery
from django.db.models.functions import Coalesce

from ...conf import current
from ...core.addresses.ssrf import split_seed_urls
from ...core.states import CANCELLED, AttemptResult
from ...db.outbox import skip_if_unavailable
from ...destinations import batches, https
from ...destinations.base import Message, SentRequest, Steps
from ...destinations.config import EndpointConfig
from ...destinations.kinds import get_broker
from ...models import Event, OutboxEntry
from ..work import FailedDelivery, Payload
from .spans import Attributes, Origin, SafeSpan, suppress_errors

if TYPE_CHECKING:
    from ..fan_out.entries import Entry

_HTTP_PORTS = {"http": 80, "https": 443}


def trace_fan_out(
    entry: Entry, *, deliveries: int = 0, started_ns: int | None = None, error: str = ""
) -> None:
    """Record a span for an event's fan-out. `started_ns` is a Unix timestamp in nanoseconds."""
    attributes: Attributes = {
        "webhook.event_id": entry.event_id,
        "webhook.event_type": entry.type,
        "webhook.deliveries": deliveries,
    }
    SafeSpan("webhook.fan_out", "CONSUMER", attributes, origin=entry, started_ns=started_ns).end(error)


def exchange(config: EndpointConfig, message: Message, origin: Origin) -> Steps[SentRequest]:
    """Send an HTTP message within a span, and include the span's `traceparent` in the request."""
    span = _start_attempt_span(config, message, origin)
    if span.traceparent is None:  # No working tracer is configured.
        return (yield from https.exchange(config, message))
    try:
        sent = yield from https.exchange(config, replace(message, traceparent=span.traceparent))
    except Exception as error:
        span.end(type(error).__name__)
        raise
    _end_attempt_span(span, config, sent.result)
    return replace(sent, traceparent=span.traceparent)


def exchange_batch(
    config: EndpointConfig, messages: Sequence[Message], origins: Sequence[Origin], **limits: Any
) -> Steps[list[SentRequest | None]]:
    """Send a batch, with one span for each message."""
    spans = [
        _start_attempt_span(config, message, origin)
        for message, origin in zip(messages, origins, strict=True)
    ]
    traced = [
        replace(message, traceparent=span.traceparent) for message, span in zip(messages, spans, strict=True)
    ]
    try:
        results = yield from batches.exchange(config, traced, **limits)
    except Exception as error:
        for span in spans:
            span.end(type(error).__name__)
        raise
    for span, sent in zip(spans, results, strict=True):
        _end_attempt_span(span, config, sent.result if sent else AttemptResult(error="not_sent"))
    return [
        sent and replace(sent, traceparent=span.traceparent)
        for span, sent in zip(spans, results, strict=True)
    ]


def trace_offer(config: EndpointConfig, message: Message, origin: Origin) -> str | None:
    """Record a span for a message that a consumer pulls, and return the span's `traceparent`."""
    with _start_attempt_span(config, message, origin) as span:
        return span.traceparent


def _start_attempt_span(config: EndpointConfig, message: Message, origin: Origin) -> SafeSpan:
    """Start the span of one attempt."""
    is_http = _is_http(config)
    attributes: Attributes = {
        **(_get_server_attributes(config.url) if config.url else {}),
        **({"http.request.method": config.method} if is_http else {}),
        "webhook.id": config.public_id,
        "webhook.event_id": message.event_id,
        "webhook.event_type": message.event_type,
        "webhook.attempt": message.number,
    }
    return SafeSpan("webhook.attempt", "CLIENT" if is_http else "PRODUCER", attributes, origin=origin)


def _end_attempt_span(span: SafeSpan, config: EndpointConfig, result: AttemptResult) -> None:
    status = result.http_status if _is_http(config) else None
    span.end(result.error, {} if status is None else {"http.response.status_code": status})


def _is_http(config: EndpointConfig) -> bool:
    return config.url.startswith(("http://", "https://"))


def trace_failures(
    deliveries: Collection[FailedDelivery],
    endpoints: Mapping[int, str],
    events: Mapping[int, str],
    now: datetime,
) -> None:
    """Record a span for each failed delivery that was not canceled.

    `endpoints` and `events` map primary keys to public IDs.
    """
    failed = [each for each in deliveries if each.state != CANCELLED]
    origins: dict[int, Payload] = {}
    with suppress_errors:  # If this fails, the spans are recorded without a parent.
        origins = _read_origins({each.event_id for each in failed})
    for each in failed:
        origin = origins.get(each.event_id)
        attributes: Attributes = {
            "webhook.id": endpoints.get(each.endpoint_id, ""),
            "webhook.event_id": events.get(each.event_id, ""),
            "webhook.event_type": origin.type if origin else "",
            "webhook.attempts": each.attempts,
            "webhook.state": each.state,
            "webhook.event_age_seconds": round(max(0.0, now.timestamp() - each.occurred), 3),
        }
        SafeSpan("webhook.given_up", "INTERNAL", attributes, origin=origin).end(each.error or each.state)


def _read_origins(event_keys: Collection[int]) -> dict[int, Payload]:
    """Return the events without their bodies. A replay copy has the trace context of its original."""
    original = Event.objects.filter(pk=OuterRef("replay_of")).values("public_id")
    events = Event.objects.filter(pk__in=event_keys)
    rows = events.values_list("pk", "type", "tenant_id", Coalesce(Subquery(original), "public_id"))
    origins = {
        key: Payload(event_id, event_type, None, tenant_id=tenant_id)
        for key, event_type, tenant_id, event_id in rows
    }
    contexts: dict[str, list[str | None]] = {}
    for alias in current().OUTBOX_DATABASES:
        entries = OutboxEntry.objects.using(alias).filter(
            event_id__in={each.event_id for each in origins.values()}
        )
        with skip_if_unavailable(alias):
            stored = entries.values_list("event_id", "traceparent", "tracestate")
            contexts.update({event_id: context for event_id, *context in stored})
    for origin in origins.values():
        origin.traceparent, origin.tracestate = contexts.get(origin.event_id, (None, None))
    return origins


@lru_cache(maxsize=4096)
def _get_server_attributes(url: str) -> Attributes:
    """Return the origin of a URL's first host. Its path and query can be the receiver's only credential."""
    try:
        parts = urlsplit(split_seed_urls(url)[0])
        broker = None if parts.scheme in _HTTP_PORTS else get_broker(url)
        port = parts.port or (broker.ports if broker else _HTTP_PORTS).get(parts.scheme)
    except ValueError:  # No request is sent to an invalid URL.
        return {}
    origin = f"{parts.scheme}://{parts.netloc.rpartition('@')[2]}"
    return {
        "url.full": origin,
        "server.address": parts.hostname or "",
        **({"server.port": port} if port else {}),
    }
