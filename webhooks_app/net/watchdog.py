"""Unblock stuck libcurl loops, and measure the interruptions of the process."""

import os
import socket
import threading
import time
from contextlib import suppress
from math import inf
from typing import TYPE_CHECKING
from weakref import WeakSet

from ..runtime.process import PerProcess, is_uwsgi_master
from .interruptions import process_clock

if TYPE_CHECKING:
    from .curl import Loop

# OpenSSL keeps reading for as long as a server sends handshake messages, which blocks the whole loop. The
# watchdog thread shuts down a socket once libcurl has spent MAX_BLOCKED_SECONDS of CPU time on one step.
# Elapsed time would also count the pauses of a busy machine, for which the receiver is not to blame.
MAX_BLOCKED_SECONDS = 0.25
# After an event's first step, libcurl may be working on another connection than the socket's.
MAX_LATER_STEP_SECONDS = 1.0
CHECK_INTERVAL_SECONDS = 0.125


class _Watchdog:
    """A thread that runs for as long as any of the objects that were added to it exists."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._loops: WeakSet[Loop] = WeakSet()
        self._users: WeakSet[object] = WeakSet()
        self._thread: threading.Thread | None = None

    def add(self, user: object, loop: Loop | None = None) -> None:
        with self._lock:
            self._users.add(user)
            if loop is not None:
                self._loops.add(loop)
            if (self._thread is None or not self._thread.is_alive()) and not is_uwsgi_master():
                self._thread = threading.Thread(target=self._run, name="webhooks-watchdog", daemon=True)
                self._thread.start()

    def _run(self) -> None:
        while self._schedule_check():
            time.sleep(CHECK_INTERVAL_SECONDS)
            self._unblock_loops()

    def _schedule_check(self) -> bool:
        """Announce the next check to `process_clock`, or return False if the thread must exit."""
        with self._lock:
            is_needed = bool(self._users)
            process_clock.get().expect(CHECK_INTERVAL_SECONDS if is_needed else inf)
            if not is_needed:
                self._thread = None
            return is_needed

    def _unblock_loops(self) -> None:
        with self._lock:
            loops = list(self._loops)
        for loop in loops:
            active_socket = loop.active_socket
            if active_socket is None:
                continue
            fd, timer, started_at = active_socket
            max_seconds = MAX_LATER_STEP_SECONDS if loop.steps else MAX_BLOCKED_SECONDS
            with suppress(OSError):  # The loop's thread may have exited, or closed the socket.
                is_blocked = timer.read() - started_at > max_seconds
                if is_blocked and loop.active_socket is active_socket:
                    with socket.socket(fileno=os.dup(fd)) as connection:
                        connection.shutdown(socket.SHUT_RDWR)


_watchdog = PerProcess(_Watchdog)


def watch_loop(loop: Loop) -> None:
    """Monitor a loop until the loop is garbage collected."""
    _watchdog.get().add(loop, loop=loop)


def measure_interruptions(senders: object) -> None:
    """Keep `process_clock` running until `senders` is garbage collected."""
    _watchdog.get().add(senders)
