"""Run the project's handlers and listeners in threads of their own, so that a slow one blocks no other."""

import logging
import math
import threading
import time
from collections.abc import Iterator
from typing import ClassVar

from ..db.kept_connections import KeptConnections
from .background import BackgroundThread

# After this time, a call is considered hung. Its thread cannot be killed.
TIMEOUT_SECONDS = 3_600.0


class CallbackThreads[Work](BackgroundThread):
    """Claims work, renews the claims, and runs each piece of work in a new thread.

    A new thread inherits no language, context variables or thread-local state from an earlier call. Only
    the database connections are passed on. Calls in progress continue until the process exits.

    Attributes:
        thread_name: The name of the threads that make the calls.
        idle_connection_seconds: A connection that no call has needed for this long is closed.
    """

    logger: ClassVar[logging.Logger]
    thread_name: ClassVar[str]
    idle_connection_seconds: ClassVar[float]

    def __init__(self, connections: KeptConnections, *, interval: float) -> None:
        # The work of each thread, and when it started on the monotonic clock.
        self._running: dict[threading.Thread, tuple[Work, float]] = {}
        self._connections = connections
        self._extension_seconds = interval
        self._extended_at = -math.inf
        super().__init__(interval=interval)

    def _claim(self) -> Iterator[Work]:
        """Claim and yield the work that can start now. It is running when the iteration continues."""
        raise NotImplementedError

    def _extend(self, running: list[Work]) -> None:
        """Renew the claims on the work in progress."""
        raise NotImplementedError

    def _release(self, work: Work) -> None:
        """Give up the claim on work that could not start."""
        raise NotImplementedError

    def _call(self, work: Work) -> None:
        """Do the work, in its own thread."""
        raise NotImplementedError

    def _describe(self, work: Work) -> str:
        """Name the work for the log."""
        raise NotImplementedError

    def _list_running(self) -> list[Work]:
        return [work for work, _ in tuple(self._running.values())]

    def _run(self) -> None:
        super()._run()
        self._connections.close_idle(0)

    def _is_busy(self) -> bool:
        return bool(self._running)

    def _poll(self) -> None:
        self._abandon_hung_calls()
        self._connections.close_idle(self.idle_connection_seconds)
        running = self._list_running()
        if running and time.monotonic() - self._extended_at >= self._extension_seconds:
            self._extend(running)
            self._extended_at = time.monotonic()
        for work in self._claim():
            self._start(work)

    def _abandon_hung_calls(self) -> None:
        """Stop counting hung threads. Their claims expire, and the work is repeated."""
        for thread, (work, since) in tuple(self._running.items()):
            if time.monotonic() - since > TIMEOUT_SECONDS:
                self.logger.error("The call for %s timed out, and will be repeated.", self._describe(work))
                self._running.pop(thread, None)

    def _start(self, work: Work) -> None:
        thread = threading.Thread(target=self._run_call, args=(work,), name=self.thread_name, daemon=True)
        self._running[thread] = work, time.monotonic()
        try:
            thread.start()
        except Exception:  # The thread limit is reached.
            del self._running[thread]
            self._release(work)
            raise

    def _run_call(self, work: Work) -> None:
        try:
            with self._connections.use():
                self._call(work)
        except BaseException:  # The claim will expire, and the work will be repeated.
            self.logger.exception("Could not record the result of %s.", self._describe(work))
        finally:
            self._running.pop(threading.current_thread(), None)
            self._wakeup.set()
