"""An installed app that instruments psycopg, and prints the name of each span."""

from opentelemetry import trace
from opentelemetry.instrumentation.psycopg import PsycopgInstrumentor
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import ConsoleSpanExporter, SimpleSpanProcessor

provider = TracerProvider()
provider.add_span_processor(
    SimpleSpanProcessor(ConsoleSpanExporter(formatter=lambda span: f"SPAN {span.name}\n"))
)
trace.set_tracer_provider(provider)
PsycopgInstrumentor().instrument(skip_dep_check=True)
