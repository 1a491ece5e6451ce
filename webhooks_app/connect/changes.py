"""Queue the changes of each connected row until they can be recorded.

A write is queued as soon as the database has executed it, before the project's signal receivers run. A row's
changes are therefore recorded in the order of its writes, even if a receiver saves or deletes the row again.
A rollback to a savepoint also restores the queue.
"""

from collections.abc import Hashable, Iterator
from contextlib import AbstractContextManager, contextmanager, nullcontext
from dataclasses import dataclass, field, replace
from itertools import takewhile
from typing import Any, Final, NamedTuple
from weakref import WeakKeyDictionary

from django.db import DEFAULT_DB_ALIAS, connections, transaction
from django.db.models import Model

from ..db.broken_transactions import require_intact_transaction
from ..db.schemas import activate_tenant, get_active_tenant, get_schema
from .bindings import CREATED, UPDATED, Binding, rank_bindings
from .history import (
    TransactionHistory,
    defers_every_transaction,
    finally_unless_rolled_back,
    is_abandoned,
    is_in_transaction,
    simulate_transaction,
)
from .instances import lock_row
from .recording import Change, has_open_event, prepare_change, record_change
from .relations import get_concrete_model

_BROKEN_BY_RECEIVER: Final = (
    "A signal receiver caught a database error, or broke the transaction in another way, so the write was "
    "rolled back. connect_model() runs a save in one transaction with its receivers and its event. To keep "
    "the row, give the receiver's query its own transaction.atomic() block, and catch the error outside it."
)


class _Row(NamedTuple):
    """A connected row. `schema` is its schema in django-tenants, if it has one."""

    binding: Binding
    pk: Any
    schema: str | None


@dataclass(eq=False)
class Deferral:
    """One run of a deferred block.

    Attributes:
        rows: The row of each change, in order, with the tenant that django-tenants had activated for it.
    """

    rows: list[tuple[_Row, Any]] = field(default_factory=list)


# None marks the point up to which a row's changes have been recorded.
_queues: TransactionHistory[Change | None] = TransactionHistory()
# The connections that are in a deferred block.
_deferrals: WeakKeyDictionary[Any, Deferral] = WeakKeyDictionary()
# For each deferral, the number of its changes that `flush_waiting()` has handled.
_flushed_counts: TransactionHistory[int] = TransactionHistory()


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
    deferral = start_deferring(using)
    with finally_unless_rolled_back(using, lambda: record_deferred(deferral, using)):
        try:
            yield
        finally:
            stop_deferring(using)


def start_deferring(using: str) -> Deferral:
    """Keep changes in the queue. The caller must pass the result to `record_deferred()` before the commit."""
    deferral = _deferrals[connections[using]] = Deferral()
    return deferral


def stop_deferring(using: str) -> None:
    """Record further changes immediately."""
    _deferrals.pop(connections[using], None)


def is_deferring(using: str) -> bool:
    """Return whether the caller is inside a deferred block."""
    return connections[using] in _deferrals


def ensure_transaction(using: str) -> AbstractContextManager[Any]:
    """Return a context manager inside which there is a transaction. It creates no savepoint.

    The project does not know of a transaction that is opened here, so a rollback always raises an exception.
    """
    return nullcontext() if is_in_transaction(using) else _open_transaction(using)


@contextmanager
def _open_transaction(using: str) -> Iterator[None]:
    is_test_case = connections[using].in_atomic_block
    with (
        _simulate_atomic_block(using) if is_test_case else transaction.atomic(using=using),
        require_intact_transaction(using, _BROKEN_BY_RECEIVER),
    ):
        yield


@contextmanager
def _simulate_atomic_block(using: str) -> Iterator[None]:
    with simulate_transaction(using), defer(using) if defers_every_transaction() else nullcontext():
        yield


def prepare(binding: Binding, pk: Any, using: str, instance: Model | None) -> None:
    """Remember a row's state before a write, if its event depends on that."""
    if binding.compares_states:
        has_change = is_deferring(using) and is_waiting(binding, pk, using)
        prepare_change(binding, pk, using, instance, is_waiting=has_change)


def enqueue(change: Change, using: str) -> None:
    """Queue a change. The caller must call `flush()` for its row in the same transaction."""
    row = _identify(change.binding, change.pk, using)
    _queues.add(using, _build_key(row), change)
    if deferral := _deferrals.get(connections[using]):
        change.is_deferred = True
        deferral.rows.append((row, get_active_tenant(using)))


def is_waiting(binding: Binding, pk: Any, using: str) -> bool:
    """Return whether a row has a change in the queue."""
    return next(_queues.newest_first(using, _build_key(_identify(binding, pk, using))), None) is not None


