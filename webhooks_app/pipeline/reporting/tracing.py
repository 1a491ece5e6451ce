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
from ...core.states import CANCELLED
from ...db.outbox import skip_if_unavailable
from ...destinations import batches, https
from ...destinations.base import Message, SentRequest, Steps
from ...destinations.config import EndpointConfig
from ...models import Event, OutboxEntry
from .spans import Attributes, SafeSpan, suppress_errors

if TYPE_CHECKING:
    from ..fan_out.entries import Entry
    from ..work import FailedDelivery


def trace_fan_out(
    entry: Entry, *, deliveries: int = 0, started_ns: int | None = None, error: str = ""
) -> None:
    """Record a span for an event's fan-out. `started_ns` is a Unix timestamp in nanoseconds."""
    attributes: Attributes = {
        "webhook.event_id": entry.event_id,
        "webhook.event_type": entry.type,
        "webhook.deliveries": deliveries,
    }
    SafeSpan("webhook.fan_out", "CONSUMER", attributes, parent=entry.traceparent, started_ns=started_ns).end(
        error
    )


def exchange(config: EndpointConfig, message: Message, parent: str | None) -> Steps[SentRequest]:
    """Send an HTTP message within a span, and include the span's `traceparent` in the request."""
    span = _start_attempt_span(
        config, message, parent, kind="CLIENT", extra={"http.request.method": config.method}
    )
    if span.traceparent is None:  # No working tracer is configured.
        return (yield from https.exchange(config, message))
    try:
        sent = yield from https.exchange(config, replace(message, traceparent=span.traceparent))
    except Exception as error:
        span.end(type(error).__name__)
        raise
    status = sent.result.http_status
    span.end(sent.result.error, {} if status is None else {"http.response.status_code": status})
    return replace(sent, traceparent=span.traceparent)


def exchange_batch(
    config: EndpointConfig, messages: Sequence[Message], parents: Sequence[str | None], **limits: Any
) -> Steps[list[SentRequest | None]]:
    """Send a batch, with one span for each message."""
    spans = [
        _start_attempt_span(config, message, parent, kind="PRODUCER")
        for message, parent in zip(messages, parents, strict=True)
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
        span.end(sent.result.error if sent else "not_sent")
    return [
        sent and replace(sent, traceparent=span.traceparent)
        for span, sent in zip(spans, results, strict=True)
    ]


def trace_offer(config: EndpointConfig, message: Message, parent: str | None) -> str | None:
    """Record a span for a message that a consumer pulls, and return the span's `traceparent`."""
    span = _start_attempt_span(config, message, parent, kind="PRODUCER")
    span.end()
    return span.traceparent


def _start_attempt_span(
    config: EndpointConfig,
    message: Message,
    parent: str | None,
    *,
    kind: str,
    extra: Attributes | None = None,
) -> SafeSpan:
    """Start the span of one attempt."""
    attributes: Attributes = {
        **(_get_server_attributes(config.url) if config.url else {}),
        **(extra or {}),
        "webhook.id": config.public_id,
        "webhook.event_id": message.event_id,
        "webhook.event_type": message.event_type,
        "webhook.attempt": message.number,
    }
    return SafeSpan("webhook.attempt", kind, attributes, parent=parent)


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
    origins: dict[int, tuple[str, str | None]] = {}
    with suppress_errors:  # If this fails, the spans are recorded without a parent.
        origins = _read_origins({each.event_id for each in failed})
    for each in failed:
        event_type, parent = origins.get(each.event_id, ("", None))
        attributes: Attributes = {
            "webhook.id": endpoints.get(each.endpoint_id, ""),
            "webhook.event_id": events.get(each.event_id, ""),
            "webhook.event_type": event_type,
            "webhook.attempts": each.attempts,
            "webhook.state": each.state,
            "webhook.event_age_seconds": round(max(0.0, now.timestamp() - each.occurred), 3),
        }
        SafeSpan("webhook.given_up", "INTERNAL", attributes, parent=parent).end(each.error or each.state)


def _read_origins(event_keys: Collection[int]) -> dict[int, tuple[str, str | None]]:
    """Return each event's type and `traceparent`. A replay copy uses the `traceparent` of its original."""
    original = Event.objects.filter(pk=OuterRef("replay_of")).values("public_id")
    events = Event.objects.using(current().DATABASE).filter(pk__in=event_keys)
    rows = list(events.values_list("pk", "type", Coalesce(Subquery(original), "public_id")))
    traceparents: dict[str, str | None] = {}
    for alias in current().OUTBOX_DATABASES:
        entries = OutboxEntry.objects.using(alias).filter(event_id__in={event_id for _, _, event_id in rows})
        with skip_if_unavailable(alias):
            traceparents.update(entries.values_list("event_id", "traceparent"))
    return {key: (event_type, traceparents.get(event_id)) for key, event_type, event_id in rows}


@lru_cache(maxsize=4096)
def _get_server_attributes(url: str) -> Attributes:
    """Return the origin of a URL's first host. Its path and query can be the receiver's only credential."""
    try:
        parts = urlsplit(split_seed_urls(url)[0])
        port = parts.port or (80 if parts.scheme == "http" else 443)
    except ValueError:  # No request is sent to an invalid URL.
        return {}
    origin = f"{parts.scheme}://{parts.netloc.rpartition('@')[2]}"
    return {"url.full": origin, "server.address": parts.hostname or "", "server.port": port}
