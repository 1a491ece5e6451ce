"""Give a save the transaction that it needs, without putting its signal receivers into that transaction.

Outside `atomic()`, the transaction begins after the last `pre_save` receiver, and commits before the first
`post_save` receiver. There are two exceptions. A binding that compares states must lock and read its rows
before any receiver changes them. And if a row cannot be serialized until a receiver has completed it, the
transaction waits for the receivers, because the row must not be committed without its event.
"""

from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from contextvars import ContextVar
from dataclasses import dataclass, field
from typing import Any

from django.db import connections
from django.db.models import Model
from django.db.models.signals import post_save, pre_save

from .. import events
from ..db.broken_transactions import is_broken
from ..db.late_begin import begin_with_next_query
from . import changes, hooks, moves, observers
from .bindings import Binding
from .follow_ups import FollowUp
from .history import is_in_transaction
from .internals.models import parse_updated_values
from .internals.signals import list_receivers, run_last
from .internals.transactions import get_blocks, wants_savepoint
from .overrides import is_storing_related_rows
from .related_saves import RelatedWrite
from .snapshots import FATAL_ERRORS, suppress_serializer_errors
from .transactions import ensure_transaction


@dataclass(slots=True)
class Write:
    """A save that can emit an event.

    Attributes:
        bindings: The bindings of the instance's own row.
        related: The save as a change of other connected rows, for each of its tables that is watched.
        transaction: Holds the transaction, if the app has opened one.
        own_depth: The number of open atomic blocks once the app has opened that transaction.
        is_stored: Whether the row has been written, and its `post_save` signal has arrived.
        has_receivers: Whether that signal also runs other code.
        follow_up: The comparison that is due after the receivers, if the row was committed before them.
    """

    instance: Model
    using: str
    bindings: list[Binding]
    related: list[RelatedWrite]
    transaction: ExitStack = field(default_factory=ExitStack)
    after_commit: ExitStack = field(default_factory=ExitStack)
    own_depth: int | None = None
    has_begun: bool = False
    is_stored: bool = False
    has_receivers: bool = False
    follow_up: FollowUp | None = None

    def can_wait_for_pre_save(self) -> bool:
        """Return whether the save can begin in `on_pre_save()`, after the project's receivers."""
        if is_in_transaction(self.using):
            return False
        bindings = [*self.bindings, *(binding for write in self.related for binding, _ in write.watches)]
        if any(binding.compares_states for binding in bindings):
            return False
        sender = type(self.instance)
        is_sent = on_pre_save in list_receivers(pre_save, sender) and not sender._meta.auto_created
        return is_sent and hooks.has_other_receivers(pre_save, sender)

    def begin(self) -> None:
        """Open a transaction if there is none, and read what the write is about to change."""
        if self.has_begun:
            return
        self.has_begun = True
        begin_with_next_query(self.using)
        if not is_in_transaction(self.using):
            self.transaction.enter_context(ensure_transaction(self.using))
            self.own_depth = len(get_blocks(connections[self.using]))
        for write in self.related:
            write.start()
        for binding in self.bindings:
            if not binding.is_suppressed and (pk := binding.get_pk(self.instance)) is not None:
                changes.prepare(binding, pk, self.using, self.instance)

    def expect_update(self, values: dict[Any, Any]) -> None:
        """Read what would be lost after an `UPDATE` statement that assigns `values` to these fields."""
        for write in self.related:
            write.expect_update(values)
        for binding in self.bindings:
            if binding.compares_states or binding.is_suppressed:
                continue
            if changes.can_leave_tenant(binding, binding.get_pk(self.instance), self.using):
                is_only_save = self.own_depth is not None
                moves.prepare_save(binding, self.instance, values, self.using, is_only_save=is_only_save)

    def mark_stored(self) -> None:
        """Queue the changes of other rows, and commit them before the receivers if that is possible."""
        self.is_stored = True
        self.has_receivers = hooks.has_other_receivers(post_save, type(self.instance))
        for write in self.related:
            write.report(is_exact=True)
        # A block that an overridden method has opened inside the app's belongs to the project.
        if self.has_receivers and self.own_depth == len(get_blocks(connections[self.using])):
            self._commit()

    def _commit(self) -> None:
        reports = self.after_commit.enter_context(observers.observe(self.using))
        try:
            changes.flush(self.using)
        except FATAL_ERRORS:
            raise
        except Exception:
            return  # The error is raised when the transaction ends, unless a receiver completes the row.
        follow_up = FollowUp.start(reports, self.related, self.using)
        self.transaction.close()
        self.follow_up = follow_up

    def finish(self) -> None:
        """Report what the receivers have changed, or the whole write if there was no signal."""
        if (self.is_stored and not self.has_receivers) or is_broken(connections[self.using]):
            return
        if self.follow_up:
            self.follow_up.finish(self.instance)
        elif is_in_transaction(self.using):
            for write in self.related:
                write.report(is_exact=not self.is_stored)


