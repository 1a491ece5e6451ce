"""An installed app that instruments psycopg, and prints each span."""

import threading

from opentelemetry import trace
from opentelemetry.instrumentation.psycopg import PsycopgInstrumentor
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import ConsoleSpanExporter, SimpleSpanProcessor


def describe(span):
    return f"SPAN {span.name} in {threading.current_thread().name}: {span.attributes.get('db.statement')}\n"


provider = TracerProvider()
provider.add_span_processor(SimpleSpanProcessor(ConsoleSpanExporter(formatter=describe)))
trace.set_tracer_provider(provider)
PsycopgInstrumentor().instrument(skip_dep_check=True)
