"""Switch the instrumentations of OpenTelemetry, such as that of psycopg, off and on.

They are off while a worker polls, because each query would be a trace of its own. They are on while it calls
the project's listeners and signal receivers. The app's own spans are not affected.
"""

import sys
from collections.abc import Iterator
from contextlib import contextmanager
from importlib import import_module


@contextmanager
def instrumentation(*, is_enabled: bool) -> Iterator[None]:
    """Run a block with or without instrumentation. This does nothing unless OpenTelemetry is imported."""
    if "opentelemetry.context" not in sys.modules:
        yield
        return
    context = import_module("opentelemetry.context")
    token = context.attach(context.set_value("suppress_instrumentation", not is_enabled))
    try:
        yield
    finally:
        context.detach(token)
