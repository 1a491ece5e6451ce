"""Background threads that poll for jobs and other work, so that this work cannot delay deliveries."""

import logging
import threading
from collections.abc import Callable
from typing import ClassVar, Protocol

from django.db import connections

from ..db.deadlines import supervise_connections
from ..db.reconnect import Outage
from ..db.rejected_writes import describe_error
from ..db.switchover import refresh_connections
from ..runtime.instrumentation import instrumentation
from ..runtime.process import PerProcess
from ..scrubbing import protect_error_reports

logger = logging.getLogger("webhooks_app.pipeline")


class BackgroundThread:
    """A thread that polls at an interval and when it is woken. Subclasses implement `_poll()`."""

    name: ClassVar[str]

    def __init__(self, *, interval: float) -> None:
        self._interval = interval
        self._wakeup = threading.Event()
        self._stopping = threading.Event()
        self._thread = threading.Thread(target=self._run, name=f"webhooks-{self.name}", daemon=True)
        self._thread.start()

    def wake(self) -> None:
        """Make the thread poll immediately."""
        self._wakeup.set()

    def stop(self) -> None:
        """Stop starting new work."""
        self._stopping.set()
        self._wakeup.set()

    def join(self, seconds: float) -> bool:
        """Wait up to `seconds` for work in progress, and return whether the thread has exited."""
        self._thread.join(seconds)
        return not self.is_alive

    @property
    def is_alive(self) -> bool:
        """Whether the thread is running."""
        return self._thread.is_alive()

    def _run(self) -> None:
        supervise_connections()
        outage = Outage()
        while not self._stopping.is_set() or self._is_busy():
            self._wakeup.wait(self._interval)
            self._wakeup.clear()
            try:
                protect_error_reports()
                with instrumentation(is_enabled=False):
                    self._poll()
            except Exception as error:  # The next poll retries.
                message = "The %s thread failed while polling for work (%s). It will retry."
                logger.error(message, self.name, describe_error(error), exc_info=outage.get_exc_info(error))
                connections.close_all()
                self._stopping.wait(outage.record_failure())
            else:
                outage.record_success()
                refresh_connections()
        connections.close_all()

    def _poll(self) -> None:
        """Find pending work and run or dispatch it."""
        raise NotImplementedError

    def _is_busy(self) -> bool:
        """Return whether work in progress still needs this thread."""
        return False


class _Runnable(Protocol):
    @property
    def is_alive(self) -> bool: ...


def hold_per_process[T: _Runnable](factory: Callable[..., T]) -> PerProcess[T]:
    """Return a holder that starts a thread on first use, and again after a fork or if the thread dies."""
    return PerProcess(factory, is_usable=lambda thread: thread.is_alive)
