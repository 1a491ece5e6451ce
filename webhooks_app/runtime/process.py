"""Objects that belong to one process.

A forked child inherits its parent's memory, but only the thread that forked. An inherited lock may be held
forever, and an inherited connection is still in use by the parent. Keep such objects in a `PerProcess`.
"""

import os
import sys
import threading
from collections.abc import Callable, Hashable
from contextlib import suppress
from typing import Any
from weakref import WeakSet

# One item for each fork that led to this process: the objects that the child must keep alive.
_forks: list[list[object]] = []
_protected: WeakSet[object] = WeakSet()
_forking_thread = threading.local()


def protect_from_forks(instance: object) -> None:
    """Keep an object from being finalized in a forked child.

    Python discards the data of all other threads when it forks. Finalizing one of their TLS connections would
    end the parent's session.
    """
    _protected.add(instance)


def _list_protected() -> list[object]:
    while True:
        with suppress(RuntimeError):  # Another thread changed the set during iteration.
            return list(_protected)


if hasattr(os, "register_at_fork"):  # Windows cannot fork.
    os.register_at_fork(
        before=lambda: vars(_forking_thread).update(instances=_list_protected()),
        after_in_parent=lambda: vars(_forking_thread).clear(),
        after_in_child=lambda: _forks.append(vars(_forking_thread).pop("instances", [])),
    )


def is_uwsgi_master() -> bool:
    """Return whether uWSGI forks this process. It skips Python's fork hooks, so no thread may run."""
    uwsgi: Any = sys.modules.get("uwsgi")
    return hasattr(uwsgi, "worker_id") and not uwsgi.worker_id() and uwsgi.masterpid() in (0, os.getpid())


def _get_process_key() -> Hashable:
    """Return a value that distinguishes this process from its ancestors.

    The process ID is not enough, because it can be that of an ancestor that has exited. Python's fork hook is
    not enough either, because uWSGI forks without calling it.
    """
    return os.getpid(), len(_forks)


class _Slot[T]:
    def __init__(self) -> None:
        self.lock = threading.Lock()
        self.instance: T | None = None


class PerProcess[T]:
    """Holds one instance per process, which is created on first use.

    A forked child creates its own instance. The holder keeps a reference to the parent's instance, so that no
    finalizer closes the parent's connections or waits for an inherited lock.

    Args:
        factory: Creates the instance. Concurrent callers wait for one call.
        is_usable: Returns False if the instance must be replaced, for example because its thread has died.
    """

    def __init__(self, factory: Callable[..., T], *, is_usable: Callable[[T], bool] = lambda _: True) -> None:
        self._factory = factory
        self._is_usable = is_usable
        self._slots: dict[Hashable, _Slot[T]] = {}

    def get(self, **options: Any) -> T:
        """Return the instance. `options` are passed to the factory if the instance has to be created."""
        slot = self._get_slot()
        instance = slot.instance
        if instance is None or not self._is_usable(instance):
            with slot.lock:
                instance = slot.instance
                if instance is None or not self._is_usable(instance):
                    instance = slot.instance = self._factory(**options)
        return instance

    @property
    def present(self) -> T | None:
        """This process's instance, or None if there is none yet. Assign to replace or discard it."""
        return self._get_slot().instance

    @present.setter
    def present(self, instance: T | None) -> None:
        self._get_slot().instance = instance

    def call_around_forks(self, before: Callable[[T], None], after: Callable[[T], None]) -> None:
        """Call these functions with the parent's instance, if it has one, whenever the process forks."""
        if hasattr(os, "register_at_fork"):
            os.register_at_fork(
                before=lambda: before(self.present) if self.present else None,
                after_in_parent=lambda: after(self.present) if self.present else None,
            )

    def _get_slot(self) -> _Slot[T]:
        key = _get_process_key()
        return self._slots.get(key) or self._slots.setdefault(key, _Slot())
