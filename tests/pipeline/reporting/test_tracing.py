"""Tracing from the emitting request to the receiver, with the real OpenTelemetry SDK."""

import sys
from collections.abc import Callable, Iterator
from datetime import timedelta
from typing import Any

import pytest
from django.db import transaction
from django.utils import timezone
from opentelemetry import baggage, context, trace
from opentelemetry.instrumentation.urllib3 import URLLib3Instrumentor
from opentelemetry.instrumentation.utils import is_instrumentation_enabled
from opentelemetry.sdk.trace import ReadableSpan, TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter
from opentelemetry.trace import SpanKind, StatusCode
from opentelemetry.trace.propagation.tracecontext import TraceContextTextMapPropagator

from tests.pipeline.loopback import endpoint_at, serve
from tests.support.actions.builders import OPERATOR
from tests.support.net.servers import OK, Server, answers
from tests.support.pipeline.driving import committed, committed_in_both, run_pipeline, waiting
from tests.support.pipeline.factories import EndpointFactory, emit_for
from tests.support.pipeline.fixtures import Clock
from tests.support.pipeline.receiver import Receiver, headers_of, reply
from tests.support.providers.requests import NOW, REQUESTS
from webhooks_app import endpoints, on_event, signals
from webhooks_app.actions.deliveries.attempt import send_test
from webhooks_app.actions.deliveries.cancel import cancel
from webhooks_app.actions.deliveries.replay import replay
from webhooks_app.actions.retention.erase import erase
from webhooks_app.destinations import memory
from webhooks_app.events import emit
from webhooks_app.exceptions import InvalidEvent
from webhooks_app.inbound import webhook_handler
from webhooks_app.inbound.processing import process_due
from webhooks_app.inbound.providers import PROVIDERS, InboundRequest
from webhooks_app.inbound.store import store_request
from webhooks_app.models import Attempt, Delivery, Endpoint, OutboxEntry
from webhooks_app.pipeline.fan_out import batch
from webhooks_app.pipeline.reporting.spans import _tracer
from webhooks_app.pipeline.reporting.tracing import _get_server_attributes
from webhooks_app.worker import inline
from webhooks_app.worker.loop import Worker

__all__ = ["serve"]

Spans = Callable[[str], list[ReadableSpan]]
EXPORTER = InMemorySpanExporter()
PROCESSOR = SimpleSpanProcessor(EXPORTER)


@pytest.fixture
def spans(configure: Callable[..., None]) -> Spans:
    """Set up OpenTelemetry and enable tracing. Provide a function that returns exported spans by name."""
    # The tracer provider can be set only once per process.
    if not isinstance(trace.get_tracer_provider(), TracerProvider):
        provider = TracerProvider()
        provider.add_span_processor(PROCESSOR)
        trace.set_tracer_provider(provider)
    EXPORTER.clear()
    configure(TRACING=True)
    return lambda name: [span for span in EXPORTER.get_finished_spans() if span.name == f"webhook.{name}"]


def parent_of(span: ReadableSpan) -> int | None:
    return span.parent.span_id if span.parent else None


def error_of(span: ReadableSpan) -> str | None:
    """Return a span's error code."""
    if span.status.status_code != StatusCode.ERROR:
        return None
    assert (span.attributes or {})["error.type"] == span.status.description
    return span.status.description


def header_of(span: ReadableSpan) -> str:
    """Return the `traceparent` header value for a span."""
    own = span.get_span_context()
    return f"00-{own.trace_id:032x}-{own.span_id:016x}-{own.trace_flags:02x}"


@committed
def test_the_receiver_gets_the_trace_of_the_request_that_emitted(
    spans: Spans, serve: Callable[..., Server], worker: Callable[[], Worker], until: Callable[..., None]
):
    server = serve(answers(OK))
    endpoint = endpoint_at(server)
    worker()
    with trace.get_tracer("host").start_as_current_span("POST /orders") as request, transaction.atomic():
        event = emit("order.paid", {}, tenant=endpoint.tenant_id)
    until(lambda: spans("attempt"))

    [emitted], [fanned_out], [attempt] = map(spans, ("emit", "fan_out", "attempt"))
    assert attempt.get_span_context().trace_id == request.get_span_context().trace_id
    assert parent_of(emitted) == request.get_span_context().span_id
    assert parent_of(fanned_out) == parent_of(attempt) == emitted.get_span_context().span_id
    [(head, _)] = server.requests
    assert head.count(b"traceparent") == 1
    assert f"\r\ntraceparent: {header_of(attempt)}\r\n" in head.decode()
    assert [span.kind for span in (emitted, fanned_out, attempt)] == [
        SpanKind.PRODUCER,
        SpanKind.CONSUMER,
        SpanKind.CLIENT,
    ]
    assert error_of(attempt) is None
    assert dict(attempt.attributes or {}) == {
        "http.request.method": "POST",
        "http.response.status_code": 200,
        "url.full": f"http://hooks.customer.com:{server.port}",
        "server.address": "hooks.customer.com",
        "server.port": server.port,
        "webhook.id": endpoint.public_id,
        "webhook.event_id": event.id,
        "webhook.event_type": "order.paid",
        "webhook.attempt": 1,
        "webhook.tenant_id": endpoint.tenant_id,
    }


