"""The tracing sample exports the spans of requests that finish while a worker drains."""

import sys
from types import SimpleNamespace

from celery import signals
from celery.utils.dispatch import Signal
from opentelemetry import trace
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter

from tests.support.manual import find_example


def test_spans_are_flushed_after_the_drain(monkeypatch):
    exporter = InMemorySpanExporter()
    module = SimpleNamespace(OTLPSpanExporter=lambda: exporter)
    monkeypatch.setitem(sys.modules, "opentelemetry.exporter.otlp.proto.http.trace_exporter", module)
    providers = []
    monkeypatch.setattr(trace, "set_tracer_provider", providers.append)
    monkeypatch.setattr(trace, "get_tracer_provider", lambda: providers[0])
    for name in ("worker_process_init", "worker_process_shutdown"):
        monkeypatch.setattr(signals, name, Signal(name=name))
    namespace = {}
    find_example("howto/celery.md", "def begin_tracing").run(namespace)

    # Celery imports the app's tasks, which connect their receiver, after the project's celery.py.
    @signals.worker_process_shutdown.connect
    def drain(**_):
        span.end()

    signals.worker_process_init.send(None)
    span = providers[0].get_tracer("tests").start_span("webhook.attempt")
    signals.worker_process_shutdown.send(None)
    assert [span.name for span in exporter.get_finished_spans()] == ["webhook.attempt"]
