"""Load a worker's code when it starts, because an import would prolong a lock or use up a lease."""

import gc
from contextlib import suppress
from functools import partial
from importlib import import_module
from typing import Final

from django.utils.module_loading import import_string

from ..conf import current
from ..destinations.extensions import load_formats, load_schemes
from ..destinations.kinds import load_brokers
from ..runtime.imports import resolve_lazy_imports
from ..topics.kinds import load_sources

# A worker serves no pages, has run its checks, and has imported Celery if it uses it.
_UNUSED: Final = ("admin", "api", "checks", "pipeline.celery_queue", "portal", "templatetags")
# The modules that need an extra, and are therefore imported in functions.
_OPTIONAL: Final = ("http_message_signatures", "webhooks_app.net.curl_transport")
_FOR_TRACING: Final = ("opentelemetry.trace.propagation.tracecontext",)
_FOR_KAFKA: Final = ("lz4.frame", "zstandard")


def preload() -> None:
    """Import the app's modules and libraries, and the classes and functions that the settings name."""
    settings = current()
    paths = (
        settings.INBOUND_SECRETS,
        settings.KEY_SERVICE,
        settings.OWNER_EMAILS,
        settings.PAYLOAD_CONVERTER,
        settings.SECRET_RESOLVER,
        settings.TENANCY,
        settings.URL_ARGUMENTS,
    )
    modules = (
        *_OPTIONAL,
        *(_FOR_TRACING if settings.TRACING else ()),
        *(_FOR_KAFKA if "kafka" in settings.TOPIC_SOURCES else ()),
    )
    for load in (
        *(partial(import_module, name) for name in modules),
        *(partial(import_string, path) for path in paths if isinstance(path, str)),
        partial(load_brokers, settings.DESTINATIONS),
        partial(load_sources, settings.TOPIC_SOURCES),
        partial(load_formats, settings.BODY_FORMATS),
        partial(load_schemes, settings.SIGNATURE_SCHEMES),
    ):
        with suppress(Exception):  # The work that needs this code reports the error.
            load()
    resolve_lazy_imports(skipped=_UNUSED)
    gc.freeze()  # Otherwise requests wait while each full collection traverses all loaded code.
