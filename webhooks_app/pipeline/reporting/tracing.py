"""Create OpenTelemetry spans for events. No other module imports OpenTelemetry.

Callers check the TRACING setting first, so OpenTelemetry is not imported while it is off. The outbox entry
stores the `traceparent` of its `emit()` call, so spans in other processes join the same trace. Errors from
tracers and exporters are logged and do not affect deliveries.
"""

import logging
from collections.abc import Collection, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import replace
from datetime import datetime
from functools import cache, lru_cache
from typing import TYPE_CHECKING, Any
from urllib.parse import urlsplit

from django.db.models import OuterRef, Subquery
from django.db.models.functions import Coalesce

from ... import __version__
from ...conf import current
from ...core.addresses.ssrf import split_seed_urls
from ...core.http.headers import TRACEPARENT
from ...core.states import CANCELLED
from ...db.outbox import skip_if_unavailable
from ...destinations import batches, https
from ...destinations.base import Message, SentRequest, Steps
from ...destinations.config import EndpointConfig
from ...models import Event, OutboxEntry
from ...runtime.logs import LogLimiter

if TYPE_CHECKING:
    from opentelemetry.context import Context
    from opentelemetry.trace import Span, Tracer

    from ..emitting.emit import Draft
    from ..fan_out.entries import Entry
    from ..work import FailedDelivery

logger = logging.getLogger("webhooks_app.pipeline")

Attributes = Mapping[str, str | float]


@contextmanager
def trace_emit(drafts: Sequence["Draft"]) -> Iterator[Sequence["Draft"]]:
    """Open a span for an `emit()` call, and yield the drafts with its `traceparent`."""
    attributes: dict[str, str | int] = {"webhook.events": len(drafts)}
    if len({each.type for each in drafts}) == 1:
        attributes["webhook.event_type"] = drafts[0].type
    span = _Span("webhook.emit", "PRODUCER", attributes)
    try:
        yield [replace(each, traceparent=span.traceparent) for each in drafts]
    except Exception as error:
        span.end(type(error).__name__)
        raise
    span.end()


def trace_fan_out(
    entry: "Entry", *, deliveries: int = 0, started_ns: int | None = None, error: str = ""
) -> None:
    """Record a span for an event's fan-out. `started_ns` is a Unix timestamp in nanoseconds."""
    attributes: Attributes = {
        "webhook.event_id": entry.event_id,
        "webhook.event_type": entry.type,
        "webhook.deliveries": deliveries,
    }
    _Span("webhook.fan_out", "CONSUMER", attributes, parent=entry.traceparent, started_ns=started_ns).end(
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


def _start_attempt_span(
    config: EndpointConfig,
    message: Message,
    parent: str | None,
    *,
    kind: str,
    extra: Attributes | None = None,
) -> "_Span":
    """Start the span of one attempt."""
    attributes: Attributes = {
        **_get_server_attributes(config.url),
        **(extra or {}),
        "url.full": config.display_url,
        "webhook.id": config.public_id,
        "webhook.event_id": message.event_id,
        "webhook.event_type": message.event_type,
        "webhook.attempt": message.number,
    }
    return _Span("webhook.attempt", kind, attributes, parent=parent)


def trace_failures(
    deliveries: Collection["FailedDelivery"],
    endpoints: Mapping[int, str],
    events: Mapping[int, str],
    now: datetime,
) -> None:
    """Record a span for each failed delivery that was not canceled.

    `endpoints` and `events` map primary keys to public IDs.
    """
    failed = [each for each in deliveries if each.state != CANCELLED]
    origins: dict[int, tuple[str, str | None]] = {}
    with _suppress_errors:  # If this fails, the spans are recorded without a parent.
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
        _Span("webhook.given_up", "INTERNAL", attributes, parent=parent).end(each.error or each.state)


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
    """Return the first host and port of a URL."""
    try:
        parts = urlsplit(split_seed_urls(url)[0])
        port = parts.port or (80 if parts.scheme == "http" else 443)
    except ValueError:  # No request is sent to an invalid URL.
        return {}
    return {"server.address": parts.hostname or "", "server.port": port}


class _ErrorSuppressor:
    """A context manager that suppresses tracing errors and logs at most one per minute."""

    _log_limiter = LogLimiter()

    def __enter__(self) -> None: ...

    def __exit__(self, kind: object, error: BaseException | None, _: object) -> bool:
        if isinstance(error, Exception) and self._log_limiter.allow():
            logger.warning("Tracing failed: %s", type(error).__name__, exc_info=error)
        return isinstance(error, Exception)


_suppress_errors = _ErrorSuppressor()


class _Span:
    """A span that never raises. `traceparent` is None if no tracer is configured."""

    def __init__(
        self,
        name: str,
        kind: str,
        attributes: Attributes,
        *,
        parent: str | None = None,
        started_ns: int | None = None,
    ) -> None:
        self.traceparent: str | None = None
        self._span: Span | None = None
        with _suppress_errors:
            from opentelemetry.trace import SpanKind

            # Without a parent, the span joins the caller's current trace, such as that of a web request.
            context = None if parent is None else _extract_context(parent)
            self._span = _tracer().start_span(
                name, context, SpanKind[kind], attributes, start_time=started_ns
            )
            ids = self._span.get_span_context()
            if ids.is_valid:
                self.traceparent = f"00-{ids.trace_id:032x}-{ids.span_id:016x}-{ids.trace_flags:02x}"

    def end(self, error: str = "", attributes: Attributes | None = None) -> None:
        """End the span, and mark it as failed if there is an error code."""
        with _suppress_errors:
            if self._span is None:
                return
            if attributes:
                self._span.set_attributes(attributes)
            if error:
                from opentelemetry.trace import StatusCode

                self._span.set_attribute("error.type", error)
                self._span.set_status(StatusCode.ERROR, error)
            self._span.end()


@cache
def _tracer() -> "Tracer":
    from opentelemetry import trace

    return trace.get_tracer("webhooks_app", __version__)


@lru_cache(maxsize=1024)
def _extract_context(traceparent: str) -> "Context":
    """Return the context of a span in another process. An invalid `traceparent` gives an empty context."""
    from opentelemetry.trace.propagation.tracecontext import TraceContextTextMapPropagator

    return TraceContextTextMapPropagator().extract({TRACEPARENT: traceparent})


@contextmanager
def suppress_instrumentation() -> Iterator[None]:
    """Suppress the instrumentation of HTTP libraries, which would add a duplicate span with the full URL."""
    token: Any = None
    with _suppress_errors:
        from opentelemetry import context

        token = context.attach(context.set_value("suppress_instrumentation", True))
    try:
        yield
    finally:
        if token is not None:
            context.detach(token)
