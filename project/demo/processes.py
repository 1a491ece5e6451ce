"""Manage the demo's web server, Celery worker and Celery beat. They always stop when the demo exits."""

import contextlib
import os
import signal
import subprocess
import sys
import time
from pathlib import Path
from types import TracebackType
from typing import Self

from project.demo.environment import ROOT, Run

GUARD = Path(__file__).with_name("guard.py")
QUEUES = "webhooks"
STOP_SECONDS = 6.0


class ProcessDied(RuntimeError):
    """One of the demo's processes exited unexpectedly."""


class Processes:
    """A context manager that starts each process in its own group and stops them all on exit."""

    def __init__(self, run: Run) -> None:
        self._run = run
        self._running: dict[str, subprocess.Popen[bytes]] = {}
        command = [sys.executable, "-S", "-E", str(GUARD), str(run.folder)]
        self._guard = subprocess.Popen(command, stdin=subprocess.PIPE, start_new_session=True)

    def start_all(self) -> None:
        """Start the web server, the worker and beat."""
        self.start("web", "manage.py", "runserver", "--noreload", f"127.0.0.1:{self._run.web_port}")
        # One worker process is enough with SQLite and the filesystem broker. It sends requests in threads.
        celery = ["-m", "celery", "-A", "project"]
        quiet = ["--without-gossip", "--without-mingle", "--without-heartbeat"]
        self.start("worker", *celery, "worker", "--pool", "solo", "-Q", QUEUES, "-l", "INFO", *quiet)
        self.start("beat", *celery, "beat", "-l", "INFO", "-s", str(self._run.folder / "beat-schedule"))

    def start(self, name: str, *arguments: str) -> None:
        """Start a Python process that logs to `NAME.log` in the run's directory."""
        with (self._run.folder / f"{name}.log").open("wb") as out:
            process = subprocess.Popen(
                [sys.executable, *arguments],
                cwd=ROOT,
                stdin=subprocess.DEVNULL,
                stdout=out,
                stderr=subprocess.STDOUT,
                start_new_session=True,
            )
        self._running[name] = process
        self._notify_guard(f"{process.pid}\n")

    def check(self) -> None:
        """Raise ProcessDied if a process has exited."""
        for name, process in self._running.items():
            if process.poll() is not None:
                raise ProcessDied(f"the {name} process exited with status {process.returncode}")

    def is_web_server_listening(self) -> bool:
        """Return whether this run's server has its port. Until then, another server could respond there."""
        return f"server at {self._run.site}/" in (self._run.folder / "web.log").read_text(errors="replace")

    def stop(self) -> None:
        """Send SIGTERM to all processes, and kill those that are still running after a timeout."""
        for process in self._running.values():
            self._signal(process, signal.SIGTERM)
        deadline = time.monotonic() + STOP_SECONDS
        for process in self._running.values():
            with contextlib.suppress(subprocess.TimeoutExpired):
                process.wait(max(0.0, deadline - time.monotonic()))
            self._signal(process, signal.SIGKILL)
            process.wait()
        self._notify_guard("done\n")
        self._guard.communicate()

    def _signal(self, process: subprocess.Popen[bytes], number: signal.Signals) -> None:
        with contextlib.suppress(ProcessLookupError):
            os.killpg(process.pid, number)

    def _notify_guard(self, text: str) -> None:
        pipe = self._guard.stdin
        if pipe is not None:
            with contextlib.suppress(BrokenPipeError):
                pipe.write(text.encode())
                pipe.flush()

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        # A second Ctrl-C must not leave a process behind.
        for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP, signal.SIGALRM):
            signal.signal(number, signal.SIG_IGN)
        self.stop()
