"""Wait for an overridden `save()` that stores related rows after the instance's own row.

django-parler stores translations in this way, and django-modelcluster the inline rows of a Wagtail page.
Other overrides are not waited for, because they may expect their row to be committed when `super().save()`
returns.
"""

from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from contextvars import ContextVar
from typing import NamedTuple

from django.db import connections
from django.db.models import Model

from .attributes import has_related_rows_in_memory
from .internals.transactions import get_blocks


class _Call(NamedTuple):
    """A call of `save()`.

    Attributes:
        depths: The number of open atomic blocks for each database alias when the call began.
        stack: The contexts that end with the call.
    """

    instance: Model
    depths: dict[str, int]
    stack: ExitStack


_calls: ContextVar[tuple[_Call, ...]] = ContextVar("webhooks_save_calls", default=())


@contextmanager
def track_override(instance: Model) -> Iterator[ExitStack]:
    """Mark an overridden `save()` as in progress, and return the contexts that end with it."""
    depths = {
        connection.alias: len(get_blocks(connection)) for connection in connections.all(initialized_only=True)
    }
    with ExitStack() as stack:
        token = _calls.set((*_calls.get(), _Call(instance, depths, stack)))
        try:
            yield stack
        finally:
            _calls.reset(token)


def get_stack_of_override(instance: Model, using: str) -> ExitStack | None:
    """Return the contexts that end with `save()`, if `instance` has related rows in memory."""
    for call in _calls.get():
        # A block that `save()` has opened itself would end before ours.
        is_same_block = call.depths.get(using, 0) == len(get_blocks(connections[using]))
        if call.instance is instance and is_same_block and has_related_rows_in_memory(instance):
            return call.stack
    return None


def is_storing_related_rows() -> bool:
    """Return whether a `save()` is in progress whose row is incomplete until it returns."""
    return any(has_related_rows_in_memory(call.instance) for call in _calls.get())
