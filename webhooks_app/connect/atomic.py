"""Make every outermost `atomic()` block defer model events, if DEFER_MODEL_EVENTS is on.

Django has no hook before a commit, so this module wraps the methods of its `Atomic` class. The wrappers are
never removed, because another package can have wrapped them in turn. Without the setting, they do nothing.
"""

import sys
from collections.abc import Callable
from functools import wraps
from typing import Any, Final, NamedTuple
from weakref import WeakKeyDictionary

from django.core.signals import setting_changed
from django.dispatch import receiver

from .. import events
from . import changes
from .history import defers_every_transaction, is_in_transaction
from .internals.transactions import Atomic, get_blocks, get_connection, is_opened_by_test_case
from .overrides import is_storing_related_rows

# An attribute of the wrapper. `wraps()` copies it to the wrappers that other packages add later.
_MARK: Final = "defers_model_events"


class _Block(NamedTuple):
    """An open block that defers. `depth` is its position among the connection's atomic blocks."""

    depth: int
    deferral: changes.Deferral


# An `Atomic` instance cannot hold this state, because all calls of a decorated function share it.
_blocks: WeakKeyDictionary[Any, _Block] = WeakKeyDictionary()


def install() -> None:
    """Wrap `Atomic` if the setting is on, unless that has been done."""
    if not defers_every_transaction() or hasattr(Atomic.__enter__, _MARK):
        return
    Atomic.__enter__ = _wrap_enter(Atomic.__enter__)
    Atomic.__exit__ = _wrap_exit(Atomic.__exit__)
    events.before_emit.add(_flush_waiting)


@receiver(setting_changed)
def _install_for_test(*, setting: str, **_: object) -> None:
    if setting == "WEBHOOKS":
        install()


def _wrap_enter(enter: Callable[[Any], None]) -> Callable[[Any], None]:
    @wraps(enter)
    def enter_and_defer(atomic: Any) -> None:
        connection = get_connection(atomic)
        is_outermost = not (is_opened_by_test_case(atomic) or is_in_transaction(connection.alias))
        enter(atomic)
        if is_outermost and defers_every_transaction():
            deferral = changes.start_deferring(connection.alias)
            _blocks[connection] = _Block(len(get_blocks(connection)), deferral)

    setattr(enter_and_defer, _MARK, True)
    return enter_and_defer


def _wrap_exit(leave: Callable[..., None]) -> Callable[..., None]:
    @wraps(leave)
    def record_and_leave(atomic: Any, exc_type: Any, exc_value: Any, traceback: Any) -> None:
        connection = get_connection(atomic)
        block = _blocks.get(connection)
        if block is not None and block.depth == len(get_blocks(connection)):
            del _blocks[connection]
            changes.stop_deferring(connection.alias)
            try:
                if exc_type is None:
                    changes.record_deferred(block.deferral, connection.alias)
            except BaseException:
                leave(atomic, *sys.exc_info())
                raise
        return leave(atomic, exc_type, exc_value, traceback)

    return record_and_leave


def _flush_waiting(using: str) -> None:
    if defers_every_transaction() and not is_storing_related_rows():
        changes.flush_waiting(using)