def flush(binding: Binding, pk: Any, using: str) -> bool:
    """Record the queued changes of a row, unless they are deferred. Return whether any were recorded."""
    changes = [] if is_deferring(using) else _take(_identify(binding, pk, using), using)
    _record_all(changes, using)
    return bool(changes)


def flush_now(binding: Binding, pk: Any, using: str) -> None:
    """Record the queued changes of a row whose state is about to be lost, even if they are deferred."""
    changes = _take(_identify(binding, pk, using), using)
    _record_all(_merge_saves(changes) if is_deferring(using) else changes, using)


def flush_waiting(using: str) -> None:
    """Write the events that the deferred changes need so far, so that they precede the next event.

    Changes that only update an event keep waiting, because that event already has its place.
    """
    deferral = _deferrals.get(connections[using])
    if deferral is None:
        return
    start = next(_flushed_counts.newest_first(using, deferral), 0)
    if start == len(deferral.rows):
        return
    _flushed_counts.add(using, deferral, len(deferral.rows))  # A serializer can call `emit()` too.
    try:
        _record_rows(dict(deferral.rows[start:]), using, keeps_amendments=True)
    except Exception:
        _flushed_counts.add(using, deferral, start)
        raise


def record_deferred(deferral: Deferral, using: str) -> None:
    """Record the queued changes of each row once, in the order in which the rows first changed."""
    _record_rows(dict(deferral.rows), using, keeps_amendments=False)


def _record_rows(tenants: dict[_Row, Any], using: str, *, keeps_amendments: bool) -> None:
    if not tenants or transaction.get_rollback(using) or is_abandoned(using):
        return
    locked = _lock_in_fixed_order(tenants, using)
    for row, tenant in tenants.items():
        with activate_tenant(tenant, using):
            is_kept = keeps_amendments and _needs_only_amendment(row, using)
            changes = _take(row, using)
            if is_kept:
                # They are merged, so that the next `emit()` does not visit them all again.
                _put_back(row, _merge_indirect(changes), using)
                continue
            try:
                _record_all(_merge_saves(changes), using, is_locked=row in locked)
            except Exception:
                _put_back(row, changes, using)  # The project can catch the error, and commit.
                raise


def _lock_in_fixed_order(tenants: dict[_Row, Any], using: str) -> set[_Row]:
    """Lock the rows of which only relations have changed. A save has locked its own row."""
    rows = [row for row in tenants if row.binding.reacts_to(UPDATED) and _has_only_indirect(row, using)]
    ranks = rank_bindings() if rows else {}
    locked = set()
    for row in sorted(rows, key=lambda row: (ranks[row.binding], row.schema or "", row.pk)):
        with activate_tenant(tenants[row], using):
            if not has_open_event(row.binding, row.pk, using):
                lock_row(row.binding.model, row.pk, using)
                locked.add(row)
    return locked


def _needs_only_amendment(row: _Row, using: str) -> bool:
    return _has_only_indirect(row, using) and has_open_event(row.binding, row.pk, using)


def _has_only_indirect(row: _Row, using: str) -> bool:
    changes = _list_queued(row, using)
    return bool(changes) and all(change.is_indirect for change in changes)


def _identify(binding: Binding, pk: Any, using: str) -> _Row:
    return _Row(binding, pk, get_schema(binding.model, using))


def _build_key(row: _Row) -> Hashable:
    return get_concrete_model(row.binding.model), row.pk, row.schema


def _list_queued(row: _Row, using: str) -> list[Change]:
    changes = [change for change in takewhile(bool, _queues.newest_first(using, _build_key(row))) if change]
    return changes[::-1]


def _take(row: _Row, using: str) -> list[Change]:
    changes = _list_queued(row, using)
    if changes:
        _queues.add(using, _build_key(row), None)
    return changes


def _put_back(row: _Row, changes: list[Change], using: str) -> None:
    for change in changes:
        _queues.add(using, _build_key(row), change)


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


def _merge_indirect(changes: list[Change]) -> list[Change]:
    """Return one indirect change for each binding, because they all need the same single update."""
    indirect: dict[Binding, Change] = {}
    for change in changes:
        if change.is_indirect and (change.binding not in indirect or not change.is_recheck):
            indirect[change.binding] = change
    return list(indirect.values())


def _record_all(changes: list[Change], using: str, *, is_locked: bool = False) -> None:
    """Record the saves in order, and then the indirect changes, unless a save's event has included them."""
    is_written: dict[Binding, bool] = {}
    for change in changes:
        if not change.is_indirect:
            is_written[change.binding] = record_change(change, using)
    for change in _merge_indirect(changes):
        if not is_written.get(change.binding):
            record_change(change, using, is_locked=is_locked)