# The innermost save in progress. It is None for a save that cannot emit an event.
_current: ContextVar[Write | None] = ContextVar("webhooks_write", default=None)


@contextmanager
def track_write(write: Write | None) -> Iterator[None]:
    """Mark a save as in progress."""
    token = _current.set(write)
    try:
        if write is None:
            yield
        else:
            with _run(write):
                yield
    finally:
        _current.reset(token)


@contextmanager
def _run(write: Write) -> Iterator[None]:
    hooks.precede_others(post_save, type(write.instance), before_post_save)
    with write.after_commit, write.transaction:
        token = events.saving_databases.set((*events.saving_databases.get(), write.using))
        write.after_commit.callback(events.saving_databases.reset, token)
        if write.can_wait_for_pre_save():
            run_last(pre_save, type(write.instance), on_pre_save)
        else:
            write.begin()
        try:
            yield
        except Exception:
            if write.is_stored:  # A receiver has raised. The row is committed, or the project can commit it.
                with suppress(Exception):
                    write.finish()
            raise
        write.finish()


def _find_write(instance: Model) -> Write | None:
    write = _current.get()
    return write if write is not None and write.instance is instance and not write.is_stored else None


def on_pre_save(instance: Model, *, raw: bool = False, **_: Any) -> None:
    """The last `pre_save` receiver."""
    if not raw and (write := _find_write(instance)):
        write.begin()


def around_update(instance: Model, update: Any, /, *args: Any, **kwargs: Any) -> Any:
    """Wrap `_do_update()`, which gets the values that `pre_save` receivers and fields have decided on."""
    if (write := _find_write(instance)) and write.has_begun:
        write.expect_update(parse_updated_values(args, kwargs))
    return update(*args, **kwargs)


def before_post_save(instance: Model, *, raw: bool = False, **_: Any) -> None:
    """The first `post_save` receiver."""
    if not raw and (write := _find_write(instance)) and write.has_begun:
        write.mark_stored()


def update_attributes(instance: Model) -> None:
    """Keep the attributes that an instance has now, if its save has been committed before its receivers."""
    write = _current.get()
    if write is not None and write.instance is instance and write.follow_up:
        for binding in write.bindings:
            write.follow_up.update_attributes(binding, instance)


def before_emit(using: str) -> None:
    """Write the events of the waiting changes, so that they precede the next event."""
    write = _current.get()
    if write is not None and write.using == using and not is_in_transaction(using):
        write.begin()  # The event of a `pre_save` receiver is committed only if the save succeeds.
    if is_storing_related_rows():
        return
    # Django sends the signals of deletions and many-to-many changes in a block without a savepoint.
    if write is None and all(map(wants_savepoint, get_blocks(connections[using]))):
        changes.flush(using, keeps_amendments=True)
        return
    with suppress_serializer_errors():  # A later receiver can complete the row. Its event then follows.
        changes.flush(using, keeps_amendments=True, rechecks=True)
