"""Threads of a process that look for work of their own, so that nothing they do holds up sending."""

import logging
import os
import threading
from collections.abc import Callable
from typing import Any, ClassVar, Generic, Protocol, TypeVar

from django.db import connections

from ..db.drivers import bypass_pools

logger = logging.getLogger("webhooks_app.pipeline")


class Background:
    """A thread that looks for work every so many seconds, and when it is woken. Subclasses say what work."""

    name: ClassVar[str]

    def __init__(self, *, every: float) -> None:
        self._every = every
        self._called = threading.Event()
        self._stopping = threading.Event()
        self._thread = threading.Thread(target=self._run, name=f"webhooks-{self.name}", daemon=True)
        self._thread.start()

    def wake(self) -> None:
        """Say that there is work."""
        self._called.set()

    def stop(self) -> None:
        """Begin nothing more."""
        self._stopping.set()
        self._called.set()

    def join(self, seconds: float) -> bool:
        """Wait so long for what is under way; return whether all has ended."""
        self._thread.join(seconds)
        return not self.is_alive

    @property
    def is_alive(self) -> bool:
        """Whether it works."""
        return self._thread.is_alive()

    def _run(self) -> None:
        bypass_pools()
        while not self._stopping.is_set() or self._is_busy():
            self._called.wait(self._every)
            self._called.clear()
            try:
                self._look()
            except Exception:  # whatever it is, the next look tries again
                logger.exception("looking for %s failed", self.name)
                connections.close_all()
        connections.close_all()

    def _look(self) -> None:
        """Find work, and do it or have it done."""
        raise NotImplementedError

    def _is_busy(self) -> bool:
        """Whether something is under way that needs this thread."""
        return False


class _Living(Protocol):
    @property
    def is_alive(self) -> bool: ...


T = TypeVar("T", bound=_Living)


class OfProcess(Generic[T]):
    """Something that a process has once: made when it is first needed, and anew after a fork."""

    def __init__(self, make: Callable[..., T]) -> None:
        self._make = make
        self._forget()
        os.register_at_fork(after_in_child=self._forget)

    def _forget(self) -> None:
        self.present: T | None = None
        self._making = threading.Lock()

    def get(self, **options: Any) -> T:
        """Return it; the options are for its making."""
        if self.present is None or not self.present.is_alive:
            with self._making:
                if self.present is None or not self.present.is_alive:
                    self.present = self._make(**options)
        return self.present