@pytest.mark.django_db
def test_rejected_emit_is_an_error(spans: Spans):
    with pytest.raises(InvalidEvent), transaction.atomic():
        emit("order.paid", {"price": object()})
    assert [error_of(span) for span in spans("emit")] == ["InvalidEvent"]


@pytest.mark.django_db
def test_a_failed_attempt_and_the_end_of_its_delivery_are_errors(spans: Spans, receiver: Receiver):
    endpoint = EndpointFactory()
    receiver.always(endpoint, reply(410))
    emit_for(endpoint)
    run_pipeline()
    [emitted], [attempt], [end] = map(spans, ("emit", "attempt", "given_up"))
    assert parent_of(attempt) == parent_of(end) == emitted.get_span_context().span_id
    assert error_of(attempt) == error_of(end) == "status_410"
    assert (attempt.attributes or {})["http.response.status_code"] == 410


@pytest.mark.django_db
def test_a_delivery_that_expires_unsent_is_an_error(spans: Spans, receiver: Receiver, clock: Clock):
    endpoint = EndpointFactory()
    [event] = emit_for(endpoint, expires_at=timezone.now() + timedelta(hours=1))
    clock.advance(hours=2)
    run_pipeline()
    [emitted], [end] = map(spans, ("emit", "given_up"))
    assert not receiver.requests
    assert parent_of(end) == emitted.get_span_context().span_id
    assert dict(end.attributes or {}) == {
        "error.type": error_of(end),
        "webhook.id": endpoint.public_id,
        "webhook.event_id": event.id,
        "webhook.event_type": "order.paid",
        "webhook.attempts": 0,
        "webhook.tenant_id": endpoint.tenant_id,
        "webhook.state": "expired",
        "webhook.event_age_seconds": pytest.approx(7_200, abs=120),
    }


@committed
def test_manual_cancellation_is_not_an_error(spans: Spans):
    [delivery] = waiting(EndpointFactory())
    cancel(OPERATOR, delivery)
    assert not spans("given_up")


@committed
def test_quarantined_event_is_an_error(spans: Spans, monkeypatch: pytest.MonkeyPatch):
    emit_for(EndpointFactory())
    [entry] = OutboxEntry.objects.all()
    OutboxEntry.objects.update(failures=2)
    monkeypatch.setattr(batch, "plan_batch", lambda *_: 1 / 0)
    monkeypatch.setattr(batch, "try_control_event", lambda *_: True)
    inline.fan_out()
    [fan_out] = spans("fan_out")
    assert error_of(fan_out) == "set_aside"
    assert (fan_out.attributes or {})["webhook.event_id"] == entry.event_id


@committed_in_both
def test_copies_and_second_database_events_join_trace_of_their_emit(
    spans: Spans, receiver: Receiver, configure: Callable[..., None]
):
    configure(OUTBOX_DATABASES=["default", "second"])
    endpoint = EndpointFactory()
    [event] = emit_for(endpoint, using="second")
    run_pipeline()
    receiver.always(endpoint, reply(410))
    replay(OPERATOR, endpoint, event_ids=[event.id], webhook_id="new")
    run_pipeline()
    [emitted], [first, again], [end] = map(spans, ("emit", "attempt", "given_up"))
    assert {parent_of(span) for span in (first, again, end)} == {emitted.get_span_context().span_id}
    sent = [headers_of(request)["traceparent"] for request in receiver.requests]
    assert sent == [header_of(first), header_of(again)]


@pytest.mark.django_db
def test_request_has_the_real_traceparent_and_no_baggage(spans: Spans, receiver: Receiver):
    """Version 0.1.0 allowed a custom header named traceparent."""
    forged = [{"name": "Traceparent", "value": f"00-{1:032x}-{1:016x}-01"}]
    emit_for(EndpointFactory(headers=forged))
    token = context.attach(baggage.set_baggage("user", "ann"))
    try:
        run_pipeline()
    finally:
        context.detach(token)
    [request] = receiver.requests
    assert headers_of(request).keys() & {"traceparent", "tracestate", "baggage"} == {"traceparent"}
    assert headers_of(request)["traceparent"] != forged[0]["value"]


