"""Make every outermost `atomic()` block defer model events, and open a transaction for a write without one.

Django has no hook before a commit, so this module wraps the methods of its `Atomic` class. The wrappers are
never removed, because another package can have wrapped them in turn.
"""

import sys
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager, nullcontext
from functools import cache, wraps
from typing import Any, Final

from django.db import connections, transaction

from ..db.broken_transactions import require_intact_transaction
from . import changes
from .history import is_in_transaction, simulate_transaction
from .internals.transactions import Atomic, get_blocks, get_connection, is_opened_by_test_case
from .state import get_state_of

_BROKEN_BY_RECEIVER: Final = (
    "A signal receiver caught a database error, or broke the transaction in another way, so the write was "
    "rolled back. The receiver ran before connect_model() could commit the row with its event. To keep the "
    "row, give the receiver's query its own transaction.atomic() block, and catch the error outside it."
)


@cache
def install() -> None:
    """Wrap `Atomic`, unless that has been done."""
    Atomic.__enter__ = _wrap_enter(Atomic.__enter__)
    Atomic.__exit__ = _wrap_exit(Atomic.__exit__)


def _wrap_enter(enter: Callable[[Any], None]) -> Callable[[Any], None]:
    @wraps(enter)
    def enter_and_defer(atomic: Any) -> None:
        connection = get_connection(atomic)
        is_outermost = not (is_opened_by_test_case(atomic) or is_in_transaction(connection.alias))
        enter(atomic)
        if is_outermost:
            changes.start_deferring(connection.alias, len(get_blocks(connection)))

    return enter_and_defer


def _wrap_exit(leave: Callable[..., None]) -> Callable[..., None]:
    @wraps(leave)
    def record_and_leave(atomic: Any, exc_type: Any, exc_value: Any, traceback: Any) -> None:
        connection = get_connection(atomic)
        deferral = get_state_of(connection).deferral
        if deferral and deferral.depth == len(get_blocks(connection)):
            try:
                changes.stop_deferring(connection.alias, is_committing=exc_type is None)
            except BaseException:
                leave(atomic, *sys.exc_info())
                raise
        return leave(atomic, exc_type, exc_value, traceback)

    return record_and_leave


def ensure_transaction(using: str) -> AbstractContextManager[Any]:
    """Return a context manager inside which there is a transaction. It creates no savepoint.

    The project does not know of a transaction that is opened here, so a rollback always raises an exception.
    """
    return nullcontext() if is_in_transaction(using) else _open_transaction(using)


@contextmanager
def _open_transaction(using: str) -> Iterator[None]:
    connection: Any = connections[using]
    is_test_case = connection.in_atomic_block
    is_manual_sqlite = connection.vendor == "sqlite" and not connection.get_autocommit()
    if is_manual_sqlite and not connection.connection.in_transaction:
        connection.connection.execute("BEGIN")  # Releasing a savepoint that began a transaction commits it.
    with (
        _simulate_atomic_block(using) if is_test_case else transaction.atomic(using=using),
        require_intact_transaction(using, _BROKEN_BY_RECEIVER),
    ):
        yield


@contextmanager
def _simulate_atomic_block(using: str) -> Iterator[None]:
    with simulate_transaction(using):
        changes.start_deferring(using)
        try:
            yield
        except BaseException:
            changes.stop_deferring(using, is_committing=False)
            raise
        changes.stop_deferring(using, is_committing=True)
