"""Load a worker's code when it starts, because an import would prolong a lock or use up a lease."""

import gc
from contextlib import suppress
from functools import partial
from typing import Final

from django.utils.module_loading import import_string

from ..conf import current
from ..destinations.extensions import load_formats, load_schemes
from ..destinations.kinds import load_brokers
from ..runtime.imports import resolve_lazy_imports
from ..topics.kinds import load_sources

_INTERFACES: Final = ("admin", "api", "checks", "portal", "templatetags")
# These use Celery, Sentry and Pydantic only if the project has imported them.
_INTEGRATIONS: Final = ("event_types.pydantic_formats", "pipeline.celery_queue", "scrubbing")
_TRACING: Final = "pipeline.reporting.spans"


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
    for load in (
        *(partial(import_string, path) for path in paths if isinstance(path, str)),
        partial(load_brokers, settings.DESTINATIONS),
        partial(load_sources, settings.TOPIC_SOURCES),
        partial(load_formats, settings.BODY_FORMATS),
        partial(load_schemes, settings.SIGNATURE_SCHEMES),
    ):
        with suppress(Exception):  # A system check reports it, and so does the work that needs this code.
            load()
    resolve_lazy_imports(skipped=[*_INTERFACES, *_INTEGRATIONS, *([] if settings.TRACING else [_TRACING])])
    gc.freeze()  # Otherwise requests wait while each full collection traverses all loaded code.
