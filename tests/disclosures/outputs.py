"""Collect everything that each reader gets."""

import logging
from collections import defaultdict

from django.utils.log import AdminEmailHandler
from opentelemetry import trace
from opentelemetry.instrumentation.requests import RequestsInstrumentor
from opentelemetry.instrumentation.urllib3 import URLLib3Instrumentor
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter

from tests.support.stored_data import iter_encodings, lines


class Outputs:
    def __init__(self):
        self._texts = defaultdict(list)
        self._spans = InMemorySpanExporter()

    def add(self, reader, place, text):
        self._texts[reader].append((place, text.encode() if isinstance(text, str) else text))

    def watch_process(self):
        """Record the log, Django's error emails, and the spans of the app and of instrumented libraries."""
        outputs = self

        class Log(logging.Handler):
            def emit(self, record):
                outputs.add("log", record.name, lines([record]))

        class ErrorEmail(AdminEmailHandler):
            def send_mail(self, subject, message, *args, html_message, **kwargs):
                outputs.add("error report", subject, f"{subject} {message} {html_message}")

        logging.getLogger().addHandler(Log())
        logging.getLogger().addHandler(ErrorEmail(include_html=True))
        logging.getLogger().handlers[-1].setLevel(logging.ERROR)
        logging.getLogger().setLevel(logging.INFO)
        logging.getLogger("webhooks_app").setLevel(logging.DEBUG)
        provider = TracerProvider()
        provider.add_span_processor(SimpleSpanProcessor(self._spans))
        trace.set_tracer_provider(provider)
        RequestsInstrumentor().instrument()
        URLLib3Instrumentor().instrument()

    def list_spans(self):
        return self._spans.get_finished_spans()

    def search(self, values):
        """Return a place at which each reader got each marker, as `{marker: {reader: place}}`."""
        for span in self.list_spans():
            self.add("span", span.name, span.to_json())
        found = {name: {} for name in values}
        for reader, texts in self._texts.items():
            everything = b"\n".join(text for _, text in texts)
            for name, value in values.items():
                if forms := [form for form in set(iter_encodings(value)) if form in everything]:
                    found[name][reader] = next(place for place, text in texts if forms[0] in text)
        return found

    def list_readers(self):
        return sorted(self._texts)
