"""Unblock stuck libcurl loops, measure stalls, and keep a forked child from closing its parent's loops."""

import os
import socket
import threading
from contextlib import suppress
from math import inf
from time import monotonic, sleep
from typing import TYPE_CHECKING
from weakref import WeakSet

from .stalls import process_clock

if TYPE_CHECKING:
    from .curl import Loop

# OpenSSL keeps reading for as long as a server sends handshake messages, which blocks the whole loop. The
# watchdog thread shuts down a socket that libcurl has been processing for longer than MAX_BLOCKED_SECONDS.
MAX_BLOCKED_SECONDS, CHECK_INTERVAL_SECONDS = 0.25, 0.125

_loops: "WeakSet[Loop]" = WeakSet()
# The thread also runs while any of these objects exists.
_senders: WeakSet[object] = WeakSet()
_thread: threading.Thread | None = None
# References to the parent's loops. Closing them in the child would end the parent's TLS sessions.
_inherited: "list[Loop]" = []


def watch_loop(loop: "Loop") -> None:
    """Monitor a loop until the loop is garbage collected."""
    _loops.add(loop)
    _start_thread()


def measure_stalls(senders: object) -> None:
    """Keep `process_clock` running until `senders` is garbage collected."""
    _senders.add(senders)
    _start_thread()


def _start_thread() -> None:
    global _thread
    if _thread is None or not _thread.is_alive():
        _thread = threading.Thread(target=_run, name="webhooks-watchdog", daemon=True)
        _thread.start()


def _run() -> None:
    running_since = monotonic()
    while _loops or _senders:
        process_clock.expect(CHECK_INTERVAL_SECONDS)
        slept_at = monotonic()
        sleep(CHECK_INTERVAL_SECONDS)
        now = monotonic()
        # If this thread could not run, neither could the loops, so their sockets are not to blame.
        if now - slept_at > MAX_BLOCKED_SECONDS:
            running_since = now
        _unblock_loops(now, running_since)
    process_clock.expect(inf)


def _unblock_loops(now: float, running_since: float) -> None:
    for loop in _list_loops():
        active_socket = loop.active_socket
        if active_socket is None:
            continue
        fd, started_at = active_socket
        if now - max(started_at, running_since) > MAX_BLOCKED_SECONDS:
            with suppress(OSError), socket.socket(fileno=os.dup(fd)) as connection:
                connection.shutdown(socket.SHUT_RDWR)


def _list_loops() -> "list[Loop]":
    while True:
        with suppress(RuntimeError):  # Another thread changed the set during iteration.
            return list(_loops)


def _before_fork() -> None:
    _inherited.extend(_list_loops())


def _after_fork_in_parent() -> None:
    _inherited[:] = [loop for loop in _inherited if loop.pid != os.getpid()]


def _after_fork_in_child() -> None:
    global _loops, _senders, _thread
    _loops = WeakSet()
    _senders = WeakSet()
    _thread = None
    process_clock.expect(inf)


os.register_at_fork(
    before=_before_fork, after_in_parent=_after_fork_in_parent, after_in_child=_after_fork_in_child
)