def test_disabled_tracing_imports_sends_and_stores_nothing(
    db: None, receiver: Receiver, monkeypatch: pytest.MonkeyPatch
):
    for name in [name for name in sys.modules if name.partition(".")[0] == "opentelemetry"]:
        monkeypatch.delitem(sys.modules, name)
    endpoint = EndpointFactory()
    emit_for(endpoint)
    receiver.always(endpoint, reply(410))
    run_pipeline()
    assert "traceparent" not in headers_of(receiver.requests[0])
    assert OutboxEntry.objects.get().traceparent is None
    assert "opentelemetry" not in sys.modules


def fail(*_: object, **__: object) -> Any:
    raise RuntimeError("the exporter is broken")


def breaks(monkeypatch: pytest.MonkeyPatch) -> Iterator[Callable[[], None]]:
    """Yield each kind of telemetry failure. The last one is a missing OpenTelemetry package."""
    yield lambda: monkeypatch.setattr(EXPORTER, "export", fail)
    yield lambda: monkeypatch.setattr(PROCESSOR, "on_end", fail)
    yield lambda: monkeypatch.setattr(PROCESSOR, "on_start", fail)
    _tracer.cache_clear()
    yield lambda: monkeypatch.setitem(sys.modules, "opentelemetry", None)


@pytest.mark.django_db
def test_telemetry_errors_do_not_affect_delivery(
    spans: Spans, receiver: Receiver, monkeypatch: pytest.MonkeyPatch
):
    for number, broken in enumerate(breaks(monkeypatch), 1):
        broken()
        emit_for(EndpointFactory())
        run_pipeline()
        assert Delivery.objects.filter(state="delivered", attempts=1).count() == number


@committed
def test_erasure_removes_trace_context(spans: Spans, receiver: Receiver):
    emit_for(EndpointFactory(tenant_id="acme"), identity="ann")
    run_pipeline()
    assert OutboxEntry.objects.get().traceparent
    erase(OPERATOR, tenant_id="acme", identity_id="ann")
    inline.run_jobs()
    assert not OutboxEntry.objects.exists()


@pytest.mark.django_db
def test_a_broker_gets_the_trace_of_each_event(spans: Spans, configure: Callable[..., None]):
    configure(TRACING=True, DEV_RECEIVERS=True, DESTINATIONS=["memory"])
    endpoint = EndpointFactory(url="memory://localhost/traced", kind="memory")
    waiting(endpoint, 3)
    run_pipeline()
    records = memory.records_in("traced")
    sent = {dict(record.headers)["traceparent"].split("-")[2] for record in records}
    attempts = spans("attempt")
    assert {f"{span.context.span_id:016x}" for span in attempts} == sent
    assert len(sent) == 3
    assert {span.kind for span in attempts} == {SpanKind.PRODUCER}
    assert {parent_of(span) for span in attempts} == {span.context.span_id for span in spans("emit")}


@committed
def test_every_failed_attempt_stores_its_trace_id(spans: Spans, receiver: Receiver, clock: Clock):
    endpoint = EndpointFactory()
    receiver.always(endpoint, reply(500))
    emit_for(endpoint)
    for _ in range(5):
        run_pipeline()
        clock.advance(hours=3)
    [emitted] = spans("emit")
    assert [each.trace_id for each in Attempt.objects.all()] == [
        f"{emitted.get_span_context().trace_id:032x}"
    ] * 5


@pytest.mark.parametrize("is_tracing", [False, True])
def test_no_span_has_the_path_of_an_endpoint(
    db: None, spans: Spans, serve: Callable[..., Server], configure: Callable[..., None], is_tracing: bool
):
    server = serve(answers(OK))
    endpoint = endpoint_at(server)
    Endpoint.objects.update(url=f"{endpoint.url}/s3cr3t?token=s3cr3t")
    configure(TRACING=is_tracing, TRANSPORT="requests")
    URLLib3Instrumentor().instrument()
    try:
        emit_for(endpoint, 1)
        inline.run()
        send_test(OPERATOR, endpoint)
    finally:
        URLLib3Instrumentor().uninstrument()
    assert [b"s3cr3t" in head for head, _ in server.requests] == [True, True]
    assert "s3cr3t" not in "".join(span.to_json() for span in EXPORTER.get_finished_spans())


