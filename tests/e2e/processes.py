"""Starts real Celery worker and beat processes, sends them signals and reads their logs."""

import contextlib
import itertools
import os
import signal
import subprocess
import sys
import threading
from collections.abc import Mapping, Sequence
from functools import partial
from pathlib import Path
from typing import Self

from scripts.servers.processes import descendants, signal_tree, wait_until
from tests.e2e.choice import Choice

ROOT = Path(__file__).resolve().parents[2]
UWSGI = str(Path(sys.executable).with_name("uwsgi"))
START_SECONDS = 120.0
# The start of each thread's stack in faulthandler output.
STACK = "most recent call first"

_numbers = itertools.count(1)


class ProcessError(RuntimeError):
    """A process failed to start or exit. The message includes the end of its log."""


class Process:
    """A process and its children, running in their own session."""

    name = "process"
    ready_mark = ""

    def __init__(self, folder: Path, choice: Choice, *, environment: Mapping[str, str] | None = None) -> None:
        self.log = folder / f"{self.name}-{next(_numbers)}.log"
        self._environment = {**choice.environment(), **(environment or {})}
        self._process: subprocess.Popen[bytes] | None = None
        self._closed = threading.Event()
        self._restarting = threading.Lock()

    def command(self) -> list[str]:
        """Return the command line."""
        raise NotImplementedError

    def start(self, *, wait: bool = True) -> Self:
        """Start, and wait until the log says that it is ready."""
        with self.log.open("ab") as out:
            self._process = subprocess.Popen(
                self.command(),
                cwd=ROOT,
                env=self._environment,
                stdin=subprocess.DEVNULL,
                stdout=out,
                stderr=subprocess.STDOUT,
                start_new_session=True,
            )
        return self.await_ready() if wait else self

    def await_ready(self) -> Self:
        """Wait until the log says that it is ready."""
        wait_until(lambda: self.said(self.ready_mark) or not self.running, seconds=START_SECONDS, every=0.05)
        if not self.running or not self.said(self.ready_mark):
            raise ProcessError(f"{self.name} did not start:\n{self.text()[-3000:]}")
        return self

    def text(self) -> str:
        """Return what the process wrote so far."""
        return self.log.read_text(errors="replace") if self.log.exists() else ""

    def said(self, words: str) -> bool:
        """Return whether the log contains this text."""
        return words in self.text()

    @property
    def pid(self) -> int:
        """The main process."""
        if self._process is None:
            raise ProcessError(f"{self.name} was not started")
        return self._process.pid

    @property
    def running(self) -> bool:
        """Whether the main process exists, even if it is frozen."""
        return self._process is not None and self._process.poll() is None

    @property
    def children(self) -> list[int]:
        """The child processes, which form the prefork pool."""
        return descendants(self.pid)[1:]

    def kill(self) -> None:
        """Send SIGKILL to all processes, as if the machine had failed."""
        for pid in [*self.children, self.pid]:
            _signal(pid, signal.SIGKILL)
        self.close()

    def kill_main(self) -> None:
        """SIGKILL the main process only."""
        _signal(self.pid, signal.SIGKILL)

    def freeze(self) -> None:
        """Send SIGSTOP to all processes."""
        signal_tree(self.pid, signal.SIGSTOP)

    def thaw(self) -> None:
        """Send SIGCONT to all processes."""
        signal_tree(self.pid, signal.SIGCONT)

    def terminate(self) -> None:
        """SIGTERM to the main process, as a deploy does."""
        _signal(self.pid, signal.SIGTERM)

    def terminate_all(self) -> None:
        """Send SIGTERM to all processes."""
        signal_tree(self.pid, signal.SIGTERM)

    def wait(self, seconds: float) -> int:
        """Wait for the process to exit and return its exit code. Raises ProcessError on timeout."""
        if self._process is None:
            return 0
        try:
            return self._process.wait(seconds)
        except subprocess.TimeoutExpired:
            self._tell_where()
            raise ProcessError(f"{self.name} did not end in {seconds} s:\n{self.text()[-9000:]}") from None

    def _tell_where(self) -> None:
        """Make every process dump its thread stacks to the log."""
        for pid in [self.pid, *self.children]:
            before = self.text().count(STACK)
            _signal(pid, signal.SIGUSR2)
            wait_until(partial(self._said_more, before), seconds=5)

    def _said_more(self, before: int) -> bool:
        return self.text().count(STACK) > before

    def supervise(self) -> Self:
        """Restart the process whenever it exits, as systemd or a container's restart policy does."""
        threading.Thread(target=self._restart_when_ended, daemon=True).start()
        return self

    def _restart_when_ended(self) -> None:
        while not self._closed.wait(0.2):
            with self._restarting:
                if not self._closed.is_set() and not self.running:
                    self._end_session()
                    self.start(wait=False)

    def close(self) -> None:
        """Stop the process and its descendants, including frozen and orphaned ones."""
        with self._restarting:
            self._closed.set()
            self._end_session()

    def _end_session(self) -> None:
        if self._process is None:
            return
        for pid in _session(self._process.pid):
            _signal(pid, signal.SIGKILL)
        self._process.wait(10)


class Worker(Process):
    """A Celery worker for the app's queue."""

    name = "worker"
    ready_mark = " ready."

    def __init__(
        self,
        folder: Path,
        choice: Choice,
        *,
        pool: str = "prefork",
        concurrency: int = 2,
        queue: str = "",
        arguments: Sequence[str] = (),
        environment: Mapping[str, str] | None = None,
    ) -> None:
        super().__init__(folder, choice, environment=environment)
        self._pool, self._concurrency = pool, concurrency
        self._arguments = arguments
        self._queue = queue or choice.webhooks.get("QUEUE_NAME", "webhooks")

    def command(self) -> list[str]:
        return [
            *(sys.executable, "-m", "celery", "-A", "tests.e2e.app", "worker"),
            *("-P", self._pool, "-c", str(self._concurrency), "-Q", self._queue),
            *("-n", f"{self.log.stem}-{os.getpid()}@%h", "-l", "INFO"),
            *("--without-gossip", "--without-mingle"),
            *self._arguments,
        ]


class Beat(Process):
    """Celery beat."""

    name = "beat"
    ready_mark = "beat: Starting"
    arguments: tuple[str, ...] = ()

    def command(self) -> list[str]:
        schedule = str(self.log.with_suffix(".schedule"))
        return [
            *(sys.executable, "-m", "celery", "-A", "tests.e2e.app", "beat"),
            *("-s", schedule, "-l", "INFO", "--pidfile=", *self.arguments),
        ]


def _signal(pid: int, number: signal.Signals) -> None:
    with contextlib.suppress(ProcessLookupError):
        os.kill(pid, number)


def _session(leader: int) -> list[int]:
    """Return the processes in a session. A process group would miss Celery's pool processes."""
    found = []
    for stat in Path("/proc").glob("[0-9]*/stat"):
        with contextlib.suppress(OSError):
            if int(stat.read_text().rpartition(")")[2].split()[3]) == leader:
                found.append(int(stat.parent.name))
    return found
