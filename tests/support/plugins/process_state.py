"""Restore what a test registers or remembers in its process, so that the order of tests does not matter."""

import sys
from functools import lru_cache

import pytest
from django.core.cache import cache

from webhooks_app.runtime.logs import LogLimiter


@lru_cache(maxsize=1)
def find_log_limiters(module_count):
    """Return the app's global limiters. The search is repeated when further modules have been imported."""
    modules = [module for name, module in list(sys.modules.items()) if name.startswith("webhooks_app.")]
    values = [value for module in modules if module for value in vars(module).values()]
    return [value for value in values if type(value) is LogLimiter]


@pytest.fixture(autouse=True)
def restored_process_state():
    """Empty the caches before a test. Afterward, restore the registries and remove a worker's queue."""
    from webhooks_app import event_types
    from webhooks_app.connect import bindings
    from webhooks_app.destinations import memory
    from webhooks_app.inbound import handlers
    from webhooks_app.pipeline import publisher
    from webhooks_app.pipeline.reporting import listeners

    dicts = [(registry, dict(registry)) for registry in (event_types._types, bindings.registry)]
    lists = [(registry, list(registry)) for registry in (handlers._entries, listeners._listeners)]
    for limiter in find_log_limiters(len(sys.modules)):
        limiter.clear()
    event_types.clear_caches()
    cache.clear()
    memory.forget()
    yield
    for registry, entries in dicts:
        registry.clear()
        registry.update(entries)
    for registry, entries in lists:
        registry[:] = entries
    active = publisher._publisher.present
    if active is not None and active.setting is None:
        publisher.reset()  # A worker has installed its own queue, which ignores the QUEUE setting.
