"""A few bytes of memory that the processes of one Celery worker share.

Celery tells its pool processes about a shutdown only after their tasks have finished. The main process
therefore sets a flag here, which is safe in a signal handler. The pool processes also elect a leader here,
which runs the threads that a pool needs only once.
"""

import atexit
import ctypes
import mmap
import os
import tempfile
import time
from pathlib import Path
from typing import Final

from .schedule import SharedTimes

# Names the file that holds the state, for pool processes that are spawned instead of forked.
_PATH_VARIABLE: Final = "WEBHOOKS_APP_POOL_STATE"
# Another process becomes the leader if the leader has been dead or frozen for this long.
LEADER_TIMEOUT_SECONDS: Final = 10.0


class PoolState(ctypes.Structure):
    """The shared state. Times are on the monotonic clock, which all processes of a machine share.

    Attributes:
        times: the schedule of the delivery loops.
        is_terminating: the shutdown is cold, so SIGTERM must end a pool process.
        delivers: the worker consumes QUEUE_NAME.
        runs_jobs: the worker consumes the queue for jobs and inbound events.
    """

    _fields_ = (
        ("started_at", ctypes.c_double),
        ("led_until", ctypes.c_double),
        ("leader_pid", ctypes.c_int64),
        ("times", SharedTimes),
        ("is_stopping", ctypes.c_bool),
        ("is_terminating", ctypes.c_bool),
        ("delivers", ctypes.c_bool),
        ("runs_jobs", ctypes.c_bool),
    )
    started_at: float
    led_until: float
    leader_pid: int
    times: SharedTimes
    is_stopping: bool
    is_terminating: bool
    delivers: bool
    runs_jobs: bool

    def try_to_lead(self) -> bool:
        """Renew or request the leadership, and return whether this process already had it.

        There is no lock, because a process can be killed at any time. If several processes make a request,
        the last one stays. A brief period with two leaders is harmless.
        """
        now = time.monotonic()
        is_leader = self.leader_pid == os.getpid()
        if is_leader or now > self.led_until:
            self.leader_pid = os.getpid()
            self.led_until = now + LEADER_TIMEOUT_SECONDS
        return is_leader

    def resign(self) -> None:
        """Let another process lead immediately."""
        if self.leader_pid == os.getpid():
            self.leader_pid = 0
            self.led_until = 0.0


def create_private_state() -> PoolState:
    """Return the state for a worker that consists of this process only."""
    return PoolState(started_at=time.monotonic(), leader_pid=os.getpid())


def create_shared_state(*, for_spawned_processes: bool) -> PoolState:
    """Return a state that forked processes inherit. Spawned processes get it from `open_shared_state()`."""
    size = ctypes.sizeof(PoolState)
    if for_spawned_processes:
        descriptor, path = tempfile.mkstemp(prefix="webhooks-pool-")
        with os.fdopen(descriptor, "wb") as file:
            file.write(bytes(size))
        atexit.register(Path(path).unlink, missing_ok=True)
        os.environ[_PATH_VARIABLE] = path
        state = _map_file(path)
    else:
        state = PoolState.from_buffer(mmap.mmap(-1, size))
    state.started_at = time.monotonic()
    return state


def open_shared_state() -> PoolState | None:
    """Return the state of the worker that spawned this process, if there is one."""
    # Removing the variable keeps it from programs that the project's tasks start.
    path = os.environ.pop(_PATH_VARIABLE, None)
    return _map_file(path) if path else None


def _map_file(path: str) -> PoolState:
    with Path(path).open("r+b") as file:
        return PoolState.from_buffer(mmap.mmap(file.fileno(), 0))
