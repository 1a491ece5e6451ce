"""Commit a handler's writes together with the record that it has finished an event.

The record is inserted after the handler has returned, so a handler that waits holds no lock of the app's. If
two attempts overlap, the record's unique constraint rolls the later one back.
"""

import logging
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from typing import Any, Final

from django.db import DEFAULT_DB_ALIAS, IntegrityError, connections, transaction
from django.db.models import QuerySet
from django.db.transaction import TransactionManagementError

from ..conf import current
from ..db.broken_transactions import require_intact_transaction
from ..db.late_begin import atomic_from_first_write
from ..db.routers import APP_LABEL, get_handler_database
from ..db.transactions import open_cursor
from ..events import write_waiting_events
from ..models import HandlerRun, InboundEvent
from .locks import LockTaken, try_lock
from .lost_writes import WriteWatch

logger = logging.getLogger("webhooks_app.inbound")

_BROKEN_TRANSACTION: Final = (
    "The handler's writes were rolled back, because it caught a database error, called set_rollback() or "
    "closed the connection. Give a query that may fail its own transaction.atomic() block, and catch the "
    "error outside that block."
)
_SELECT_RUNS: Final = """
    SELECT handler, has_unfinished_callbacks
    FROM webhooks_app_handlerrun
    WHERE event_received_at = %(received_at)s
        AND event_key = %(key)s
"""


class _AlreadyFinished(Exception):
    """Another attempt has committed the same handler."""


def filter_runs(event: InboundEvent) -> QuerySet[HandlerRun]:
    """Return the records of the handlers that have finished an event."""
    runs = HandlerRun.objects.using(get_handler_database())
    return runs.filter(event_received_at=event.received_at, event_key=event.pk)


def read_runs(event: InboundEvent) -> dict[str, bool]:
    """Return the handlers that have finished an event, and whether each has unfinished callbacks."""
    with open_cursor(get_handler_database()) as tx:
        rows = tx.query(_SELECT_RUNS, {"received_at": event.received_at, "key": event.pk})
    return {name: bool(has_unfinished_callbacks) for name, has_unfinished_callbacks in rows}


def call_once(event: InboundEvent, name: str, call: Callable[[], None], lock_key: int | None = None) -> bool:
    """Call a handler in a transaction, and return whether it has unfinished callbacks.

    After an exception, the handler must be retried. LockTaken means that it has not been called.
    """
    alias = get_handler_database()
    run = HandlerRun(event_received_at=event.received_at, event_key=event.pk, handler=name)
    callback_errors: list[BaseException] = []
    try:
        with ExitStack() as stack:
            # The record commits last, so that a failure between two commits cannot skip the handler.
            aliases = [alias, *(other for other in _list_atomic_aliases() if other != alias)]
            for each in aliases:
                stack.enter_context(_commit_and_run_callbacks(each, callback_errors))
            if lock_key is not None and not try_lock(lock_key):
                raise LockTaken
            earlier_count = _count_callbacks(aliases)
            _call_and_check_transactions(aliases, call)
            for each in aliases:  # A serializer's error must precede the first of the commits.
                write_waiting_events(each)
            # The flag stays if the process dies between the commit and the end of the callbacks.
            run.has_unfinished_callbacks = _count_callbacks(aliases) > earlier_count
            try:
                run.save(using=alias)
            except IntegrityError:
                raise _AlreadyFinished from None
    except _AlreadyFinished:
        return read_runs(event)[name]
    for error in callback_errors:
        logger.error("An on_commit() callback failed for inbound event %s.", event.pk, exc_info=error)
    if run.has_unfinished_callbacks != bool(callback_errors):
        run.has_unfinished_callbacks = bool(callback_errors)
        run.save(using=alias, update_fields=["has_unfinished_callbacks"])
    return run.has_unfinished_callbacks


def _list_atomic_aliases() -> list[str]:
    """Return the default database unless it is empty, the app's database and those with ATOMIC_REQUESTS."""
    return [
        alias
        for alias, database in connections.settings.items()
        if (alias in (DEFAULT_DB_ALIAS, current().DATABASE) or database["ATOMIC_REQUESTS"])
        and database["ENGINE"] != "django.db.backends.dummy"
    ]


@contextmanager
def _commit_and_run_callbacks(alias: str, errors: list[BaseException]) -> Iterator[None]:
    """Run an atomic block. An exception of its callbacks goes to `errors`, and rolls no outer block back."""
    has_committed = False

    def notice_commit() -> None:
        nonlocal has_committed
        has_committed = True

    is_outermost = not connections[alias].in_atomic_block
    try:
        with atomic_from_first_write(alias):
            if is_outermost:
                transaction.on_commit(notice_commit, using=alias)
            yield
    except BaseException as error:
        if not has_committed or isinstance(error, KeyboardInterrupt):
            raise
        errors.append(error)


def _call_and_check_transactions(aliases: list[str], call: Callable[[], None]) -> None:
    """Call a handler, and raise TransactionManagementError if it has lost writes without an exception."""
    with ExitStack() as stack:
        for alias in aliases:
            stack.enter_context(require_intact_transaction(alias, _BROKEN_TRANSACTION))
        watches = [stack.enter_context(WriteWatch(alias)) for alias in aliases]
        call()
    for watch in watches:
        if watch.unnoticed_error is not None:
            raise TransactionManagementError(_BROKEN_TRANSACTION) from watch.unnoticed_error


def _count_callbacks(aliases: list[str]) -> int:
    """Count the project's waiting `on_commit()` callbacks, except those that it allows to fail."""
    waiting: list[Any] = [entry for alias in aliases for entry in connections[alias].run_on_commit]
    return sum(
        not is_robust and not str(getattr(callback, "__module__", "")).startswith(f"{APP_LABEL}.")
        for _, callback, is_robust in waiting
    )
