"""Queue the changes of each connected row until they can be recorded.

A write is queued as soon as the database has executed it, before the project's signal receivers run. A row's
changes are therefore recorded in the order of its writes, even if a receiver saves or deletes the row again.
A rollback to a savepoint also restores the queue.
"""

from collections.abc import Hashable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from dataclasses import replace
from itertools import takewhile
from typing import Any

from django.db import DEFAULT_DB_ALIAS, connections, transaction

from .bindings import CREATED, Binding
from .history import TransactionHistory, finally_unless_rolled_back
from .recording import Change, record_change
from .relations import get_concrete_model
from .schemas import activate_tenant, get_active_tenant, get_schema

# None marks the point up to which a row's changes have been recorded.
_queues: TransactionHistory[Change | None] = TransactionHistory()
# The changed rows in the order of their first change, each with the tenant that was active for its last.
_DeferredRows = dict[tuple[Binding, Any, str | None], Any]
# The rows of each connection that is in a `defer_model_events()` block.
_deferred: ContextVar[dict[Any, _DeferredRows] | None] = ContextVar("webhooks_deferred", default=None)


@contextmanager
def defer_model_events(using: str | None = None) -> Iterator[None]:
    """Run a block in a transaction, and serialize each changed row once, when the block ends.

    All saves and relation changes of a row then emit one event. This function is also a decorator.

    Args:
        using: The alias of the connected models' database.
    """
    alias = using or DEFAULT_DB_ALIAS
    with transaction.atomic(using=alias), defer(alias):
        try:
            yield
        except Exception:
            transaction.set_rollback(True, using=alias)  # There is then nothing to serialize.
            raise


@contextmanager
def defer(using: str) -> Iterator[None]:
    """Record the changes of a block when it ends. The caller must be in a transaction."""
    if is_deferring(using):
        yield
        return
    rows: _DeferredRows = {}

    def record_rows() -> None:
        if not transaction.get_rollback(using):
            for (binding, pk, _), tenant in rows.items():
                with activate_tenant(tenant, using):
                    _record_all(_merge_saves(_take(binding, pk, using)), using)

    token = _deferred.set({**(_deferred.get() or {}), connections[using]: rows})
    with finally_unless_rolled_back(using, record_rows):
        try:
            yield
        finally:
            _deferred.reset(token)


def _get_deferred_rows(using: str) -> _DeferredRows | None:
    deferred = _deferred.get()
    return deferred.get(connections[using]) if deferred else None


def enqueue(change: Change, using: str) -> None:
    """Queue a change. The caller must call `flush()` for its row in the same transaction."""
    _queues.add(using, _build_key(change.binding, change.pk, using), change)
    if (rows := _get_deferred_rows(using)) is not None:
        schema = get_schema(change.binding.model, using)
        rows[change.binding, change.pk, schema] = get_active_tenant(using)


def is_deferring(using: str) -> bool:
    """Return whether the caller is inside `defer_model_events()`."""
    return _get_deferred_rows(using) is not None


def flush(binding: Binding, pk: Any, using: str) -> bool:
    """Record the queued changes of a row, unless they are deferred. Return whether any were recorded."""
    changes = [] if is_deferring(using) else _take(binding, pk, using)
    _record_all(changes, using)
    return bool(changes)


def flush_before_deletion(binding: Binding, pk: Any, using: str) -> None:
    """Record the queued changes of a row that is about to be deleted, even if they are deferred."""
    changes = _take(binding, pk, using)
    _record_all(_merge_saves(changes) if is_deferring(using) else changes, using)


def _build_key(binding: Binding, pk: Any, using: str) -> Hashable:
    return get_concrete_model(binding.model), pk, get_schema(binding.model, using)


def _take(binding: Binding, pk: Any, using: str) -> list[Change]:
    key = _build_key(binding, pk, using)
    changes = [change for change in takewhile(bool, _queues.newest_first(using, key)) if change]
    if changes:
        _queues.add(using, key, None)
    return changes[::-1]


def _merge_saves(changes: list[Change]) -> list[Change]:
    """Replace each binding's saves with its last one, which counts as a creation if any of them was."""
    saves: dict[Binding, Change] = {}
    for change in changes:
        if not change.is_indirect:
            earlier = saves.get(change.binding, change)
            action = CREATED if earlier.action == CREATED else change.action
            saves[change.binding] = replace(
                change, action=action, is_explicit=earlier.is_explicit or change.is_explicit
            )
    return [*saves.values(), *(change for change in changes if change.is_indirect)]


def _record_all(changes: list[Change], using: str) -> None:
    """Record the saves in order, and then the indirect changes, which all need the same single update."""
    indirect: dict[Binding, Change] = {}
    for change in changes:
        if not change.is_indirect:
            record_change(change, using)
        elif change.binding not in indirect or not change.is_recheck:
            indirect[change.binding] = change
    for change in indirect.values():
        record_change(change, using)