@pytest.mark.django_db
def test_pulled_message_carries_the_trace_of_its_event(spans, configure):
    configure(TRACING=True, PULL_ENDPOINTS=True)
    endpoint = endpoints.create_pull(["*"], "acme").endpoint
    emit_for("acme")
    inline.run()

    with trace.get_tracer("host").start_as_current_span("POST /pull"):
        [message] = endpoints.pull(endpoint)

    [emitted], [offered] = spans("emit"), spans("attempt")
    assert message.headers["traceparent"] == header_of(offered)
    assert parent_of(offered) == emitted.get_span_context().span_id
    assert "url.full" not in offered.attributes


def start_request():
    """Start the span of a web request whose caller has sent its trace context."""
    headers = {"traceparent": f"00-{7:032x}-{7:016x}-01", "tracestate": "ot=th:8"}
    return trace.get_tracer("host").start_as_current_span(
        "POST", TraceContextTextMapPropagator().extract(headers)
    )


def list_contexts():
    """Return the name, trace ID, trace state and tenant of each of the app's spans."""
    return {
        (
            span.name,
            span.context.trace_id,
            span.context.trace_state.to_header(),
            span.attributes.get("webhook.tenant_id"),
        )
        for span in EXPORTER.get_finished_spans()
        if span.name.startswith("webhook.")
    }


@committed_in_both
@pytest.mark.parametrize("outbox", ["default", "second"])
def test_every_span_has_the_tenant_and_the_trace_state(spans, receiver, configure, outbox):
    configure(TRACING=True, OUTBOX_DATABASES=["default", "second"])
    endpoint = EndpointFactory(tenant_id="acme")
    receiver.always(endpoint, reply(410))
    with start_request():
        emit_for(endpoint, using=outbox)
    run_pipeline()
    names = ("emit", "fan_out", "attempt", "given_up")
    assert {(f"webhook.{name}", 7, "ot=th:8", "acme") for name in names} <= list_contexts()
    assert "tracestate" not in headers_of(receiver.requests[0])


@pytest.mark.django_db
@pytest.mark.parametrize("fails", [False, True])
def test_handler_belongs_to_the_trace_of_the_request(spans, fails):
    sample = next(sample for sample in REQUESTS.values() if sample.provider == "stripe" and sample.events)

    @webhook_handler("stripe", "*")
    def handle(webhook):
        emit("order.paid", {}, tenant="acme")
        if fails:
            raise ValueError("s3cr3t")

    request = InboundRequest(sample.body.encode(), {}, url=sample.url, now=NOW)
    with start_request():
        store_request("stripe", "acme", PROVIDERS["stripe"], request)
    process_due()

    assert list_contexts() == {
        (f"webhook.{name}", 7, "ot=th:8", "acme") for name in ("receive", "handle", "emit")
    }
    [received], [handled], [emitted] = map(spans, ("receive", "handle", "emit"))
    assert (parent_of(handled), parent_of(emitted)) == (received.context.span_id, handled.context.span_id)
    assert bool(error_of(handled)) == fails
    assert "s3cr3t" not in handled.to_json()


@pytest.mark.django_db
def test_http_batch_has_client_spans(spans, receiver):
    endpoint = EndpointFactory(batch={"max_events": 2, "max_seconds": 1})
    emit_for(endpoint, 2)
    run_pipeline()
    assert [
        (span.kind, span.attributes["http.request.method"], span.attributes["http.response.status_code"])
        for span in spans("attempt")
    ] == [(SpanKind.CLIENT, "POST", 200)] * 2


@pytest.mark.parametrize(
    ("url", "port"), [("https://a.test/", 443), ("amqps://a.test/v", 5671), ("rediss://a.test:7000/s", 7000)]
)
def test_port_follows_the_scheme(configure, url, port):
    configure(DESTINATIONS=["rabbitmq", "redis"])
    _get_server_attributes.cache_clear()
    assert _get_server_attributes(url)["server.port"] == port


@committed
def test_listeners_and_receivers_stay_instrumented(receiver, worker, until):
    seen = {}

    def receive(**_):
        seen["receiver"] = is_instrumentation_enabled()

    on_event("order.*")(lambda event: seen.update(listener=is_instrumentation_enabled()))
    signals.attempt_recorded.connect(receive)  # The reference is weak.
    endpoint = EndpointFactory()
    worker()
    emit_for(endpoint)
    until(lambda: len(seen) == 2)
    signals.attempt_recorded.disconnect(receive)
    assert seen == {"receiver": True, "listener": True}
